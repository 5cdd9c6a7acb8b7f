package contexts

import "context"

// Repeatable marks the context of a request or a stream that its sender starts over after a lost connection.
// A balancer may break it off to move it to another member.
//
// Only the request may get the context. Anything else that is sent with it would be broken off too.
// It is a type so that it can be part of another value, which saves each request an allocation.
type Repeatable struct{ context.Context }

type repeatableKey struct{}

// Value implements [context.Context].
func (r *Repeatable) Value(key any) any {
	if key == (repeatableKey{}) {
		return true
	}
	return r.Context.Value(key)
}

func (r *Repeatable) String() string { return Name(r.Context) }

// IsRepeatable reports whether ctx is derived from a [Repeatable].
func IsRepeatable(ctx context.Context) bool { return ctx.Value(repeatableKey{}) != nil }
