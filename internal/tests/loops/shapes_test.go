package loops

import (
	"context"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/tests/library"
)

// A shape is a way to write an election loop with upstream's API.
//
// A loop must call no method of its session that the program it stands for wouldn't call, and none earlier. A session whose
// Lease, Ctx or Done has been called never gets a new lease.
type shape struct {
	name string
	loop func(context.Context, *replica) // runs until the context is done, unless it gives up

	// incurable says why the shape does worse than with upstream. It is empty for a shape that must not.
	incurable string
}

var shapes = []shape{
	{name: "correct", loop: plainLoop{win: campaign}.run},
	{name: "correct-mutex", loop: plainLoop{win: lock}.run},
	{name: "never-closes", loop: plainLoop{win: campaign, neverCloses: true, asksDoneEarly: true}.run},
	{name: "quits-at-open", loop: plainLoop{win: campaign, quitsAtOpen: true}.run},
	{name: "quits-at-open-mutex", loop: plainLoop{win: lock, quitsAtOpen: true}.run},
	{name: "quits-at-any-error", loop: plainLoop{win: campaign, quitsAtOpen: true, quitsAtWin: true}.run},
	{name: "quits-at-any-error-mutex", loop: plainLoop{win: lock, quitsAtOpen: true, quitsAtWin: true}.run},
	{name: "reuses-session", loop: plainLoop{win: campaign, reusesSession: true, neverCloses: true}.run},
	{name: "reuses-session-mutex", loop: plainLoop{win: lock, reusesSession: true, neverCloses: true}.run},
	{name: "reuses-session-observing", loop: reuseAndObserve},
	{name: "works-on", loop: workOn},
	{name: "works-on-mutex", loop: workOnWithMutex},
	{
		name: "reuses-session-early-done",
		loop: plainLoop{win: campaign, reusesSession: true, neverCloses: true, asksDoneEarly: true}.run,
		incurable: "The loop has asked for Done, so its session can't get a new lease, and it repeats a failed Campaign for ever. " +
			"Upstream's Campaign gets it out by returning nil without a key.",
	},
	{
		name: "own-lease",
		loop: restartWithOwnLease,
		incurable: "The loop has granted the lease, so its session can't get a new one, and it ignores a failed Campaign. " +
			"Upstream's Campaign returns nil without a key, and the process exits when it observes another leader.",
	},
}

// pause is how long most loops wait before they try again.
const pause = time.Second

// A plainLoop opens a session, wins, works until the session ends, closes it, and starts over. Without flaws, it is correct.
type plainLoop struct {
	win func(context.Context, *replica, library.Session) error

	quitsAtOpen   bool // gives up if NewSession fails
	quitsAtWin    bool // gives up if win fails
	reusesSession bool // repeats a failed win with the same session
	asksDoneEarly bool // calls Done before win
	neverCloses   bool
}

func (l plainLoop) run(ctx context.Context, r *replica) {
	for ; ctx.Err() == nil; sleep(ctx, pause) {
		s, err := r.open(ctx, clientv3.NoLease)
		if err != nil {
			if l.quitsAtOpen {
				return
			}
			continue
		}

		if err := l.lead(ctx, r, s); err != nil && l.quitsAtWin {
			return
		}
	}
}

// lead uses a session for one term, and returns the error of win.
func (l plainLoop) lead(ctx context.Context, r *replica, s library.Session) error {
	if !l.neverCloses {
		defer s.Close()
	}
	if l.asksDoneEarly {
		s.Done()
	}

	err := l.win(ctx, r, s)
	for err != nil && l.reusesSession && ctx.Err() == nil {
		sleep(ctx, pause)
		err = l.win(ctx, r, s)
	}
	if err != nil {
		return err
	}

	r.setWorking(true)
	<-s.Done()
	r.setWorking(false)
	return nil
}

// reuseAndObserve repeats a failed Campaign with the same session, and works while the last leader it has observed is itself.
func reuseAndObserve(ctx context.Context, r *replica) {
	for ctx.Err() == nil {
		s, err := r.open(ctx, clientv3.NoLease)
		if err != nil {
			sleep(ctx, pause)
			continue
		}

		e := s.NewElection(r.election)
		observing, stop := context.WithCancel(ctx)
		go func() {
			for leader := range e.Observe(observing) {
				r.setWorking(string(leader.Kvs[0].Value) == r.name)
			}
		}()

		for e.Campaign(ctx, r.name) != nil && ctx.Err() == nil {
			sleep(ctx, pause)
		}
		<-s.Done()
		stop()
	}
}

// workOn reads who leads after each victory, and changes between working and resting only then. So it works on after its
// session has ended. It gives up if NewSession fails.
func workOn(ctx context.Context, r *replica) {
	s, err := r.open(ctx, clientv3.NoLease)
	for err == nil && ctx.Err() == nil {
		select {
		case <-s.Done():
			s, err = r.open(ctx, clientv3.NoLease)
		default:
			campaignAndVerify(ctx, r, s)
		}
	}
}

// campaignAndVerify is one round of [workOn]. If the replica leads, it returns when the key is deleted or the session ends.
func campaignAndVerify(ctx context.Context, r *replica, s library.Session) {
	if err := campaign(ctx, r, s); err != nil {
		sleep(ctx, pause/10)
		return
	}

	resp, err := r.client.Get(ctx, r.election+"/", clientv3.WithFirstCreate()...)
	if err != nil || len(resp.Kvs) == 0 {
		return
	}
	leader := resp.Kvs[0]
	leads := string(leader.Value) == r.name
	r.setWorking(leads)
	if !leads {
		return
	}

	ctx, stop := context.WithCancel(ctx)
	defer stop()
	select {
	case <-r.client.Watch(ctx, string(leader.Key), clientv3.WithFilterPut(), clientv3.WithRev(resp.Header.Revision)):
	case <-s.Done():
	}
}

// workOnWithMutex works from a successful Lock until a later NewSession or Lock fails.
func workOnWithMutex(ctx context.Context, r *replica) {
	for ctx.Err() == nil {
		s, err := r.open(ctx, clientv3.NoLease)
		if err == nil {
			if err = lock(ctx, r, s); err != nil {
				s.Close()
			}
		}

		r.setWorking(err == nil)
		if err == nil {
			<-s.Done()
		} else {
			sleep(ctx, 3*pause)
		}
	}
}

// restartWithOwnLease is a supervisor that restarts [campaignOnce] whenever it exits.
func restartWithOwnLease(ctx context.Context, r *replica) {
	for ; ctx.Err() == nil; sleep(ctx, pause) {
		campaignOnce(ctx, r)
	}
}

// campaignOnce is a process that grants its own lease, and never looks at its session. It works from its victory until it
// observes another leader, and then exits.
func campaignOnce(ctx context.Context, r *replica) {
	ctx, exit := context.WithCancel(ctx)
	defer exit()
	defer r.setWorking(false)

	granted, err := r.client.Grant(ctx, ttlSeconds)
	if err != nil {
		return
	}
	s, err := r.open(ctx, granted.ID)
	if err != nil {
		return
	}

	e := s.NewElection(r.election)
	won := make(chan string, 1)
	go func() {
		if e.Campaign(ctx, r.name) == nil {
			won <- e.Key()
		}
	}()

	var key string
	leaders := e.Observe(ctx)
	for {
		select {
		case key = <-won:
			r.setWorking(true)
		case leader, ok := <-leaders:
			if !ok || key != "" && key != string(leader.Kvs[0].Key) {
				return
			}
		}
	}
}

func campaign(ctx context.Context, r *replica, s library.Session) error {
	return s.NewElection(r.election).Campaign(ctx, r.name)
}

func lock(ctx context.Context, r *replica, s library.Session) error {
	return s.NewMutex(r.election).Lock(ctx)
}

func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}
