package main

import (
	"context"
	"errors"
	"log"
	"slices"
	"sync"
	"time"

	"example.com/etcd/concurrency/internal/retry"
)

const (
	// warmUp is how long the services get calls before the event.
	warmUp = time.Second
	// linger is how long a fault outlasts the event if calls are still in flight. Locks gives up a second
	// after its MaxWait.
	linger = timeout + time.Second
	// stuck is how much longer than its length an event may take before the drill gives up.
	stuck = 2 * time.Minute
	// maxAttempts is how often an event is set up before errEscaped ends the drill.
	maxAttempts = 5
)

// errEscaped means that a client had left the victim before the event, as it does when a busy machine
// makes the victim look slow.
var errEscaped = errors.New("a client has left the member before its failure; is the machine busy?")

// A row is what one service has noticed of one event.
type row struct {
	event   event
	load    load
	subject subject
	onset   time.Time
	result
	leftovers
}

// measure takes all services through an event.
func measure(ctx context.Context, e event, o options) (rows []row, err error) {
	if e.password {
		o.loads = o.loads[:1]
	}
	together := len(o.subjects)
	if e.apart {
		together = 1
		o.subjects = slices.DeleteFunc(slices.Clone(o.subjects), func(s subject) bool { return s.brief })
	}
	for o.subjects = range slices.Chunk(o.subjects, together) {
		measured, err := measureTogether(ctx, e, o)
		for attempt := 1; err == errEscaped && attempt < maxAttempts; attempt++ {
			log.Print("starting over: ", err)
			measured, err = measureTogether(ctx, e, o)
		}
		if err != nil {
			return nil, err
		}
		rows = append(rows, measured...)
	}
	return rows, nil
}

// measureTogether takes the services through an event on one cluster.
func measureTogether(ctx context.Context, e event, o options) ([]row, error) {
	ctx, stop := context.WithTimeout(ctx, o.length+stuck)
	defer stop()
	c, err := startCluster(ctx, e)
	if err != nil {
		return nil, err
	}
	defer c.close()
	defer stop() // the services end before their cluster
	services := newServices(o)
	if err := startServices(ctx, c, services); err != nil {
		return nil, err
	}
	if err := c.heal(); err != nil {
		return nil, err
	}

	onset := time.Now().Add(warmUp)
	end := onset.Add(o.length)
	var serving sync.WaitGroup
	for _, s := range services {
		serving.Go(func() { s.serve(ctx, onset, end) })
		serving.Go(func() { s.read(ctx, o.reads, onset, end) })
	}
	retry.Sleep(ctx, time.Until(onset)-warmUp/10)
	if err := checkAim(ctx, c, services); err != nil {
		return nil, err
	}
	retry.Sleep(ctx, time.Until(onset))
	for _, s := range services {
		s.record.beginEvent()
	}
	if err := e.cause(ctx, c, o.length); err != nil {
		return nil, err
	}
	lingering, served := context.WithDeadline(ctx, end.Add(linger))
	go func() {
		serving.Wait()
		served()
	}()
	<-lingering.Done()
	inspector, err := newInspector(ctx, c)
	if err != nil {
		return nil, err
	}
	if err := c.heal(); err != nil {
		return nil, err
	}
	serving.Wait() // upstream's Lock has no timeout for its cleanup

	var rows []row
	for _, s := range services {
		rows = append(rows, row{event: e, load: s.load, subject: s.subject, onset: onset, result: s.record.snapshot()})
	}
	retry.Sleep(ctx, grace)
	for i, s := range services {
		if rows[i].leftovers, err = inspector.count(ctx, s.callPrefix()); err != nil {
			return nil, err
		}
	}
	return rows, nil
}

// newServices returns a service for each subject and each of its loads.
func newServices(o options) (services []*service) {
	for i, l := range o.loads {
		for _, subject := range o.subjects {
			if i == 0 || !subject.brief {
				services = append(services, &service{subject: subject, load: l})
			}
		}
	}
	return services
}

func startServices(ctx context.Context, c *cluster, services []*service) error {
	var starting sync.WaitGroup
	errs := make([]error, len(services))
	for i, s := range services {
		starting.Go(func() { errs[i] = s.start(ctx, c) })
	}
	starting.Wait()
	return errors.Join(errs...)
}

// checkAim returns errEscaped unless all clients that use a single member still use the victim.
func checkAim(ctx context.Context, c *cluster, services []*service) error {
	for _, s := range services {
		if !s.subject.failover || c.gateway != nil {
			continue
		}
		for _, r := range s.replicas {
			switch id, err := memberOf(ctx, r.client); {
			case err != nil:
				return err
			case id != c.victimID:
				return errEscaped
			}
		}
	}
	return nil
}
