package contexts

import "context"

type watchCountKey struct{}

// WithWatchCount returns a context for a stream of watches whose users read their keys again if it breaks.
// The function count returns how many there are at the moment. It may take a mutex.
func WithWatchCount(ctx context.Context, count func() int) context.Context {
	return context.WithValue(ctx, watchCountKey{}, count)
}

// WatchCount returns the function that was given to [WithWatchCount], or nil.
func WatchCount(ctx context.Context) func() int {
	count, _ := ctx.Value(watchCountKey{}).(func() int)
	return count
}
