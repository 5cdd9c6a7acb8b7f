package contexts

import (
	"context"
	"io"
	"testing"

	"github.com/stretchr/testify/assert"
)

// programContext counts the calls of the methods by which the standard library finds the parent of a context.
type programContext struct {
	context.Context
	calls int
}

func (c *programContext) Done() <-chan struct{} {
	c.calls++
	return c.Context.Done()
}

func (c *programContext) Value(key any) any {
	c.calls++
	return c.Context.Value(key)
}

func TestChecked_CancelRunsNoCodeOfTheProgram(t *testing.T) {
	owned, program := WithCheck(t.Context(), func() {}), &programContext{Context: t.Context()}
	work, end := owned.ForWork(program)
	defer end(nil)
	before := program.calls

	owned.Cancel(io.EOF)
	assert.Equal(t, before, program.calls)
	assert.Equal(t, io.EOF, context.Cause(work))
}
