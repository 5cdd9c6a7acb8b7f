package workload

import (
	"context"
	"strconv"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/tests/library"
)

// A range of registers is recorded as a read of each register in it, including those that do not exist. So a phantom
// is a register that was read as "" and exists.

// bounds returns the first register of a range and the one after it.
func (w *worker) bounds() (from, to int) {
	from = w.rnd.IntN(w.Plan.Registers)
	return from, from + 1 + w.rnd.IntN(w.Plan.Registers-from)
}

// Range reads the registers from one on and before another.
func (a *attempt) Range(from, to int) (values []string) {
	a.steps.Add(1)
	kvs := a.STM.(library.Ranged).Range(register(from), register(to))
	return a.noteRange(from, to, len(kvs)+1, kvs)
}

// First reads the first n registers that exist.
func (a *attempt) First(from, to, n int) (values []string) {
	a.steps.Add(1)
	return a.noteRange(from, to, n, a.STM.(library.Ranged).RangeN(register(from), register(to), n))
}

// noteRange records what a read of a range has returned. Registers that it has not returned do not exist, up to the
// last one if it was limited.
func (a *attempt) noteRange(from, to, limit int, kvs []*mvccpb.KeyValue) (values []string) {
	for i := from; i < to && len(values) < limit; i++ {
		value := ""
		if next := len(values); next < len(kvs) && string(kvs[next].Key) == register(i) {
			value = string(kvs[next].Value)
			values = append(values, value)
		}
		a.noteSame(register(i), value)
	}
	if len(values) < len(kvs) {
		a.violate("attempt", "a range of %d registers from %d on returned %d of %d keys in order", to-from, from, len(values), len(kvs))
	}
	return values
}

// noteSame is noteRead for reads that have to return the same value as those before.
func (a *attempt) noteSame(key, value string) {
	if before, ok := a.reads[key]; ok && before != value {
		if _, written := a.writes[key]; !written {
			a.violate("attempt", "%s was read as %q and then as %q", key, before, value)
		}
	}
	a.noteRead(key, value)
}

// DelRange deletes the registers from one on and before another.
func (a *attempt) DelRange(from, to int) {
	a.steps.Add(1)
	a.STM.(library.Ranged).DelRange(register(from), register(to))
	for i := from; i < to; i++ {
		a.writes[register(i)] = ""
	}
}

// Lookup reads one register.
func (a *attempt) Lookup(key string) string {
	a.steps.Add(1)
	value, found := a.STM.(library.Ranged).Lookup(key)
	if found != (value != "") {
		a.violate("attempt", "%s has the value %q and exists: %v", key, value, found)
	}
	a.noteSame(key, value)
	return value
}

// readRange only reads.
func (w *worker) readRange(ctx context.Context) {
	from, to := w.bounds()
	key, first := w.anyRegister(), w.rnd.IntN(2) == 0
	w.transact(ctx, "read range", w.rnd.IntN(validated), func(a *attempt) {
		if first {
			a.Lookup(key)
		}
		a.Range(from, to)
		a.Lookup(key)
		a.Range(0, w.Plan.Registers)
	})
}

// updateRange deletes a register depending on how many of a range exist, and writes another.
func (w *worker) updateRange(ctx context.Context) {
	from, to := w.bounds()
	value, gone, key, also := w.value(), w.anyRegister(), w.anyRegister(), w.rnd.IntN(2) == 0
	w.transact(ctx, "update range", w.rnd.IntN(validated), func(a *attempt) {
		n := len(a.Range(from, to))
		if also && n > 1 {
			a.Del(gone)
		}
		a.Put(key, value)
		if also {
			a.Range(from, to)
		}
	})
}

// first deletes the first registers and writes another, like a queue.
func (w *worker) first(ctx context.Context) {
	value, key, n := w.value(), w.anyRegister(), 1+w.rnd.IntN(2)
	w.transact(ctx, "first", w.rnd.IntN(validated), func(a *attempt) {
		for range a.First(0, w.Plan.Registers, n) {
			for i := range w.Plan.Registers {
				if a.reads[register(i)] != "" && a.writes[register(i)] == "" {
					a.Del(register(i))
					break
				}
			}
		}
		a.Put(key, value)
		a.First(0, w.Plan.Registers, 1)
	})
}

// removeRange deletes a range and writes a register.
func (w *worker) removeRange(ctx context.Context) {
	from, to := w.bounds()
	value, key, how := w.value(), w.anyRegister(), w.rnd.IntN(4)
	w.transact(ctx, "remove range", w.rnd.IntN(validated), func(a *attempt) {
		switch how {
		case 0:
			a.Lookup(key)
		case 1:
			a.Range(from, to)
		case 2:
			a.Put(register(from), "is dropped")
		}
		a.DelRange(from, to)
		a.Put(key, value)
		if how == 3 {
			a.Range(0, w.Plan.Registers)
		}
	})
}

// weakRange reads and deletes at ReadCommitted.
func (w *worker) weakRange(ctx context.Context) {
	from, to := w.bounds()
	value, key := w.value(), w.anyRegister()
	w.transact(ctx, "weak range", validated, func(a *attempt) {
		a.Range(from, to)
		a.DelRange(from, to)
		a.Put(key, value)
	})
}

// watchPatience is the longest that a transaction may wait after a change: a watch whose stream has died is replaced
// after 40 s of silence, and a read may take 20 s.
const watchPatience = 75 * time.Second

// awaitChange waits until a register of a range, or another one, has changed, and changes one meanwhile. After the
// faults the wait has no limit, so it must end.
func (w *worker) awaitChange(ctx context.Context) {
	from, to := w.bounds()
	another, several := w.anyRegister(), w.rnd.IntN(2) == 0
	key, delay := register(from+w.rnd.IntN(to-from)), between(w.rnd, 0, 3*time.Second)
	calm, c := closed(w.calm), call{op: "wait", limit: 15 * time.Second}
	if calm {
		c = call{op: "wait", due: watchPatience}
	}
	var values []string
	for range 8 {
		values = append(values, w.value())
	}
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for _, value := range values {
			if !Pause(ctx, delay) {
				return
			}
			puts := []clientv3.Op{clientv3.OpPut(key, value)}
			if several && another != key { // each of two watches may then report half of the change
				puts = append(puts, clientv3.OpPut(another, value))
			}
			limited, cancel := context.WithTimeout(ctx, 5*time.Second)
			_, err := w.client.Txn(limited).Then(puts...).Commit()
			cancel()
			if err == nil && !calm {
				return
			}
		}
	}()
	before, begun := "", false
	w.transactAs(ctx, c, w.rnd.IntN(validated), func(a *attempt) {
		now := strings.Join(a.Range(from, to), " ")
		if several {
			now += " " + a.Lookup(another)
		}
		if !begun || now == before {
			before, begun = now, true
			a.STM.(library.Ranged).Retry()
		}
	})
	cancel()
	<-done
}

// sleep waits for each new number of an alarm with Retry, without a time limit. Its transactions follow one after the other,
// so the numbers must not decrease.
func (w *worker) sleep(ctx context.Context) {
	inRange := w.rnd.IntN(2) == 0
	last := w.newLatest(alarms, "Retry")
	for seen := 0; ctx.Err() == nil; {
		now := 0
		_, err := w.lib.Transact(w.client, func(s library.STM) error {
			value := ""
			if inRange {
				for _, kv := range s.(library.Ranged).Range(alarms, alarms+"~") {
					value = string(kv.Value)
				}
			} else {
				s.Get(register(0))
				value = s.Get(alarms + "number")
			}
			if now, _ = strconv.Atoi(value); now == seen {
				s.(library.Ranged).Retry()
			}
			return nil
		}, library.TxnOptions{Ctx: ctx, Level: w.rnd.IntN(validated)})
		if err != nil {
			Pause(ctx, 100*time.Millisecond)
			continue
		}
		if now < seen {
			w.violate("latest", "a transaction that waited for a number after %d read %d", seen, now)
		}
		seen = now
		last.set(strconv.Itoa(now))
	}
}
