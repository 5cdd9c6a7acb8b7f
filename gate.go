package concurrency

import (
	"container/list"
	"sync"
	"time"
)

// gates order the goroutines of one [Locks] that want the same name, so that those who would have to
// wait for each other do so without a key in etcd. They outlive sessions, so a goroutine that has
// lost a lock keeps the others out until it releases it.
type gates struct {
	mu sync.Mutex       // guards the gates and their places
	of map[string]*gate // only names that are in use
}

// maxPending bounds the readers and permits of a name that are past the gate and don't hold it yet.
const maxPending = 32

// gate admits the places of a name in their order, as far as they can hold it together.
type gate struct {
	name    string
	outside list.List   // of *place
	kind    string      // of the rule of those that were admitted
	count   [stages]int // places in each stage
	// progress is when etcd has last responded to an admitted place, or when the gate was created.
	progress time.Time
}

// stage is how far a place has got.
type stage int

const (
	outside stage = iota
	joining
	queued // in etcd, behind other processes
	holding
	releasing
	stages
)

// place is one call at a gate.
type place struct {
	rule     rule
	gate     *gate
	stage    stage
	element  *list.Element // while it is outside
	admitted chan struct{}
}

// enter adds a place to the gate of the name. It returns nil if the place is admitted at once, and
// otherwise a channel that is closed when it is. The caller calls leave in any case.
func (gs *gates) enter(name string, p *place) <-chan struct{} {
	gs.mu.Lock()
	defer gs.mu.Unlock()
	g := gs.of[name]
	if g == nil {
		if gs.of == nil {
			gs.of = map[string]*gate{}
		}
		g = &gate{name: name, progress: time.Now()}
		gs.of[name] = g
	}
	p.gate = g
	g.count[outside]++
	if g.outside.Len() == 0 && g.hasRoom(p.rule) {
		g.admit(p)
		return nil
	}
	p.element, p.admitted = g.outside.PushBack(p), make(chan struct{})
	return p.admitted
}

// hurry is called for a place that can't wait any longer. It admits the place if only maxPending
// has kept it out. Otherwise it returns what those ahead are waiting for.
func (gs *gates) hurry(p *place) error {
	gs.mu.Lock()
	defer gs.mu.Unlock()
	g := p.gate
	if p.stage != outside {
		return nil
	}
	fits := g.count[queued] == 0
	for e, ahead := g.outside.Front(), g.admitted(); fits; e, ahead = e.Next(), ahead+1 {
		fits = g.fits(e.Value.(*place).rule, ahead)
		if fits && e == p.element {
			g.admit(p)
			return nil
		}
	}
	if g.count[queued]+g.count[holding] == 0 && time.Since(g.progress) >= responseWait {
		return ErrUnavailable
	}
	return ErrLocked
}

// advance moves a place that was admitted to another stage.
func (gs *gates) advance(p *place, to stage) {
	gs.mu.Lock()
	defer gs.mu.Unlock()
	p.gate.move(p, to)
	if to != joining {
		p.gate.progress = time.Now()
	}
	p.gate.admitNext()
}

// leave takes a place from its gate.
func (gs *gates) leave(p *place) {
	gs.mu.Lock()
	defer gs.mu.Unlock()
	g := p.gate
	if p.stage == outside {
		g.outside.Remove(p.element)
	}
	g.count[p.stage]--
	g.admitNext()
	if g.admitted() == 0 {
		delete(gs.of, g.name)
	}
}

func (g *gate) admitted() int {
	return g.count[joining] + g.count[queued] + g.count[holding] + g.count[releasing]
}

// fits reports whether the rule lets a place hold the name with so many of the gate's kind.
func (g *gate) fits(r rule, ahead int) bool {
	return ahead == 0 || r.kind != "" && r.kind == g.kind && (r.limit == 0 || ahead < r.limit)
}

func (g *gate) hasRoom(r rule) bool {
	return g.fits(r, g.admitted()) && g.count[joining]+g.count[queued] < maxPending
}

func (g *gate) admitNext() {
	for g.outside.Len() > 0 {
		p := g.outside.Front().Value.(*place)
		if !g.hasRoom(p.rule) {
			return
		}
		g.admit(p)
	}
}

func (g *gate) admit(p *place) {
	g.kind = p.rule.kind
	g.move(p, joining)
	if p.element != nil {
		g.outside.Remove(p.element)
		close(p.admitted)
	}
}

func (g *gate) move(p *place, to stage) {
	g.count[p.stage]--
	g.count[to]++
	p.stage = to
}
