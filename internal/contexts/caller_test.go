package contexts

import (
	"context"
	"runtime"
	"testing"
	"weak"

	"github.com/stretchr/testify/assert"
)

// A timer or Join cancels a request's context on another goroutine, so the call may return before that has finished.
func TestCaller_LateCancelLeavesNothingInTheProgramsContext(t *testing.T) {
	ctx, caller := NewCaller(t.Context(), new(Keys))
	ctx, request := withRequest(ctx)
	_, cancel := context.WithCancel(ctx)

	caller.End()
	cancel()

	runtime.GC()
	assert.Nil(t, request.Value())
}

func TestCaller_LateCancelDoesNotReadTheProgramsContext(t *testing.T) {
	program := &programContext{Context: t.Context()}
	ctx, caller := NewCaller(program, new(Keys))
	_, cancel := context.WithCancel(ctx)

	caller.End()
	callsBeforeCancel := program.calls
	cancel()

	assert.Equal(t, callsBeforeCancel, program.calls)
}

type requestKey struct{}

// withRequest returns a context with a value that nothing else refers to, and a weak pointer to that value.
func withRequest(ctx context.Context) (context.Context, weak.Pointer[[64]byte]) {
	request := new([64]byte) // too large to share a block with other values
	return context.WithValue(ctx, requestKey{}, request), weak.Make(request)
}
