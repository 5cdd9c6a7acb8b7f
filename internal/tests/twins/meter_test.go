package twins

import (
	"context"
	"sync"
	"sync/atomic"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// A meter counts what the clients of one program send, including what is refused, and what they log.
type meter struct {
	requests, streams, logins, lines atomic.Int64

	paused atomic.Bool // while etcd is down, because what is sent then is no load on it

	mu             sync.Mutex // guards the fields below
	open, mostOpen int        // streams
}

func (m *meter) count(counter *atomic.Int64) {
	if !m.paused.Load() {
		counter.Add(1)
	}
}

// countOpen counts a stream as open until its context is done.
func (m *meter) countOpen(stream context.Context) {
	m.addOpen(1)
	context.AfterFunc(stream, func() { m.addOpen(-1) })
}

func (m *meter) addOpen(n int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.open += n
	m.mostOpen = max(m.mostOpen, m.open)
}

// logger returns a logger at the default level of etcd's client, which only counts its lines.
func (m *meter) logger() *zap.Logger {
	return zap.New(lineCounter{zap.InfoLevel, m})
}

// take returns what has been counted since the last call.
func (m *meter) take() load {
	m.mu.Lock()
	defer m.mu.Unlock()

	l := load{
		requests: int(m.requests.Swap(0)),
		streams:  int(m.streams.Swap(0)),
		logins:   int(m.logins.Swap(0)),
		lines:    int(m.lines.Swap(0)),
		open:     m.mostOpen,
	}
	m.mostOpen = m.open
	return l
}

// A lineCounter is a [zapcore.Core] that counts lines instead of writing them.
type lineCounter struct {
	zapcore.LevelEnabler
	meter *meter
}

func (c lineCounter) With([]zapcore.Field) zapcore.Core { return c }

func (c lineCounter) Check(line zapcore.Entry, checked *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if !c.Enabled(line.Level) {
		return checked
	}
	return checked.AddCore(line, c)
}

func (c lineCounter) Write(zapcore.Entry, []zapcore.Field) error {
	c.meter.count(&c.meter.lines)
	return nil
}

func (c lineCounter) Sync() error { return nil }
