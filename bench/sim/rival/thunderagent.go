package rival

import (
	"cmp"
	"slices"
	"time"
)

// ThunderAgent pauses whole agents between their turns, so that those on a worker fit its cache
// (arXiv 2602.13692). Clients identify their agent in each request, and report when it has ended.
// Its priorities for Dynamo's own queue are left out. It is not safe for concurrent use.
type ThunderAgent struct {
	// Capacity is the tokens that each worker's cache holds, 0 for a worker that is down.
	Capacity []int
	programs []*program // in the order of their first requests
}

// ThunderAgentName is the policy name of ThunderAgent. It is not a Fleet, since it also queues
// requests.
const ThunderAgentName = "thunderagent"

// The defaults of Dynamo's ThunderAgent router: ai-dynamo/dynamo at 3d6e8a7e,
// components/src/dynamo/thunderagent_router/router.py.
const (
	// ThunderAgentInterval is the time between two calls of Schedule, and ThunderAgentWait the
	// longest wait.
	ThunderAgentInterval = 5 * time.Second
	ThunderAgentWait     = 30 * time.Minute
	// These are fractions of a worker's cache.
	pauseAbove  = 0.95
	pauseDownTo = 0.80
	resumeUpTo  = 0.85
	// programBuffer is the room in tokens that each program takes beyond its context.
	programBuffer = 100
)

// program is one agent.
type program struct {
	id     uint64
	tokens int
	steps  int
	worker int // none while it is paused
	// requests counts its unfinished requests, and held has the callbacks of those that wait.
	requests int
	held     []func(worker int)
	marked   bool // it pauses when its turn ends
}

func (p *program) need() int { return p.tokens + programBuffer }

func (t *ThunderAgent) find(id uint64) *program {
	if i := slices.IndexFunc(t.programs, func(p *program) bool { return p.id == id }); i >= 0 {
		return t.programs[i]
	}
	return nil
}

// Begin takes a request of a program, and calls send at once or when the program resumes.
func (t *ThunderAgent) Begin(id uint64, promptTokens int, send func(worker int)) {
	p := t.find(id)
	if p == nil {
		p = &program{id: id, tokens: promptTokens, worker: none}
		nonePaused := len(t.on(none)) == 0
		if worker, free := t.roomiest(1); nonePaused && free >= p.need() {
			p.worker = worker
		}
		t.programs = append(t.programs, p)
	}
	p.tokens = promptTokens
	p.steps++
	p.requests++
	p.held = append(p.held, send)
	if p.worker != none && t.Capacity[p.worker] > 0 {
		p.resume(p.worker)
	} else {
		p.worker = none
	}
}

// End records the end of a request, with the tokens of its prompt and response. last ends the
// program too.
func (t *ThunderAgent) End(id uint64, tokens int, last bool) {
	p := t.find(id)
	p.tokens = tokens
	p.requests--
	if p.marked {
		p.marked = false
		p.worker = none
	}
	if last && p.requests == 0 {
		t.programs = slices.DeleteFunc(t.programs, func(other *program) bool { return other == p })
	}
}

// ForceResume resumes a program whose request has waited for too long, whether or not a worker has
// room.
func (t *ThunderAgent) ForceResume(id uint64) {
	worker, _ := t.roomiest(1)
	t.find(id).resume(worker)
}

func (p *program) resume(worker int) {
	held := p.held
	p.worker = worker
	p.held = nil
	for _, send := range held {
		send(worker)
	}
}

// on returns the programs of a worker, the smallest first.
func (t *ThunderAgent) on(worker int) []*program {
	list := slices.DeleteFunc(slices.Clone(t.programs), func(p *program) bool { return p.worker != worker })
	slices.SortStableFunc(list, func(a, b *program) int { return cmp.Compare(a.tokens, b.tokens) })
	return list
}

// free is the tokens that a worker has left below a share of its cache. It may be negative.
func (t *ThunderAgent) free(worker int, share float64) int {
	free := int(share * float64(t.Capacity[worker]))
	for _, p := range t.programs {
		if p.worker == worker {
			free -= p.need()
		}
	}
	return free
}

// roomiest returns the live worker that has most left below a share of its cache, or none.
func (t *ThunderAgent) roomiest(share float64) (best, most int) {
	best = none
	for worker, capacity := range t.Capacity {
		if free := t.free(worker, share); capacity > 0 && (best == none || free > most) {
			best, most = worker, free
		}
	}
	return best, most
}

// Schedule resumes the programs that fit, and then pauses those that do not.
func (t *ThunderAgent) Schedule() {
	for _, p := range slices.Backward(t.resumable()) {
		if worker, free := t.roomiest(resumeUpTo); free >= p.need() {
			p.resume(worker)
		}
	}
	for worker := range t.Capacity {
		if t.free(worker, pauseAbove) < 0 {
			t.relieve(worker)
		}
	}
}

// resumable returns the paused programs that fit into the workers' total free cache, the smallest
// first. Programs whose next turn is waiting have priority, then new programs, and last those that
// have not sent their next turn yet.
func (t *ThunderAgent) resumable() (chosen []*program) {
	room := 0
	for worker := range t.Capacity {
		room += max(t.free(worker, resumeUpTo), 0)
	}
	rank := func(p *program) int {
		switch {
		case p.steps <= 1:
			return 1
		case p.requests > 0:
			return 0
		}
		return 2
	}
	paused := t.on(none)
	slices.SortStableFunc(paused, func(a, b *program) int { return cmp.Compare(rank(a), rank(b)) })
	for _, p := range paused {
		if p.need() <= room {
			room -= p.need()
			chosen = append(chosen, p)
		}
	}
	slices.SortStableFunc(chosen, func(a, b *program) int { return cmp.Compare(a.tokens, b.tokens) })
	return chosen
}

// relieve pauses a worker's smallest programs that are between turns. If that is not enough it
// marks all others, since a marked program counts until its turn ends.
func (t *ThunderAgent) relieve(worker int) {
	programs := t.on(worker)
	for _, p := range programs {
		if p.requests == 0 && t.free(worker, pauseDownTo) < 0 {
			p.worker = none
		}
	}
	for _, p := range programs {
		p.marked = p.marked || p.worker == worker && t.free(worker, pauseDownTo) < 0
	}
}
