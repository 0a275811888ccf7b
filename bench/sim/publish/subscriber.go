package publish

import (
	"bytes"
	"context"
	"encoding/binary"
	"net"
	"strings"
	"sync"
	"time"

	"kvca/proxy/kvindex/zmtp"
)

// subscriber is one connection of the PUB.
type subscriber struct {
	wake chan struct{} // has a token if the queue has grown

	mu     sync.Mutex
	topics map[string]int // the number of subscriptions per prefix
	queue  []batch
}

const maxTopics = 64 // prefixes of one subscriber; further ones are ignored

// serveSubscriber sends what is published, and reads subscriptions meanwhile, until
// the connection or life ends.
func (p *Publisher) serveSubscriber(life context.Context, conn *zmtp.Conn) {
	s := &subscriber{wake: make(chan struct{}, 1), topics: map[string]int{}}
	if !p.enlist(life, s) {
		return
	}
	ctx, cancel := context.WithCancel(life)
	var writer sync.WaitGroup
	writer.Go(func() {
		s.write(ctx, conn, p.c.Topic)
		conn.Close()
	})
	for {
		frames, err := conn.Receive()
		if err != nil {
			break
		}
		s.subscribe(frames)
	}
	p.mu.Lock()
	delete(p.subscribers, s)
	p.mu.Unlock()
	cancel()
	conn.Close()
	writer.Wait()
}

// enlist adds a subscriber, unless life has ended since it connected.
func (p *Publisher) enlist(life context.Context, s *subscriber) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if life.Err() != nil {
		return false
	}
	p.subscribers[s] = struct{}{}
	return true
}

// subscribe applies a subscribe or unsubscribe message, and ignores any other.
func (s *subscriber) subscribe(frames [][]byte) {
	if len(frames) != 1 || len(frames[0]) == 0 {
		return
	}
	topic := string(frames[0][1:])
	s.mu.Lock()
	defer s.mu.Unlock()
	switch n := s.topics[topic]; {
	case frames[0][0] == 1 && (n > 0 || len(s.topics) < maxTopics):
		s.topics[topic] = n + 1
	case frames[0][0] == 0 && n == 1:
		delete(s.topics, topic)
	case frames[0][0] == 0 && n > 1:
		s.topics[topic] = n - 1
	}
}

func (s *subscriber) wants(topic string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.matches(topic)
}

// matches says whether a prefix of topic was subscribed to. mu is held.
func (s *subscriber) matches(topic string) bool {
	for prefix := range s.topics {
		if strings.HasPrefix(topic, prefix) {
			return true
		}
	}
	return false
}

// offer queues a batch if its topic matches. It returns false if the queue is full.
func (s *subscriber) offer(b batch, topic string, bound int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.matches(topic) {
		return true
	}
	if len(s.queue) >= bound {
		return false
	}
	s.queue = append(s.queue, b)
	select {
	case s.wake <- struct{}{}:
	default:
	}
	return true
}

// write sends the queue until ctx ends or a send fails.
func (s *subscriber) write(ctx context.Context, conn *zmtp.Conn, topic string) {
	for {
		b, ok := s.pop()
		if !ok {
			select {
			case <-s.wake:
				continue
			case <-ctx.Done():
				return
			}
		}
		if conn.Send([]byte(topic), binary.BigEndian.AppendUint64(nil, b.seq), b.payload) != nil {
			return
		}
	}
}

func (s *subscriber) pop() (batch, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.queue) == 0 {
		s.queue = nil
		return batch{}, false
	}
	b := s.queue[0]
	s.queue[0] = batch{}
	s.queue = s.queue[1:]
	return b, true
}

const (
	maxConns = 64
	// reconnectPause is libzmq's default reconnect interval.
	reconnectPause = 100 * time.Millisecond
	// A subscriber that doesn't read loses batches long before it loses the connection, as with
	// libzmq; replay clients get zmtp's default.
	subscriberTimeout = time.Minute
)

func (p *Publisher) listen(ctx context.Context, endpoint string) (net.Listener, error) {
	network, address, err := zmtp.Address(endpoint, true)
	if err != nil {
		return nil, err
	}
	return p.c.Listen(ctx, network, address)
}

// accept serves one socket's connections until ctx ends.
func (p *Publisher) accept(ctx context.Context, l net.Listener, socketType string, serve func(context.Context, *zmtp.Conn)) {
	room := make(chan struct{}, maxConns)
	for {
		nc, err := l.Accept()
		if err != nil {
			if ctx.Err() != nil {
				return
			}
			sleep(ctx, reconnectPause)
			continue
		}
		select {
		case room <- struct{}{}:
			p.running.Go(func() {
				defer func() { <-room }()
				p.admit(nc, socketType, serve)
			})
		default:
			nc.Close()
		}
	}
}

func (p *Publisher) admit(nc net.Conn, socketType string, serve func(context.Context, *zmtp.Conn)) {
	c := p.c.wire()
	if socketType == "PUB" {
		c.WriteTimeout = subscriberTimeout
	}
	life := p.currentLife()
	conn, err := zmtp.Accept(life, nc, c, socketType)
	if err != nil {
		return
	}
	defer conn.Close()
	serve(life, conn)
}

// connect keeps the PUB connected to its one subscriber until ctx ends.
func (p *Publisher) connect(ctx context.Context) {
	c := p.c.wire()
	c.WriteTimeout = subscriberTimeout
	for ctx.Err() == nil {
		life := p.currentLife()
		if conn, err := zmtp.Dial(life, c, "PUB"); err == nil {
			p.serveSubscriber(life, conn)
			conn.Close()
		}
		sleep(ctx, reconnectPause)
	}
}

func (p *Publisher) currentLife() context.Context {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.life
}

func sleep(ctx context.Context, d time.Duration) {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
	case <-ctx.Done():
	}
}

// endOfReplay replaces the sequence number in the message that ends a replay.
var endOfReplay = bytes.Repeat([]byte{0xff}, 8)

// serveReplays serves one client's requests until the connection or life ends.
func (p *Publisher) serveReplays(life context.Context, conn *zmtp.Conn) {
	for {
		request, err := conn.Receive()
		if err != nil {
			return
		}
		// In vLLM, the ROUTER socket delivers the client's identity followed by these two frames.
		if len(request) != 2 || len(request[0]) != 0 || len(request[1]) != 8 {
			continue
		}
		start := binary.BigEndian.Uint64(request[1])
		select {
		case p.replaying <- struct{}{}:
		case <-life.Done():
			return
		}
		err = p.replay(life, conn, start)
		<-p.replaying
		if err != nil {
			return
		}
	}
}

// replay sends the retained batches from start on.
func (p *Publisher) replay(life context.Context, conn *zmtp.Conn, start uint64) error {
	p.mu.Lock()
	if life.Err() != nil { // after a restart, the ring has the new engine's batches
		p.mu.Unlock()
		return life.Err()
	}
	batches := p.ring.from(start)
	short := p.faults.take(ShortReplay) != ""
	p.mu.Unlock()
	if short {
		batches = batches[:len(batches)/2]
	}
	for _, b := range batches {
		if err := p.reply(conn, []byte(p.c.Topic), binary.BigEndian.AppendUint64(nil, b.seq), b.payload); err != nil {
			return err
		}
	}
	if short {
		return nil
	}
	return p.reply(conn, nil, endOfReplay, nil)
}

func (p *Publisher) reply(conn *zmtp.Conn, topic, number, payload []byte) error {
	if p.c.OldReplay {
		return conn.Send(nil, number, payload)
	}
	return conn.Send(nil, topic, number, payload)
}

// ring keeps the last batches, oldest first.
type ring struct {
	bound   int
	batches []batch
	oldest  int // the index of the oldest batch, once the ring is full
}

func (r *ring) push(b batch) {
	if len(r.batches) < r.bound {
		r.batches = append(r.batches, b)
		return
	}
	r.batches[r.oldest] = b
	r.oldest = (r.oldest + 1) % r.bound
}

// from copies out the batches numbered start and above.
func (r *ring) from(start uint64) []batch {
	var out []batch
	for i := range r.batches {
		if b := r.batches[(r.oldest+i)%len(r.batches)]; b.seq >= start {
			out = append(out, b)
		}
	}
	return out
}
