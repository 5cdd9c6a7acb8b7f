package player

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestUsage_AfterAnHour(t *testing.T) {
	limits := Limits{Processor: 5 * time.Minute, Asleep: 30 * time.Second}
	for name, c := range map[string]struct {
		step     time.Duration // of processor time in each interval
		sleeping bool
		stuck    bool
	}{
		"waits for a processor":        {},
		"gets little processor time":   {step: time.Millisecond},
		"works in another thread":      {step: 10 * time.Millisecond, sleeping: true},
		"spins":                        {step: interval, stuck: true},
		"sleeps":                       {sleeping: true, stuck: true},
		"wakes up only for its timers": {step: 50 * time.Microsecond, sleeping: true, stuck: true},
	} {
		var used usage
		stuck := false
		for range time.Hour / interval {
			used.add(sample{processor: used.processor + c.step, sleeping: c.sleeping})
			stuck = stuck || used.excess(limits) != ""
		}
		assert.Equal(t, c.stuck, stuck, name)
	}
}
