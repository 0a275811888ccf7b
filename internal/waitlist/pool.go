package waitlist

// pool holds the waiters of one pool. It ends with its last waiter.
type pool struct {
	name    string
	group   *group
	index   int // in group.pools
	class   [Classes]line
	waiting int
	// reserves are those by which its flows are filed.
	reserves []Reserves
	bar      reserveBar // of the last Walk
}

// flows yields the pool's flows, in no particular order.
func (p *pool) flows(yield func(*flow) bool) {
	for c := range p.class {
		for _, flows := range p.class[c].byKind {
			for _, f := range flows {
				if !yield(f) {
					return
				}
			}
		}
	}
}

// entries yields the pool's waiters, in no particular order.
func (p *pool) entries(yield func(*Entry) bool) {
	for f := range p.flows {
		for _, l := range f.lanes {
			for _, e := range l.waiters {
				if !yield(e) {
					return
				}
			}
		}
	}
}

func (p *pool) insert(e *Entry, at moment) {
	a := p.group.class[e.Class].open(e, p.group.holdings[e.Tenant], at)
	f := a.flows[p]
	if f == nil {
		f = &flow{account: a, pool: p, line: &p.class[e.Class]}
		a.flows[p] = f
		f.line.byKind[f.kind].push(f)
		f.line.flows++
	}
	f.add(e)
	f.refile()
	p.waiting++
}

func (p *pool) remove(e *Entry) {
	f := e.flow
	f.remove(e)
	p.waiting--
	if f.waiting > 0 {
		f.refile()
		return
	}
	f.line.byKind[f.kind].remove(f)
	f.line.flows--
	delete(f.account.flows, p)
	if len(f.account.flows) == 0 {
		f.account.class.close(f.account, p.group.seen)
	}
}

// next returns the pool's next waiter by class and share, whatever the reserves.
func (p *pool) next(at moment) *Entry {
	for c := range p.class {
		if e := p.class[c].next(0, 0, reserveBar{}, at); e != nil {
			return e
		}
	}
	return nil
}
