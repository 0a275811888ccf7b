// Package tap keeps a node's latest requests for `kvca record`, while a reader polls for them.
// Requests never wait for a reader: one that falls behind loses the oldest, and is told how many.
// The JSON forms are between versions of kvca only.
package tap

import (
	"crypto/rand"
	"net/http"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	"kvca/proxy/status/observe"
)

const (
	// lease is how long after a poll requests are kept.
	lease = 30 * time.Second
	// maxKeptBytes bounds the kept requests, and maxBatchBytes one response, as JSON. A batch fits
	// a peer's frame.
	maxKeptBytes  = 32 << 20
	maxBatchBytes = 900 << 10
	// maxBlocks bounds one prompt's chain. What follows counts as new.
	maxBlocks = 32 << 10
)

// Why a request got no complete response.
const (
	Refused   = "refused"   // the fleet had no capacity for it
	Abandoned = "abandoned" // its client left
	Failed    = "failed"    // a backend failed, or there was none
)

// Request is one request that asked the fleet for work.
type Request struct {
	observe.Prompt
	Unanswered    string // Refused, Abandoned or Failed; "" after a complete response
	Model, Policy string
	Backend       string        // of the last attempt; "" without one
	KVEvents      bool          // the KV index had a result
	Began         time.Duration // on the clock of Batch.Now
	TTFT          time.Duration // 0 unless it was streamed
	Duration      time.Duration
	// Token counts are the engine's, -1 if not reported. Chunks is the best count of the output:
	// the engine's, else the gateway's estimate, else the pieces of the stream. MatchedShare is the
	// gateway's estimate of the cached share.
	PromptTokens, CachedTokens, OutputTokens int64
	Chunks                                   int64
	MatchedShare                             float64

	number uint64
}

// Size is an upper bound of the request's bytes, as JSON and in memory.
func (r *Request) Size() int { return 1024 + 21*len(r.Chain) + 6*(len(r.Model)+len(r.Backend)) }

// Cursor is how far a reader has read at one node. Boot is a random id of the node's process, which
// shows a restart. Next is the number of the first request that the reader lacks. With the zero
// value, a reader begins at the present.
type Cursor struct {
	Boot string
	Next uint64
}

// Batch is a node's response to a poll.
type Batch struct {
	Cursor Cursor        // for the next poll
	Now    time.Duration // since the node's start
	// Requests got a complete response. The others have a list of their own.
	Requests, Unanswered []*Request
	Lost                 int
	More                 bool
	// MaxActive and SessionWait are the node's settings. Poll leaves them to its caller.
	MaxActive   int
	SessionWait time.Duration
}

// Tap is an observe.Observer. It is safe for concurrent use.
type Tap struct {
	boot    string
	started time.Time
	on      atomic.Bool
	next    atomic.Uint64 // numbers requests, also while none are kept

	mu     sync.Mutex
	kept   []*Request
	bytes  int
	expiry *time.Timer
}

// New returns a tap that is off.
func New() *Tap { return &Tap{boot: rand.Text(), started: time.Now()} }

// On reports whether records should have their prompts.
func (t *Tap) On() bool { return t.on.Load() }

// Ended keeps a request that has its prompt, if it was served, or if a fleet with enough capacity
// would have served it.
func (t *Tap) Ended(r *observe.Record) {
	switch answered := r.Status == http.StatusOK && r.Decision != nil; {
	case !answered && WhyUnanswered(r) == "":
	case !t.On():
		// A reader that comes back after the lease finds this request among the lost ones.
		t.next.Add(1)
	case r.Prompt != nil:
		t.keep(t.describe(r))
	}
}

// WhyUnanswered is "" for a complete response, and for a rejection that more engines would not
// prevent: the rejection of an invalid request, or of a tenant over its limit.
func WhyUnanswered(r *observe.Record) string {
	switch {
	case r.Code == "rate_limit_exceeded":
		return ""
	case r.Abandoned, r.Status == observe.StatusClientGone:
		return Abandoned
	case r.Status == http.StatusTooManyRequests, r.Code == "queue_full", r.Code == "queue_timeout",
		r.Status == http.StatusServiceUnavailable && r.Code == "": // an engine's own full queue
		return Refused
	case r.Broken, r.Status >= http.StatusInternalServerError, r.Status == http.StatusOK && r.Code != "":
		return Failed
	}
	return ""
}

func (t *Tap) describe(r *observe.Record) *Request {
	q := &Request{
		Prompt: *r.Prompt, Unanswered: WhyUnanswered(r), Model: r.Model, Began: r.Began.Sub(t.started), Duration: r.Duration,
		CachedTokens: r.CachedTokens, Chunks: r.Chunks,
	}
	q.PromptTokens, q.OutputTokens = r.ReportedTokens()
	if r.OutputTokens > 0 {
		q.Chunks = r.OutputTokens
	}
	if d := r.Decision; d != nil {
		q.Policy = d.Policy
		q.Backend = d.Backend
		q.KVEvents = d.BlockUnit == "tokens"
		q.MatchedShare = float64(d.MatchedBlocks) / float64(max(d.ChainBlocks, 1))
	}
	q.Chain = q.Chain[:min(len(q.Chain), maxBlocks)]
	if r.Streamed {
		q.TTFT = r.FirstByte
	}
	return q
}

func (t *Tap) keep(r *Request) {
	t.mu.Lock()
	defer t.mu.Unlock()
	r.number = t.next.Add(1) - 1
	t.kept, t.bytes = append(t.kept, r), t.bytes+r.Size()
	for t.bytes > maxKeptBytes {
		t.bytes -= t.kept[0].Size()
		t.kept[0], t.kept = nil, t.kept[1:]
	}
}

// Poll returns the requests after a cursor, and keeps the tap on for 30 s. A poll can be repeated.
func (t *Tap) Poll(from Cursor) *Batch {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.on.Store(true)
	if t.expiry == nil {
		t.expiry = time.AfterFunc(lease, t.switchOff)
	}
	t.expiry.Reset(lease)
	b := &Batch{Cursor: Cursor{t.boot, t.next.Load()}, Now: time.Since(t.started), Unanswered: []*Request{}}
	switch {
	case from.Boot == "":
		return b
	case from.Boot != t.boot: // the node has restarted
		from.Next = 0
	}
	bytes := 0
	for _, r := range t.kept[sort.Search(len(t.kept), func(i int) bool { return t.kept[i].number >= from.Next }):] {
		if bytes += r.Size(); bytes > maxBatchBytes {
			b.Cursor.Next, b.More = r.number, true
			break
		}
		if r.Unanswered == "" {
			b.Requests = append(b.Requests, r)
		} else {
			b.Unanswered = append(b.Unanswered, r)
		}
	}
	b.Lost = max(int(b.Cursor.Next-from.Next)-len(b.Requests)-len(b.Unanswered), 0)
	return b
}

func (t *Tap) switchOff() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.on.Store(false)
	t.kept, t.bytes = nil, 0
}
