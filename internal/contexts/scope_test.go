package contexts

import (
	"os"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestManualListsTheTracingKeys(t *testing.T) {
	page, err := os.ReadFile("../../docs/performance.md")
	require.NoError(t, err)
	list := regexp.MustCompile(`(?s)neither do these headers:\n(.*?)\n\n`).FindSubmatch(page)
	require.NotNil(t, list)

	var listed []string
	for _, name := range regexp.MustCompile("`(.*?)`").FindAllSubmatch(list[1], -1) {
		listed = append(listed, string(name[1]))
	}
	require.ElementsMatch(t, tracingKeys, listed)
}
