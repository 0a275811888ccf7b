package listen

import "time"

// minIdleTime is how long a connection must be idle before it can be evicted, so that a request on
// its way has arrived. A connection that last got a 401 can be evicted at once.
const minIdleTime = time.Second

// connSlots counts a listener's connections and orders the idle ones for eviction. The caller locks it
// and supplies the time.
type connSlots struct {
	max  int // 0 for no bound
	open int
	// idle connections have no request in flight, nor one that has begun to arrive.
	// Those in unauthorized were answered 401 last.
	idle, unauthorized idleQueue
}

// acquire takes a slot, evicting an idle connection if needed, which the caller must close. If none
// can be evicted, ok is false and retry is the time until one can, or 0 if all are busy.
func (p *connSlots) acquire(now time.Time) (evicted *Conn, retry time.Duration, ok bool) {
	if p.max > 0 && p.open >= p.max {
		evicted, retry = p.evict(now)
		if evicted == nil {
			return nil, retry, false
		}
	}
	p.open++
	return evicted, 0, true
}

// evict frees the slot of the longest idle connection, unauthorized ones first. retry is as for
// acquire.
func (p *connSlots) evict(now time.Time) (c *Conn, retry time.Duration) {
	if c = p.firstUnauthorized(now); c == nil {
		if c, retry = p.longestIdle(now); c == nil {
			return nil, retry
		}
	}
	p.release(c)
	return c, 0
}

// firstUnauthorized returns an evictable connection that last got a 401. A recently active HTTP/2
// connection may be retrying with a key, so it moves to the ordinary queue.
func (p *connSlots) firstUnauthorized(now time.Time) *Conn {
	for c := p.unauthorized.first; c != nil; c = p.unauthorized.first {
		if now.Sub(c.lastRead) >= minIdleTime {
			return c
		}
		c.unauthorized.Store(false)
		p.setIdle(c, now)
	}
	return nil
}

// longestIdle returns an evictable ordinary connection. A recently active HTTP/2 connection may
// have begun a request, so it moves to the back.
func (p *connSlots) longestIdle(now time.Time) (c *Conn, retry time.Duration) {
	for c = p.idle.first; c != nil; c = p.idle.first {
		if retry = minIdleTime - now.Sub(c.idleSince); retry > 0 {
			return nil, retry
		}
		if now.Sub(c.lastRead) >= minIdleTime {
			return c, 0
		}
		p.setIdle(c, now)
	}
	return nil, 0
}

// release frees a connection's slot. It is idempotent.
func (p *connSlots) release(c *Conn) {
	if c.released {
		return
	}
	p.setBusy(c)
	c.released = true
	p.open--
}

// setIdle moves a connection to the back of its idle queue.
func (p *connSlots) setIdle(c *Conn, now time.Time) {
	if c.released {
		return
	}
	p.setBusy(c)
	c.idleSince, c.queue = now, &p.idle
	if c.unauthorized.Load() {
		c.queue = &p.unauthorized
	}
	c.queue.push(c)
}

// setBusy protects a connection from eviction.
func (p *connSlots) setBusy(c *Conn) {
	if c.queue != nil {
		c.queue.remove(c)
		c.queue = nil
	}
}

// idleQueue is an intrusive list, longest idle first.
type idleQueue struct {
	first, last *Conn
	length      int
}

func (q *idleQueue) push(c *Conn) {
	if c.previous, c.next = q.last, nil; q.last == nil {
		q.first = c
	} else {
		q.last.next = c
	}
	q.last = c
	q.length++
}

func (q *idleQueue) remove(c *Conn) {
	if c.previous == nil {
		q.first = c.next
	} else {
		c.previous.next = c.next
	}
	if c.next == nil {
		q.last = c.previous
	} else {
		c.next.previous = c.previous
	}
	c.previous, c.next = nil, nil
	q.length--
}
