package sim

import (
	"cmp"
	"slices"
	"time"

	"kvca/proxy/tenant"
)

// queue holds the requests beyond Config.MaxActive, in the order that the product gives
// one tenant's. Unlike the product's it has no bound, and no request times out.
type queue struct {
	active  int
	waiters []waiter // the next one first
}

type waiter struct {
	job  *job
	rank time.Duration // its arrival less its head start
}

// enqueue routes a request as soon as the fleet has room for it.
func (s *simulation) enqueue(j *job) {
	q := &s.queue
	if s.cfg.MaxActive == 0 || q.active < s.cfg.MaxActive*s.cfg.Backends {
		q.active++
		s.route(j)
		return
	}
	n := s.gate.(*product).node
	rank := s.loop.now - tenant.HeadStart(n.router.CachedShare(n.routerRequest(j), n.present), s.cfg.QueueWait)
	q.waiters = insertWaiter(q.waiters, waiter{j, rank})
}

// insertWaiter puts w behind all waiters of its rank or an earlier one.
func insertWaiter(waiters []waiter, w waiter) []waiter {
	i, _ := slices.BinarySearchFunc(waiters, w.rank+1, func(w waiter, rank time.Duration) int { return cmp.Compare(w.rank, rank) })
	return slices.Insert(waiters, i, w)
}

// admitNext gives the place of a request that has ended to the next waiter.
func (s *simulation) admitNext() {
	q := &s.queue
	if len(q.waiters) == 0 {
		q.active--
		return
	}
	next := q.waiters[0].job
	q.waiters = q.waiters[1:]
	next.behind = len(q.waiters)
	s.route(next)
}
