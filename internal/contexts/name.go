package contexts

import (
	"context"
	"fmt"
)

// Name describes ctx as the standard library describes a parent: by its String method, or else by its type.
//
// Each of our contexts needs a String method that calls Name. Programs print the contexts that they get, also in hooks and
// interceptors, and without that method fmt reads fields that other goroutines write.
func Name(ctx context.Context) string {
	if s, ok := ctx.(fmt.Stringer); ok {
		return s.String()
	}
	return fmt.Sprintf("%T", ctx)
}
