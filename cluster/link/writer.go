package link

import (
	"fmt"
	"time"
)

// The goroutine that sets writing has the write role. It either finds the queue empty and clears
// the flag, or passes the role to writeLoop. So wake never holds more than one element.

// writeAndUnlock starts writing a non-empty queue. The caller holds mu and has set writing.
//
// With atOnce it tries one non-blocking write of one chunk, and leaves the rest to writeLoop.
func (p *Peer) writeAndUnlock(atOnce bool) {
	if !atOnce || p.out.raw == nil || p.queue.long > 0 {
		p.mu.Unlock()
		p.wake <- struct{}{}
		return
	}
	c := p.queue.pop()
	p.mu.Unlock()
	p.out.tryOnly.Store(true)
	err := p.writeChunk(c)
	p.out.tryOnly.Store(false)
	if err == nil && (p.out.pending() || !p.stopWritingIfIdle()) {
		p.wake <- struct{}{}
	}
}

// stopWritingIfIdle gives up the write role if the queue is empty, and reports whether it did.
func (p *Peer) stopWritingIfIdle() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.writing = !p.queue.empty()
	return !p.writing
}

// writeChunk writes a chunk and gives it back.
func (p *Peer) writeChunk(c *chunk) error {
	defer c.free()
	if _, err := p.stream.Write(c.buf); err != nil {
		p.end(endedf(byWrite, "write %d bytes: %w", len(c.buf), err))
		return err
	}
	p.lastSent.Store(p.elapsed())
	p.m.sentFrames[c.lane].Add(float64(c.frames))
	p.m.sentBytes[c.lane].Add(float64(len(c.buf)))
	return nil
}

// writeLoop is the writer's goroutine.
func (p *Peer) writeLoop() {
	for {
		select {
		case <-p.ended:
			return
		case <-p.wake:
		}
		if err := p.drain(); err != nil {
			p.end(ended(byWrite, err))
			return
		}
	}
}

// drain writes the whole queue, each chunk within writeTimeout. It then clears the deadline, which
// would otherwise fail a sender's own write.
func (p *Peer) drain() error {
	if err := p.setDeadline(writeTimeout); err != nil {
		return err
	}
	if err := p.out.flush(); err != nil {
		return fmt.Errorf("finish a partial write: %w", err)
	}
	for {
		p.mu.Lock()
		c := p.queue.pop()
		p.mu.Unlock()
		if c == nil {
			if err := p.setDeadline(0); err != nil || p.stopWritingIfIdle() {
				return err
			}
			continue
		}
		if err := p.setDeadline(writeTimeout); err != nil {
			return err
		}
		if err := p.writeChunk(c); err != nil {
			return err
		}
	}
}

// setDeadline is for writes; 0: none.
func (p *Peer) setDeadline(d time.Duration) error {
	var t time.Time
	if d > 0 {
		t = time.Now().Add(d)
	}
	if err := p.conn.SetWriteDeadline(t); err != nil {
		return fmt.Errorf("set write deadline: %w", err)
	}
	return nil
}

// byeTimeout is short, because closing the connection tells the other side anyway.
const byeTimeout = 100 * time.Millisecond

// hangUp closes the connection. It sends the reason first, unless a write is in progress.
func (p *Peer) hangUp(e *closeError) {
	defer p.conn.Close()
	p.mu.Lock()
	busy := p.writing
	p.writing = true
	p.mu.Unlock()
	if busy || !e.reason.isSent() || p.out.pending() || p.setDeadline(byeTimeout) != nil {
		return
	}
	text := e.Error()
	text = text[:min(len(text), maxReason)]
	p.stream.Write(appendFrame(nil, kindBye, len(text), []byte(text))) //nolint:errcheck // it ends either way
}
