package tenant

import "container/heap"

// maxIdle is how many tenants without waiters are remembered in each class of a pool.
const maxIdle = 4096

// fairQueue orders one class of one pool by start-time fair queueing. Each tenant has a start tag. The
// lowest tag goes next and then advances by 1/weight. A returning tenant starts no earlier than the
// clock (the last tag served): it saves nothing up while idle, but its earlier use still counts.
type fairQueue struct {
	clock float64
	flows map[string]*flow // by tenant, idle ones included
	busy  flowHeap         // those with waiters
}

// flow is one tenant's waiters, in the order of entry.goesBefore.
type flow struct {
	tenant      string
	start       float64 // the start tag of its next waiter
	first, last *entry
	index       int // in busy
}

// flowHeap orders flows by start tag, then by arrival.
type flowHeap []*flow

func (b flowHeap) Len() int { return len(b) }

func (b flowHeap) Less(i, j int) bool {
	if b[i].start != b[j].start {
		return b[i].start < b[j].start
	}
	return b[i].first.seq < b[j].first.seq
}

func (b flowHeap) Swap(i, j int) {
	b[i], b[j] = b[j], b[i]
	b[i].index, b[j].index = i, j
}

// Push implements heap.Interface.
func (b *flowHeap) Push(f any) {
	f.(*flow).index = len(*b)
	*b = append(*b, f.(*flow))
}

// Pop implements heap.Interface.
func (b *flowHeap) Pop() any {
	end := len(*b) - 1
	f := (*b)[end]
	(*b)[end] = nil
	*b = (*b)[:end]
	return f
}

// next returns the next waiter, or nil.
func (t *fairQueue) next() *entry {
	if len(t.busy) == 0 {
		return nil
	}
	return t.busy[0].first
}

// charge advances the tag of e's tenant.
func (t *fairQueue) charge(e *entry) {
	t.clock = max(t.clock, e.flow.start)
	e.flow.start += 1 / e.Weight
	heap.Fix(&t.busy, e.flow.index)
}

// insert puts e where it belongs in its flow.
func (t *fairQueue) insert(e *entry) {
	f := t.flow(e.Tenant)
	was := f.first
	before := f.last
	for before != nil && e.goesBefore(before) {
		before = before.prev
	}
	e.queue, e.flow, e.prev = t, f, before
	if before == nil {
		e.next, f.first = f.first, e
	} else {
		e.next, before.next = before.next, e
	}
	if e.next == nil {
		f.last = e
	} else {
		e.next.prev = e
	}
	switch {
	case was == nil:
		f.start = max(f.start, t.clock)
		heap.Push(&t.busy, f)
	case was != f.first:
		heap.Fix(&t.busy, f.index)
	}
}

func (t *fairQueue) remove(e *entry) {
	f := e.flow
	if e.prev == nil {
		f.first = e.next
	} else {
		e.prev.next = e.next
	}
	if e.next == nil {
		f.last = e.prev
	} else {
		e.next.prev = e.prev
	}
	switch {
	case f.first == nil:
		f.first = e // for the heap to compare
		heap.Remove(&t.busy, f.index)
		f.first = nil
		t.idle(f)
	case e.prev == nil:
		heap.Fix(&t.busy, f.index)
	}
	e.queue, e.flow, e.prev, e.next = nil, nil, nil, nil
}

// idle remembers a flow without waiters while its tenant is ahead of the others.
func (t *fairQueue) idle(f *flow) {
	if f.start <= t.clock {
		delete(t.flows, f.tenant)
	} else if len(t.flows)-len(t.busy) > maxIdle {
		t.forget()
	}
}

// forget drops the idle flows that are no longer ahead, or all idle flows if that is not enough.
func (t *fairQueue) forget() {
	for _, all := range []bool{false, true} {
		for tenant, f := range t.flows {
			if f.first == nil && (all || f.start <= t.clock) {
				delete(t.flows, tenant)
			}
		}
		if len(t.flows)-len(t.busy) <= maxIdle/2 {
			return
		}
	}
}

func (t *fairQueue) flow(tenant string) *flow {
	f := t.flows[tenant]
	if f == nil {
		if t.flows == nil {
			t.flows = make(map[string]*flow)
		}
		f = &flow{tenant: tenant}
		t.flows[tenant] = f
	}
	return f
}
