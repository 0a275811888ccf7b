package upstream

import (
	"sync/atomic"
	"time"
)

// maxCommandConns bounds the connections for commands, which Config.MaxConns does not count.
const maxCommandConns = 256

// Waiter is told for how long its request waits for one of Config.MaxConns connections.
type Waiter interface {
	BeginWait()
	EndWait()
}

// connectionWaits counts the requests beyond Config.MaxConns, until they have a connection. With HTTP/2 they have one at once.
type connectionWaits struct {
	requests atomic.Int64 // that the limit applies to, waiting or not
	waiting  atomic.Int64
	// lasted is for how long some request has waited at each tick of the stall watch, in nanoseconds.
	lasted atomic.Int64
}

// begin counts a request that is about to ask for a connection.
func (c *connectionWaits) begin(e *roundTrip, limit int) {
	e.limited.Store(true)
	if c.requests.Add(1) <= int64(limit) {
		return
	}
	c.waiting.Add(1)
	e.waitsForConnection.Store(true)
	if e.work.Waiter != nil {
		e.work.Waiter.BeginWait()
	}
}

// endWait notes that a request has its connection, or needs none any more. A second call does no harm.
func (c *connectionWaits) endWait(e *roundTrip) {
	if !e.waitsForConnection.CompareAndSwap(true, false) {
		return
	}
	c.waiting.Add(-1)
	if e.work.Waiter != nil {
		e.work.Waiter.EndWait()
	}
}

// end ends what begin has begun, if anything. A second call does no harm.
func (c *connectionWaits) end(e *roundTrip) {
	if e.limited.CompareAndSwap(true, false) {
		c.endWait(e)
		c.requests.Add(-1)
	}
}

func (c *connectionWaits) tick(step time.Duration) {
	if c.waiting.Load() == 0 {
		c.lasted.Store(0)
		return
	}
	c.lasted.Add(int64(step))
}

// ConnectionWaits returns how many requests wait for a connection, and for about how long some have without a break.
func (c *Client) ConnectionWaits() (requests int, lasted time.Duration) {
	waits := &c.stalls.connections
	return int(waits.waiting.Load()), time.Duration(waits.lasted.Load())
}

// AbortWaiting is Abort for the requests that wait for a connection.
func (c *Client) AbortWaiting(match func(*AbortTarget) bool) {
	if c.stalls.connections.waiting.Load() == 0 {
		return
	}
	c.stalls.eachRunning(match, func(e *roundTrip) {
		if e.waitsForConnection.Load() {
			e.cancel(ErrAborted)
		}
	})
}
