package link

import (
	"encoding/binary"
	"errors"
	"fmt"
	"time"
)

const (
	// smallFrame is the size up to which a frame is handled fast enough to batch the replies.
	smallFrame = 1 << 10
	// corkedFrames bounds how many small frames replies wait for.
	corkedFrames = 64
	// burstFrames is the number of buffered frames that counts as a burst.
	burstFrames = 2
)

// readLoop dispatches frames until the link ends, and returns the reason.
//
// While more small frames are buffered it holds writes, so the replies to a burst share one write.
func (p *Peer) readLoop() *closeError {
	run := 0
	for {
		kind, body, err := p.in.next()
		if err != nil {
			return readError(err)
		}
		more := len(body) <= smallFrame && run < corkedFrames && p.smallNext()
		if more && run == 0 {
			p.Hold()
		}
		e := p.dispatch(kind, body)
		p.m.received(len(body) + frameHead)
		if more {
			run++
		} else {
			p.noteBurst(run)
			if run > 0 {
				p.Flush()
				run = 0
			}
		}
		if e != nil {
			return e
		}
	}
}

func readError(err error) *closeError {
	if errors.Is(err, errGarbage) {
		return ended(byGarbage, err)
	}
	return ended(byRead, fmt.Errorf("read: %w", err))
}

// smallNext reports whether a small frame is in the buffer.
func (p *Peer) smallNext() bool {
	size, whole, err := p.in.peek()
	return err == nil && whole && size <= smallFrame
}

// noteBurst records whether frames arrive in bursts. Senders then leave writing to the writer,
// which batches.
func (p *Peer) noteBurst(run int) {
	if burst := run >= burstFrames; burst != p.bursts.Load() {
		p.bursts.Store(burst)
	}
}

func (p *Peer) dispatch(kind byte, body []byte) *closeError {
	if kind < kindLink {
		p.receiver.Frame(p, kind, body)
		return nil
	}
	switch kind {
	case kindPing:
		p.send(Urgent, kindPong, [][]byte{body[:min(len(body), pingSize)]})
	case kindPong:
		p.pong(body)
	case kindBye:
		return endedf(byPeer, "closed by the other side: %s", body[:min(len(body), maxReason)])
	case kindHello, kindAccept, kindRefuse, kindProof:
		return endedf(byGarbage, "%w: kind %#x after the handshake", errGarbage, kind)
	}
	return nil // a later version's
}

// A ping carries the sender's own clock, which its pong brings back.
const pingSize = 8

func (p *Peer) ping() {
	var b [pingSize]byte
	binary.LittleEndian.PutUint64(b[:], uint64(p.elapsed()))
	p.send(Urgent, kindPing, [][]byte{b[:]})
}

func (p *Peer) pong(body []byte) {
	if len(body) != pingSize {
		return
	}
	rtt := p.elapsed() - int64(binary.LittleEndian.Uint64(body))
	if rtt < 0 || rtt > int64(2*Lease) {
		return
	}
	p.rtt.Store(max(rtt, 1))
	p.m.rtt.Observe(time.Duration(rtt).Seconds())
}
