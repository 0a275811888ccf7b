package waitlist

// maxEvictions bounds the waiters that one arrival can evict.
const maxEvictions = 8

// backlogs indexes the waiters by tenant, to find the next one to evict.
type backlogs struct {
	tenants map[string]*backlog
	victims heap[*evictable, worstFirst]
}

// backlog is one tenant's waiters in all pools.
type backlog struct {
	waiting int
	class   [Classes]*evictable // nil without such waiters
}

// evictable has the waiters of one tenant and class that are not Exempt.
type evictable struct {
	backlog *backlog
	class   int
	persons map[uint64]*personBacklog
	largest heap[*personBacklog, largestPersonFirst]
	index   int // in backlogs.victims
}

// personBacklog is the part of an evictable that one person has sent. A flood under many end users' names still counts
// as one person's.
type personBacklog struct {
	waiting int
	sources map[sourceKey]*source
	largest heap[*source, largestFirst]
	index   int // in evictable.largest
}

// source is the part of a personBacklog that one end user has sent for one model.
type source struct {
	waiters heap[*Entry, lastFirst]
	index   int // in personBacklog.largest
}

type sourceKey struct {
	user  uint64
	model string
}

type largestPersonFirst struct{}

func (largestPersonFirst) position(p *personBacklog) *int { return &p.index }

func (largestPersonFirst) before(a, b *personBacklog) bool {
	if a.waiting != b.waiting {
		return a.waiting > b.waiting
	}
	return b.victim().isAheadOf(a.victim())
}

type largestFirst struct{}

func (largestFirst) position(s *source) *int { return &s.index }

func (largestFirst) before(a, b *source) bool {
	if len(a.waiters) != len(b.waiters) {
		return len(a.waiters) > len(b.waiters)
	}
	return b.waiters[0].isAheadOf(a.waiters[0])
}

// victim returns the waiter to evict from the person with the most waiters.
func (v *evictable) victim() *Entry { return v.largest[0].victim() }

func (v *evictable) add(e *Entry) {
	p := v.persons[e.Person]
	if p == nil {
		p = &personBacklog{sources: make(map[sourceKey]*source)}
		v.persons[e.Person] = p
	} else {
		v.largest.remove(p)
	}
	p.add(e)
	v.largest.push(p)
}

func (v *evictable) remove(e *Entry) {
	p := v.persons[e.Person]
	p.remove(e)
	if p.waiting > 0 {
		v.largest.fix(p)
		return
	}
	v.largest.remove(p)
	delete(v.persons, e.Person)
}

// victim returns the last waiter of the largest source.
func (p *personBacklog) victim() *Entry { return p.largest[0].waiters[0] }

func (p *personBacklog) add(e *Entry) {
	key := sourceKey{e.User, e.Model}
	s := p.sources[key]
	if s == nil {
		s = new(source)
		p.sources[key] = s
	} else {
		p.largest.remove(s)
	}
	s.waiters.push(e)
	p.largest.push(s)
	p.waiting++
}

func (p *personBacklog) remove(e *Entry) {
	key := sourceKey{e.User, e.Model}
	s := p.sources[key]
	s.waiters.remove(e)
	p.waiting--
	if len(s.waiters) > 0 {
		p.largest.fix(s)
		return
	}
	p.largest.remove(s)
	delete(p.sources, key)
}

// worstFirst orders by priority class, the lowest priority first, and then by the tenant's number of waiters.
type worstFirst struct{}

func (worstFirst) position(v *evictable) *int { return &v.index }

func (worstFirst) before(a, b *evictable) bool {
	if a.class != b.class {
		return a.class > b.class
	}
	if a.backlog.waiting != b.backlog.waiting {
		return a.backlog.waiting > b.backlog.waiting
	}
	return a.victim().seq > b.victim().seq
}

// victim returns the waiter to evict. It belongs to the lowest priority class, and there to the tenant with the most
// waiters.
func (all *backlogs) victim() *Entry { return all.victims[0].victim() }

func (all *backlogs) add(e *Entry) {
	b := all.tenants[e.Tenant]
	if b == nil {
		b = new(backlog)
		all.tenants[e.Tenant] = b
	}
	all.change(b, 1, func() {
		if e.Exempt {
			return
		}
		if b.class[e.Class] == nil {
			b.class[e.Class] = &evictable{backlog: b, class: e.Class, persons: make(map[uint64]*personBacklog)}
		}
		b.class[e.Class].add(e)
	})
}

func (all *backlogs) remove(e *Entry) {
	b := all.tenants[e.Tenant]
	all.change(b, -1, func() {
		if e.Exempt {
			return
		}
		b.class[e.Class].remove(e)
		if len(b.class[e.Class].persons) == 0 {
			b.class[e.Class] = nil
		}
	})
	if b.waiting == 0 {
		delete(all.tenants, e.Tenant)
	}
}

// change adds to a tenant's count of waiters, and calls the function change. The count affects the tenant's position in
// every class, so its evictables are taken out of the heap meanwhile.
func (all *backlogs) change(b *backlog, waiters int, change func()) {
	for _, v := range b.class {
		if v != nil {
			all.victims.remove(v)
		}
	}
	b.waiting += waiters
	change()
	for _, v := range b.class {
		if v != nil {
			all.victims.push(v)
		}
	}
}
