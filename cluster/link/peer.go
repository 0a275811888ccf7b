package link

import (
	"cmp"
	"errors"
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
	bursts    atomic.Bool // see noteBurst
	// confirmed: membership knows this process.
	confirmed atomic.Bool

	mu       sync.Mutex
	queue    queue
	writing  bool // a goroutine is writing, and checks the queue afterwards
	corked   int  // the number of open Holds; the last Flush writes
	closeErr *closeError

	wake  chan struct{} // hands the write role to writeLoop
	ended chan struct{} // closed with ending set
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

// Close ends the link; the reason goes to the other side. It does not wait: Down
// tells when the link has ended.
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
