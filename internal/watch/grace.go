package watch

import (
	"context"
	"time"

	"example.com/etcd/concurrency/internal/contexts"
)

// grace is long enough for a request to a healthy server, and short enough for leak checkers: goleak
// waits for about 400 ms.
const grace = 100 * time.Millisecond

// Linger returns a context that is canceled shortly after ctx. It lets a background read finish
// that nobody needs any more, because etcd's client logs a warning for each canceled request.
func Linger(ctx context.Context) (context.Context, context.CancelFunc) {
	if ctx.Err() != nil {
		return ctx, func() {}
	}
	return contexts.WithGrace(ctx, grace)
}
