package contexts

import "context"

// parentKey is the private key with which package context looks up the cancelable context among the parents of another.
var parentKey = func() any {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()

	recorder := &keyRecorder{Context: ctx}
	_ = context.Cause(recorder) // looks up that context, which has the cause
	return recorder.key
}()

// A keyRecorder remembers the key of its last lookup.
type keyRecorder struct {
	context.Context
	key any
}

func (r *keyRecorder) Value(key any) any {
	r.key = key
	return r.Context.Value(key)
}

func (r *keyRecorder) String() string { return Name(r.Context) }
