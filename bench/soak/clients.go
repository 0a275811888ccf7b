package soak

import (
	"context"
	"math/rand/v2"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

// Kind is what a client does.
type Kind int

// The kinds of requests.
const (
	Chat Kind = iota
	Stream
	FollowUp
	Embedding
	Large
	SlowUpload
	Leaver
	Garbage
	OtherModel
	kinds
)

// String is the kind's name in tables.
func (k Kind) String() string {
	return [...]string{"chat", "stream", "follow-up", "embedding", "400 kB", "slow upload", "leaver", "garbage", "other model"}[k]
}

// shares are how often each kind comes, in hundredths.
var shares = [kinds]int{Chat: 19, Stream: 19, FollowUp: 16, Embedding: 8, Large: 4, SlowUpload: 3, Leaver: 9, Garbage: 4, OtherModel: 18}

func (c *Clients) draw(r *rand.Rand) Kind {
	if c.Only != nil {
		return c.Only[r.IntN(len(c.Only))]
	}
	n := r.IntN(100)
	for k, share := range shares {
		if n -= share; n < 0 {
			return Kind(k)
		}
	}
	return Chat
}

// requestTime bounds one request; a fault that stops something lasts much shorter.
const requestTime = 40 * time.Second

// Clients are the traffic. Their requests go to nodes that are ready.
type Clients struct {
	Model string
	// OtherModels are the names for requests of the kind OtherModel. Each has Model as its fallback.
	OtherModels []string
	// Ready returns the addresses of the ready nodes, and Why the errors of the others. Names maps
	// an address to its node's name.
	Ready func() []string
	Why   func() error
	Names map[string]string
	// Rate is requests a second of all Workers together.
	Rate    float64
	Workers int
	Seed    uint64
	History *History
	// Only lists the kinds to send, in equal shares; nil for the whole mix.
	Only []Kind

	transport *http.Transport
	// sent and failed count by kind; again counts those that were sent again since
	// their connection had been closed while it was idle.
	sent, failed [kinds]atomic.Int64
	again        atomic.Int64
	// fallbacks counts the answers of a fallback model.
	fallbacks atomic.Int64
	// asked are the last chats that were answered.
	mu     sync.Mutex
	asked  []question
	serial atomic.Int64
}

// question is a chat that was answered.
type question struct {
	at   time.Time
	body []byte
}

// maxAsked bounds those that are remembered: two minutes of chats at a usual rate.
const maxAsked = 4096

func (c *Clients) answered(body []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.asked) == maxAsked {
		c.asked = append(c.asked[:0], c.asked[maxAsked/2:]...)
	}
	c.asked = append(c.asked, question{time.Now(), body})
}

// Asked returns an even sample of n of the chats answered within the given time.
func (c *Clients) Asked(within time.Duration, n int) (bodies [][]byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	late := c.asked
	for len(late) > 0 && time.Since(late[0].at) > within {
		late = late[1:]
	}
	for i := range min(n, len(late)) {
		bodies = append(bodies, late[i*len(late)/min(n, len(late))].body)
	}
	return bodies
}

// Run sends requests until ctx ends, and lets what is under way end.
func (c *Clients) Run(ctx context.Context) {
	c.transport = &http.Transport{MaxIdleConnsPerHost: c.Workers, DisableCompression: true}
	defer c.transport.CloseIdleConnections()
	began := time.Now()
	var running sync.WaitGroup
	for i := range c.Workers {
		running.Go(func() { c.worker(ctx, began, i) })
	}
	running.Wait()
}

// worker sends one request after the other, at its share of the rate as far as
// their answers come in time.
func (c *Clients) worker(ctx context.Context, began time.Time, number int) {
	w := &worker{Clients: c, rand: rand.New(rand.NewPCG(c.Seed, uint64(number)))}
	every := time.Duration(float64(c.Workers) / c.Rate * float64(time.Second))
	due := began.Add(time.Duration(number) * every / time.Duration(c.Workers))
	for {
		if now := time.Now(); due.Before(now) {
			due = now // what was missed is not made up for
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(time.Until(due)):
		}
		due = due.Add(every)
		w.sendOne()
	}
}
