package rawclient

import (
	"reflect"
	"testing"

	"github.com/stretchr/testify/require"
)

// Such a field causes no warning, so it must not cause a fallback either.
func TestField_WhoseTypeHasGotAName(t *testing.T) {
	type numbers []int
	type holder struct{ list numbers }
	owner := &holder{numbers{1}}
	list := field[*holder, []int]{fieldPath{"list"}}

	require.True(t, list.fits(reflect.TypeFor[*holder]()))
	require.Equal(t, []int{1}, list.of(owner))
	require.Same(t, (*[]int)(&owner.list), list.addressIn(owner))
}
