package listen

import "time"

// settleTime is how long a connection has to be idle before it may be closed to make
// room: by then a request that was on its way has been read. A connection whose last
// request was answered 401 may be closed at once.
const settleTime = time.Second

// places counts the open connections of a listener, and orders the idle ones by how
// long they have been so. Its caller locks it and tells it the time.
type places struct {
	max  int // 0 for no bound
	open int
	// idle connections have no request in flight, nor one that has begun to arrive.
	// Those in unauthorized were answered 401 last.
	idle, unauthorized idleQueue
}

// take takes a place for a new connection. Where all are taken, the connection that it
// returns has lost its place for it, and is the caller's to close. Where none can lose
// it, ok is false, and retry is how long it takes until one can, or 0 if that depends on
// requests that have to end first.
func (p *places) take(now time.Time) (evicted *Conn, retry time.Duration, ok bool) {
	if p.max > 0 && p.open >= p.max {
		evicted, retry = p.evict(now)
		if evicted == nil {
			return nil, retry, false
		}
	}
	p.open++
	return evicted, 0, true
}

// evict takes the place of the longest idle connection, of unauthorized ones first. If it
// returns none, retry is as for take.
func (p *places) evict(now time.Time) (c *Conn, retry time.Duration) {
	if c = p.firstUnauthorized(now); c == nil {
		if c, retry = p.longestIdle(now); c == nil {
			return nil, retry
		}
	}
	p.release(c)
	return c, 0
}

// firstUnauthorized looks among those that were answered 401. HTTP/2 that has sent
// something lately may have begun a request, with a key this time: it goes among the
// other idle ones.
func (p *places) firstUnauthorized(now time.Time) *Conn {
	for c := p.unauthorized.first; c != nil; c = p.unauthorized.first {
		if now.Sub(c.lastRead) >= settleTime {
			return c
		}
		c.unauthorized.Store(false)
		p.setIdle(c, now)
	}
	return nil
}

// longestIdle looks among those that were not answered 401. HTTP/2 that has sent
// something lately may have begun a request: it goes behind the others.
func (p *places) longestIdle(now time.Time) (c *Conn, retry time.Duration) {
	for c = p.idle.first; c != nil; c = p.idle.first {
		if retry = settleTime - now.Sub(c.idleSince); retry > 0 {
			return nil, retry
		}
		if now.Sub(c.lastRead) >= settleTime {
			return c, 0
		}
		p.setIdle(c, now)
	}
	return nil, 0
}

// release gives a connection's place back, once.
func (p *places) release(c *Conn) {
	if c.released {
		return
	}
	p.setBusy(c)
	c.released = true
	p.open--
}

// setIdle puts a connection behind those that are idle already.
func (p *places) setIdle(c *Conn, now time.Time) {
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

// setBusy protects a connection from being closed for another.
func (p *places) setBusy(c *Conn) {
	if c.queue != nil {
		c.queue.remove(c)
		c.queue = nil
	}
}

// idleQueue is a list through the connections themselves, the longest idle first.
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
