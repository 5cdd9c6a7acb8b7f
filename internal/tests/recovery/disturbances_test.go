package recovery_test

import (
	"time"

	"github.com/stretchr/testify/assert"
)

// A disturbance comes on top of the steady calls, in virtual time.
type disturbance struct {
	name string
	do   func(*service)
}

var disturbances = []disturbance{
	{"Burst", burst},
	{"Slow", slowServer},
	{"Restart", outage(time.Second)},
	{"Outage", outage(ttl + 2*time.Second)},
}

// burst begins the calls of a whole period at once.
func burst(s *service) {
	for range int(s.rate * period.Seconds()) {
		s.begin(0, new(sample))
	}
}

// slowServer leaves a backlog of requests whose callers have given up.
func slowServer(s *service) {
	s.Server().SetCapacity(capacity / 20)
	time.Sleep(period)
	s.Server().SetCapacity(capacity)
}

// outage stops the server, which breaks all streams, and starts it again after d.
func outage(d time.Duration) func(*service) {
	return func(s *service) {
		s.Server().Stop()
		time.Sleep(d)
		assert.NoError(s.T(), s.Server().Start())
	}
}
