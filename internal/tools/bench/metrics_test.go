package bench

import (
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
)

// Metrics are etcd's own figures, for all members together. Unlike counts on the client's side, they
// include the requests that pass no interceptor.
type Metrics struct {
	Requests       float64 // including the messages on streams, such as renewals
	Logins         float64
	Grants         float64 // of leases
	ResidentMemory float64 // in bytes; 0 on systems where Prometheus can't read it
}

// Metrics returns the metrics of the child process.
func (*Host) Metrics(_ struct{}, m *Metrics) error {
	families, err := prometheus.DefaultGatherer.Gather()
	if err != nil {
		return err
	}
	for _, family := range families {
		for _, series := range family.GetMetric() {
			switch family.GetName() {
			case "process_resident_memory_bytes":
				m.ResidentMemory = series.GetGauge().GetValue()
			case "grpc_server_msg_received_total":
				for _, label := range series.GetLabel() {
					if label.GetName() == "grpc_method" {
						m.addRequests(label.GetValue(), series.GetCounter().GetValue())
					}
				}
			}
		}
	}
	return nil
}

func (m *Metrics) addRequests(method string, n float64) {
	m.Requests += n
	switch method {
	case "Authenticate":
		m.Logins += n
	case "LeaseGrant":
		m.Grants += n
	}
}

func (c cluster) metrics(b *testing.B) (m Metrics) {
	require.NoError(b, c.host.Call("Host.Metrics", struct{}{}, &m))
	require.Positive(b, m.Requests, "etcd has counted no request, not even those that wait for its start")
	return m
}
