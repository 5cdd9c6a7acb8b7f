package borrowed

import (
	"fmt"
	"math"
	"sync"
	"testing"
	"time"
	"unsafe"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/adapters/otellocks"
	"example.com/etcd/concurrency/adapters/promlocks"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// garbage replaces each byte that is overwritten.
const garbage = '#'

func overwrite(buffer []byte) {
	for i := range buffer {
		buffer[i] = garbage
	}
}

func overwriteResponse(header *pb.ResponseHeader, kvs ...*mvccpb.KeyValue) {
	header.Revision = math.MaxInt32
	overwriteEntries(kvs...)
}

func overwriteEntries(kvs ...*mvccpb.KeyValue) {
	for _, kv := range kvs {
		overwrite(kv.Key)
		overwrite(kv.Value)
		kv.CreateRevision, kv.ModRevision = math.MaxInt32, math.MaxInt32
	}
}

// A lender hands out strings as Fiber does.
type lender struct{ buffers [][]byte }

// lend returns a string that equals s until reuse is called.
func (l *lender) lend(s string) string {
	buffer := []byte(s)
	l.buffers = append(l.buffers, buffer)
	return unsafe.String(unsafe.SliceData(buffer), len(buffer))
}

func (l *lender) reuse() {
	for _, buffer := range l.buffers {
		overwrite(buffer)
	}
	l.buffers = nil
}

// A process is a program in virtual time that exports metrics and spans.
type process struct {
	lender
	bubble  *virtual.Bubble
	client  *clientv3.Client
	outside *clientv3.Client

	registry *prometheus.Registry
	recorder *tracetest.SpanRecorder
	metrics  *concurrency.Trace
	spans    *concurrency.Trace

	mu     sync.Mutex
	events []concurrency.LineEvent // as a hook may keep them
}

func newProcess(b *virtual.Bubble) *process {
	p := &process{bubble: b, registry: prometheus.NewPedanticRegistry(), recorder: tracetest.NewSpanRecorder()}
	p.metrics = promlocks.Trace(p.registry, nil)
	p.spans = otellocks.Trace(sdktrace.NewTracerProvider(sdktrace.WithSpanProcessor(p.recorder)))

	var network *virtual.Network
	p.client, network = b.Client("client")
	network.SetRoundTrip(virtual.RoundTrip{Min: 2 * time.Millisecond, Max: 2 * time.Millisecond})
	p.outside, _ = b.Client("outside")
	return p
}

// traced adds the traces of the process to opts.
func (p *process) traced(opts ...concurrency.SessionOption) []concurrency.SessionOption {
	keep := func(e concurrency.LineEvent) {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.events = append(p.events, e)
		clear(e.Names())
	}
	hooks := &concurrency.Trace{Requested: keep, Acquired: keep, Released: keep, Lost: keep, Finished: keep}
	return append(opts, concurrency.WithTrace(hooks), concurrency.WithTrace(p.metrics), concurrency.WithTrace(p.spans))
}

func (p *process) session(t *testing.T, opts ...concurrency.SessionOption) *concurrency.Session {
	s, err := concurrency.NewSession(p.client, p.traced(opts...)...)
	require.NoError(t, err)
	t.Cleanup(func() { s.Close() })
	return s
}

func (p *process) put(t *testing.T, key, value string) {
	_, err := p.outside.Put(t.Context(), key, value)
	require.NoError(t, err)
}

// stored returns the keys that have the prefix, each as "key=value".
func (p *process) stored(t *testing.T, prefix string) []string {
	return pairs(etcdtest.Keys(t, p.outside, prefix))
}

func pairs(kvs []*mvccpb.KeyValue) (all []string) {
	for _, kv := range kvs {
		all = append(all, fmt.Sprintf("%s=%s", kv.Key, kv.Value))
	}
	return all
}

// outputs returns the text of all that the process has stored and reported.
func (p *process) outputs(t *testing.T) map[string]string {
	metrics, err := p.registry.Gather()
	require.NoError(t, err)
	all := map[string]string{"store": fmt.Sprint(p.stored(t, "")), "metrics": fmt.Sprint(metrics)}

	for _, span := range p.recorder.Started() {
		for _, attribute := range span.Attributes() {
			all["spans"] += fmt.Sprintln(attribute.Value.AsString())
		}
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	for _, e := range p.events {
		require.NotContains(t, e.Names(), "")
		all["events"] += fmt.Sprintln(e.Name, e.Names(), e.Key, e.Err)
	}
	return all
}

func TestOutputsShowGarbage(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, p := b.T(), newProcess(b)
		name := p.lend("lock")
		p.reuse()
		require.NoError(t, concurrency.NewMutex(p.session(t), name).Lock(t.Context()))

		outputs := p.outputs(t)
		require.Len(t, outputs, 4)
		for output, text := range outputs {
			require.Contains(t, text, string(garbage), output)
		}
	})
}
