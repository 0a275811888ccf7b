package waitlist

// maxEvictions bounds the waiters that one arrival can evict.
const maxEvictions = 8

// backlog is one tenant's waiters in all pools.
type backlog struct {
	waiting int
	class   [Classes]*evictable // nil without such waiters
}

// evictable is the waiters of one tenant and class that are not Exempt.
type evictable struct {
	backlog *backlog
	class   int
	waiters heap[*Entry, lastFirst]
	index   int // in List.victims
}

// worstFirst puts the last class first, and there the tenant with the most waiters.
type worstFirst struct{}

func (worstFirst) position(v *evictable) *int { return &v.index }

func (worstFirst) before(a, b *evictable) bool {
	if a.class != b.class {
		return a.class > b.class
	}
	if a.backlog.waiting != b.backlog.waiting {
		return a.backlog.waiting > b.backlog.waiting
	}
	return a.waiters[0].seq > b.waiters[0].seq
}

// evictionVictim returns the waiter to evict: in the last class, the last of the tenant with the most
// waiters.
func (l *List) evictionVictim() *Entry { return l.victims[0].waiters[0] }

func (l *List) addToBacklog(e *Entry) {
	b := l.tenants[e.Tenant]
	if b == nil {
		b = new(backlog)
		l.tenants[e.Tenant] = b
	}
	l.changeBacklog(b, 1, func() {
		if e.Exempt {
			return
		}
		if b.class[e.Class] == nil {
			b.class[e.Class] = &evictable{backlog: b, class: e.Class}
		}
		b.class[e.Class].waiters.push(e)
	})
}

func (l *List) removeFromBacklog(e *Entry) {
	b := l.tenants[e.Tenant]
	l.changeBacklog(b, -1, func() {
		if e.Exempt {
			return
		}
		b.class[e.Class].waiters.remove(e)
		if len(b.class[e.Class].waiters) == 0 {
			b.class[e.Class] = nil
		}
	})
	if b.waiting == 0 {
		delete(l.tenants, e.Tenant)
	}
}

// changeBacklog adds to a tenant's count of waiters, which moves it among the victims of all its classes. They are out
// of that heap while change runs.
func (l *List) changeBacklog(b *backlog, waiters int, change func()) {
	for _, v := range b.class {
		if v != nil {
			l.victims.remove(v)
		}
	}
	b.waiting += waiters
	change()
	for _, v := range b.class {
		if v != nil {
			l.victims.push(v)
		}
	}
}
