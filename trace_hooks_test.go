package concurrency

// Several functions list the hooks of a Trace. These tests fail for each list that lacks one.

import (
	"log/slog"
	"reflect"
	"testing"

	"github.com/stretchr/testify/require"
)

// everyHook returns a Trace whose hooks call note with their names.
func everyHook(note func(hook string)) *Trace {
	trace := new(Trace)
	for field, hook := range reflect.ValueOf(trace).Elem().Fields() {
		hook.Set(reflect.MakeFunc(field.Type, func([]reflect.Value) []reflect.Value {
			note(field.Name)
			return nil
		}))
	}
	return trace
}

// callHook calls the field with that name, of a struct of hooks.
func callHook(t *testing.T, all reflect.Value, name string) {
	t.Helper()
	hook := all.FieldByName(name)
	require.True(t, hook.IsValid() && !hook.IsNil(), "%v lacks %s", all.Type(), name)
	hook.Call([]reflect.Value{reflect.Zero(hook.Type().In(0))})
}

func TestMergedTracesCallAllHooks(t *testing.T) {
	var called []string
	first := everyHook(func(hook string) { called = append(called, "first "+hook) })
	second := everyHook(func(hook string) { called = append(called, "second "+hook) })
	merged := (*Trace)(nil).merge(first).merge(nil).merge(&Trace{}).merge(second)

	for hook := range reflect.TypeFor[Trace]().Fields() {
		called = nil
		callHook(t, reflect.ValueOf(*merged), hook.Name)
		require.Equal(t, []string{"first " + hook.Name, "second " + hook.Name}, called)
	}
	require.Nil(t, (*Trace)(nil).merge(nil))
}

func TestEngineGetsAllHooks(t *testing.T) {
	var called string
	funcs := everyHook(func(hook string) { called = hook }).funcs()

	for hook := range reflect.TypeFor[Trace]().Fields() {
		if hook.Name != "Attempt" {
			callHook(t, reflect.ValueOf(funcs), hook.Name)
			require.Equal(t, hook.Name, called)
		}
	}
}

func TestAnyHookOfAnAcquisitionTracesLocks(t *testing.T) {
	for field, hook := range reflect.ValueOf(*everyHook(func(string) {})).Fields() {
		var single Trace
		reflect.ValueOf(&single).Elem().FieldByIndex(field.Index).Set(hook)

		ofQueue := field.Type == reflect.TypeFor[func(LineEvent)]()
		ofCleanup := field.Name == "LeftBehind" || field.Name == "CleanedUp"
		require.Equal(t, ofQueue && !ofCleanup, single.tracer().TracesLocks(), field.Name)
	}
}

func TestLogTraceHasAllHooks(t *testing.T) {
	for field, hook := range reflect.ValueOf(*LogTrace(slog.Default())).Fields() {
		require.False(t, hook.IsNil(), field.Name)
	}
}
