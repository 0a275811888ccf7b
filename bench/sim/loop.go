package sim

import (
	"container/heap"
	"context"
	"iter"
	"math"
	"time"
)

// loop is the event loop, which runs events in the order of their virtual time. Events that are due
// at the same time run in the order in which they were scheduled, so a run is exactly reproducible.
type loop struct {
	now      time.Duration
	sequence uint64
	due      agenda

	// isIdle, unless it is nil, reports whether no request is under way.
	isIdle func() bool
	// busyAt is the time of the latest event that does not repeat. After skipIdleTime it is the
	// time of the next one.
	busyAt time.Duration
}

// event is a scheduled action. It may be moved to another time until it has run.
type event struct {
	at       time.Duration
	sequence uint64
	place    int // its index in the agenda, or absent if it is not scheduled
	do       func()
	interval time.Duration // 0 unless it repeats
}

const absent = -1

// at schedules do at time t, or now if t has passed.
func (l *loop) at(t time.Duration, do func()) { l.move(&event{place: absent, do: do}, t) }

// after schedules do after the duration d.
func (l *loop) after(d time.Duration, do func()) { l.at(l.now+d, do) }

// every runs do once per interval, starting after the first interval, for as long as the loop runs.
// skipIdleTime may skip some calls.
func (l *loop) every(interval time.Duration, do func()) {
	e := &event{place: absent, interval: interval}
	e.do = func() {
		do()
		l.move(e, l.now+interval)
	}
	l.move(e, l.now+interval)
}

// move sets the time of an event, whether it is on the agenda or not.
func (l *loop) move(e *event, t time.Duration) {
	l.sequence++
	e.at, e.sequence = max(t, l.now), l.sequence
	if e.place == absent {
		heap.Push(&l.due, e)
		return
	}
	heap.Fix(&l.due, e.place)
}

// drop takes an event off the agenda.
func (l *loop) drop(e *event) {
	if e.place != absent {
		heap.Remove(&l.due, e.place)
	}
}

// attention is the number of events between two checks of the context.
const attention = 1 << 10

// run runs events until over returns true, or none is left.
func (l *loop) run(ctx context.Context, over func() bool) error {
	for n := 0; len(l.due) > 0 && !over(); n++ {
		if n%attention == 0 && ctx.Err() != nil {
			return ctx.Err()
		}
		e := heap.Pop(&l.due).(*event)
		l.now = e.at
		e.do()
		if e.interval == 0 {
			l.busyAt = l.now
		} else if l.now-l.busyAt > idleMargin && l.isIdle != nil && l.isIdle() {
			l.skipIdleTime()
		}
	}
	return nil
}

// idleMargin is how long repeating events continue at both ends of an idle period, so that a
// gateway's view of its engines is current.
const idleMargin = 15 * time.Second

// skipIdleTime skips the repeating events until shortly before the next one-time event. Recorded
// agents pause for days, and scraping idle engines through those pauses would take longer than all
// their requests.
func (l *loop) skipIdleTime() {
	next := time.Duration(math.MaxInt64)
	for _, e := range l.due {
		if e.interval == 0 {
			next = min(next, e.at)
		}
	}
	if next == math.MaxInt64 {
		return
	}
	l.busyAt = next
	for _, e := range l.due {
		if e.interval > 0 {
			e.at += max(next-idleMargin-e.at, 0) / e.interval * e.interval
		}
	}
	heap.Init(&l.due)
}

// agenda is a heap of events, the next one first.
type agenda []*event

func (a agenda) Len() int { return len(a) }

func (a agenda) Less(i, j int) bool {
	if a[i].at != a[j].at {
		return a[i].at < a[j].at
	}
	return a[i].sequence < a[j].sequence
}

func (a agenda) Swap(i, j int) {
	a[i], a[j] = a[j], a[i]
	a[i].place, a[j].place = i, j
}

func (a *agenda) Push(x any) {
	e := x.(*event)
	e.place = len(*a)
	*a = append(*a, e)
}

func (a *agenda) Pop() any {
	last := len(*a) - 1
	e := (*a)[last]
	(*a)[last] = nil
	*a = (*a)[:last]
	e.place = absent
	return e
}

// tasks runs code that waits in virtual time, such as a reservation that asks another node, or
// the reply to a peer's digest. Each task is a coroutine, and only one runs at a time, so the order
// of execution is deterministic.
type tasks struct {
	loop    *loop
	running *task
	closed  bool
}

// task is one coroutine.
type task struct {
	next  func() (struct{}, bool)
	stop  func()
	yield func(struct{}) bool
}

// start runs do as a task until it ends or first waits.
func (s *tasks) start(do func()) {
	t := &task{}
	t.next, t.stop = iter.Pull(func(yield func(struct{}) bool) {
		t.yield = yield
		do()
	})
	s.resume(t)
}

func (s *tasks) resume(t *task) {
	before := s.running
	s.running = t
	if _, waits := t.next(); !waits {
		t.stop()
	}
	s.running = before
}

// waiting is one wait of one task.
type waiting struct {
	task   *task
	signal <-chan struct{}
	limit  *event
	got    bool
}

// waits are the waits of one node, in the order in which they began.
type waits struct {
	tasks *tasks
	list  []*waiting
}

// wait suspends the running task until signal fires or limit has passed. It reports whether signal
// fired.
func (w *waits) wait(signal <-chan struct{}, limit time.Duration) bool {
	s := w.tasks
	select {
	case <-signal:
		return true
	default:
	}
	if s.closed || s.running == nil {
		return false
	}
	one := &waiting{task: s.running, signal: signal}
	one.limit = &event{place: absent, do: func() { w.over(one) }}
	s.loop.move(one.limit, s.loop.now+limit)
	w.list = append(w.list, one)
	one.task.yield(struct{}{})
	return one.got
}

func (w *waits) over(one *waiting) {
	w.forget(one)
	w.tasks.resume(one.task)
}

func (w *waits) forget(one *waiting) {
	for i := range w.list {
		if w.list[i] == one {
			w.list = append(w.list[:i], w.list[i+1:]...)
			return
		}
	}
}

// look resumes the tasks whose signal has fired.
func (w *waits) look() {
	for {
		one := w.signalled()
		if one == nil {
			return
		}
		one.got = true
		w.tasks.loop.drop(one.limit)
		w.over(one)
	}
}

func (w *waits) signalled() *waiting {
	for _, one := range w.list {
		select {
		case <-one.signal:
			return one
		default:
		}
	}
	return nil
}

// close ends all waits as if they had timed out. Whatever the tasks do afterwards reaches no other
// node.
func (w *waits) close() {
	for len(w.list) > 0 {
		one := w.list[0]
		w.tasks.loop.drop(one.limit)
		w.over(one)
	}
}
