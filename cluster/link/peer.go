package link

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// Peer is one link to a peer, from Up to Down. Its methods may be called by any
// goroutine, and after Down too.
type Peer struct {
	l        *Links
	receiver Receiver
	hello    Hello
	protocol uint8
	dialled  bool // by us

	conn   net.Conn // to be closed
	out    *nonblockingConn
	stream net.Conn
	in     frameReader

	// created is when the link was made; the times below are nanoseconds since.
	created   time.Time
	lastFrame atomic.Int64
	lastSent  atomic.Int64
	rtt       atomic.Int64
	answered  atomic.Int64 // when the latest ping with a pong was sent
	bursts    atomic.Bool  // see noteBurst
	// confirmed: membership knows this process.
	confirmed atomic.Bool

	mu       sync.Mutex
	queue    queue
	writing  bool // a goroutine is writing, and checks the queue afterwards
	corked   int  // the number of open Holds; the last Flush writes
	closeErr *closeError

	wake  chan struct{} // hands the write role to writeLoop
	ended chan struct{} // closed when closeErr is set
	down  chan struct{} // closed after Down

	m *peerMetrics
}

func newPeer(h *handshake, hello *Hello, version uint8) *Peer {
	return &Peer{
		l: h.l, receiver: h.l.c.Handler, hello: *hello, protocol: version, dialled: h.dialled,
		conn: h.conn, out: h.out, stream: h.stream,
		created: time.Now(),
		wake:    make(chan struct{}, 1), ended: make(chan struct{}), down: make(chan struct{}),
	}
}

// Name returns the node's name.
func (p *Peer) Name() string { return p.hello.Node }

// Boot identifies the node's process.
func (p *Peer) Boot() uint64 { return p.hello.Boot }

// Hello returns the node's hello.
func (p *Peer) Hello() Hello { return p.hello }

// RTT returns the last measured time of a ping and its pong, 0 before the first.
func (p *Peer) RTT() time.Duration { return time.Duration(p.rtt.Load()) }

// Silence returns the time since the last read from the peer.
func (p *Peer) Silence() time.Duration { return time.Duration(p.elapsed() - p.lastFrame.Load()) }

// Queued returns how many bytes wait in a lane.
func (p *Peer) Queued(lane Lane) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.queue.lanes[lane].bytes
}

// Close ends the link; the reason goes to the other side. It does not wait: Down reports when the
// link has ended.
func (p *Peer) Close(reason error) {
	p.end(ended(byCaller, cmp.Or(reason, errors.New("closed"))))
}

// end ends the link. Only the first reason is kept.
func (p *Peer) end(e *closeError) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closeErr != nil {
		return
	}
	p.closeErr = e
	p.queue.drop()
	close(p.ended)
}

// elapsed returns the link's clock.
func (p *Peer) elapsed() int64 { return int64(time.Since(p.created)) }

// Send copies and queues a frame without blocking. It returns false, and drops the frame, if the
// link is down, the lane is full, the frame exceeds MaxFrame or its kind is reserved. A queued
// frame is still lost if the link ends.
//
// If no write is in progress, the caller writes what the socket accepts at once, which saves waking
// the writer.
func (p *Peer) Send(lane Lane, kind byte, parts ...[]byte) bool {
	return kind < kindLink && p.send(lane, kind, parts)
}

func (p *Peer) send(lane Lane, kind byte, parts [][]byte) bool {
	size := 0
	for _, b := range parts {
		size += len(b)
	}
	p.mu.Lock()
	waiting := p.queue.lanes[lane].bytes
	full := waiting > 0 && waiting+frameHead+size > p.l.c.Bounds[lane]
	if p.closeErr != nil || full || size >= MaxFrame {
		p.mu.Unlock()
		p.m.dropped[lane].Inc()
		return false
	}
	p.queue.push(lane, kind, size, parts)
	if p.writing || p.corked > 0 {
		p.mu.Unlock()
		return true
	}
	p.writing = true
	p.writeAndUnlock(!p.bursts.Load())
	return true
}

// Hold delays writes until Flush, so that the frames of one lane share a write. It delays other
// senders too, so Flush must follow soon.
func (p *Peer) Hold() {
	p.mu.Lock()
	p.corked++
	p.mu.Unlock()
}

// Flush ends a Hold and writes what is queued.
func (p *Peer) Flush() {
	p.mu.Lock()
	p.corked--
	if p.corked > 0 || p.writing || p.closeErr != nil || p.queue.empty() {
		p.mu.Unlock()
		return
	}
	p.writing = true
	p.writeAndUnlock(true)
}

const (
	// probeEvery is how often the round trip is measured on a busy link, where
	// heartbeats are not needed.
	probeEvery = 5 * time.Second
	// If the timer fires this late, the process was stalled. The reader then gets graceTime to
	// catch up before the lease is checked.
	stallThreshold = 200 * time.Millisecond
	graceTime      = 100 * time.Millisecond
)

// heartbeatLoop sends pings, enforces the lease, and closes the connection when the link ends.
func (p *Peer) heartbeatLoop() {
	p.Ping()
	probed := p.elapsed()
	wait := heartbeatEvery
	timer := time.NewTimer(wait)
	defer timer.Stop()
	for {
		due := p.elapsed() + int64(wait)
		select {
		case <-p.ended:
			p.hangUp(p.closeErr)
			return
		case <-timer.C:
		}
		now := p.elapsed()
		if now-due > int64(stallThreshold) {
			wait = graceTime
		} else {
			wait = p.tick(now, &probed)
		}
		timer.Reset(wait)
	}
}

// tick does what is due and returns in how long it is to be called again.
func (p *Peer) tick(now int64, probed *int64) time.Duration {
	silent := time.Duration(now - p.lastFrame.Load())
	if silent >= Lease {
		p.end(endedf(byLease, "nothing received for %v", silent.Round(time.Millisecond)))
		return Lease
	}
	if !p.confirmed.Load() && time.Duration(now) >= memberGrace {
		p.end(endedf(byNotMember, "%q with boot %x is not a member here", p.Name(), p.Boot()))
		return Lease
	}
	p.observeQueue()
	quiet := time.Duration(now - p.lastSent.Load())
	if quiet >= heartbeatEvery || time.Duration(now-*probed) >= probeEvery {
		p.Ping()
		*probed, quiet = now, 0
	}
	return min(Lease-silent, heartbeatEvery-quiet)
}

func (p *Peer) observeQueue() {
	for l := range lanes {
		p.m.queue[l].Set(float64(p.Queued(Lane(l))))
	}
}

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

// Ping asks the peer for an answer, which renews RTT and Lag. It does not block.
func (p *Peer) Ping() {
	var b [pingSize]byte
	binary.LittleEndian.PutUint64(b[:], uint64(p.elapsed()))
	p.send(Urgent, kindPing, [][]byte{b[:]})
}

// Lag returns how long ago the latest answered ping was sent, or else the link was made. All urgent
// frames that the peer had sent by then have been handled.
func (p *Peer) Lag() time.Duration { return time.Duration(p.elapsed() - p.answered.Load()) }

func (p *Peer) pong(body []byte) {
	if len(body) != pingSize {
		return
	}
	sent := int64(binary.LittleEndian.Uint64(body))
	rtt := p.elapsed() - sent
	if rtt < 0 || rtt > int64(2*Lease) {
		return
	}
	p.answered.Store(sent)
	p.rtt.Store(max(rtt, 1))
	p.m.rtt.Observe(time.Duration(rtt).Seconds())
}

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

// byeTimeout is short, because closing the connection notifies the other side anyway.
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

// reason is why a link ended, as a label value.
type reason string

const (
	byLease     reason = "lease"      // the peer was silent for too long
	byRead      reason = "lost"       // the connection broke, or the other side closed it without a word
	byWrite     reason = "write"      // nothing could be written, or not in time
	byGarbage   reason = "garbage"    // what came was no frame
	byPeer      reason = "peer"       // the other side said that it closes
	byReplaced  reason = "replaced"   // a newer connection of the same node took its place
	byNotMember reason = "not_member" // membership does not know the node
	byCaller    reason = "caller"     // Peer.Close
	byShutdown  reason = "shutdown"   // Run's context ended
)

// closeError is why a link ended, as a label and as an error.
type closeError struct {
	reason reason
	err    error
}

func (e *closeError) Error() string { return e.err.Error() }
func (e *closeError) Unwrap() error { return e.err }

func ended(r reason, err error) *closeError { return &closeError{r, err} }

func endedf(r reason, format string, args ...any) *closeError {
	return &closeError{r, fmt.Errorf(format, args...)}
}

// isSent reports whether the reason is sent to the other side before closing.
func (r reason) isSent() bool {
	return r == byReplaced || r == byNotMember || r == byCaller || r == byShutdown || r == byGarbage
}
