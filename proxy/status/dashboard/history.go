package dashboard

import (
	"context"
	"maps"
	"math"
	"math/bits"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"kvca/internal/timing"
	"kvca/proxy/status/accounting"
	"kvca/proxy/status/observe"
	"kvca/proxy/status/requestlog"
	"kvca/proxy/status/window"
	"kvca/router/plan"
)

// HistoryConfig supplies what request records lack.
type HistoryConfig struct {
	// InFlight and Queued return the current request counts; nil means 0.
	InFlight, Queued func() int64
	// Unfinished returns the requests that wait or run; nil means none.
	Unfinished func() []observe.Unfinished
	// Now is the clock; nil for the system's.
	Now func() time.Time
	// AskPeers returns each peer's History.Report by name, nil for a peer that did not reply. It is
	// nil for a node without peers.
	AskPeers func(ctx context.Context, seconds uint16) map[string][]byte
	// Node is this node's name in /requests.
	Node string
	// AskRequests returns each peer's History.RequestsReport for a query in the same way.
	AskRequests func(ctx context.Context, query []byte) map[string][]byte
	// LostNodes completes the lists of missing nodes.
	LostNodes window.LostNodes
}

// History keeps a node's last ten minutes of traffic and its last 200 decisions in under 6 MiB, and
// its recent requests in under 12 MiB. It is safe for concurrent use. Readers copy a little at a
// time, so they never hold up a request for long.
type History struct {
	cfg      HistoryConfig
	requests *requestlog.Log

	traffic struct {
		sync.Mutex
		recentTraffic
	}
	recent struct {
		sync.Mutex
		decisionRing
	}
	asked  atomic.Int64 // when /decisions was last asked for, in Unix seconds
	detail atomic.Int64 // how many more decisions may list candidates this second
}

// NewHistory returns an empty History.
func NewHistory(c HistoryConfig) *History {
	none := func() int64 { return 0 }
	if c.InFlight == nil {
		c.InFlight = none
	}
	if c.Queued == nil {
		c.Queued = none
	}
	if c.Now == nil {
		c.Now = time.Now
	}
	l := &History{cfg: c, requests: requestlog.New(c.Now(), c.Unfinished)}
	l.traffic.recentTraffic = newRecentTraffic()
	return l
}

var _ observe.Observer = (*History)(nil)

// Ended counts a request and keeps it with its decision. It copies what it keeps.
func (l *History) Ended(r *observe.Record) {
	l.requests.Add(r)
	at := l.cfg.Now().Unix()
	l.traffic.Lock()
	l.traffic.add(at, r)
	l.traffic.Unlock()
	if r.Decision == nil {
		return
	}
	l.recent.Lock()
	l.recent.add(r)
	l.recent.Unlock()
}

// Listing candidates costs time, so only detailsPerSecond decisions do, and only for detailWindow
// after a request to /decisions.
const (
	detailsPerSecond = 5
	detailWindow     = 10 // seconds
)

// WantsDetail reports whether the next decision should list its candidates.
func (l *History) WantsDetail() bool {
	return l.detail.Load() > 0 && l.detail.Add(-1) >= 0
}

// Run samples the requests in flight and queued every second until ctx ends.
func (l *History) Run(ctx context.Context) {
	for range timing.Ticks(ctx, time.Second) {
		l.tick()
	}
}

func (l *History) tick() {
	at := l.sample()
	var details int64
	if at-l.asked.Load() < detailWindow {
		details = detailsPerSecond
	}
	l.detail.Store(details)
}

// sample records the current request counts, forgets idle models, and returns the Unix second.
func (l *History) sample() int64 {
	at, inFlight, queued := l.cfg.Now().Unix(), l.cfg.InFlight(), l.cfg.Queued()
	l.traffic.Lock()
	defer l.traffic.Unlock()
	b := l.traffic.now(at)
	b.inFlight, b.queued = max(b.inFlight, inFlight), max(b.queued, queued)
	now := l.traffic.all.Newest()
	maps.DeleteFunc(l.traffic.models, func(_ string, m *window.Ring[bucket]) bool { return m.Newest() < now-minuteSeconds })
	return now
}

// second copies one second's bucket.
func (l *History) second(at int64, b *bucket) bool {
	l.traffic.Lock()
	defer l.traffic.Unlock()
	kept := l.traffic.all.Get(at)
	if kept != nil {
		*b = *kept
	}
	return kept != nil
}

// decision copies one decision.
func (l *History) decision(seq uint64, detail bool, k *Decision) bool {
	l.recent.Lock()
	defer l.recent.Unlock()
	return l.recent.get(seq, detail, k)
}

func (l *History) newestDecision() uint64 {
	l.recent.Lock()
	defer l.recent.Unlock()
	return l.recent.newest
}

// There are eight bins per doubling, from 128 us to 18 minutes, so a bin's middle is within 6.25 %
// of its values.
const (
	binBits    = 3
	lowestBits = 7 // of a microsecond count
	doublings  = 23
	binCount   = doublings << binBits
)

// histogram counts durations. Those out of range go into the first or last bin.
type histogram struct {
	count uint32
	bins  [binCount]uint32
}

func binOf(d time.Duration) int {
	us := uint64(max(d.Microseconds(), 1<<lowestBits))
	exp := bits.Len64(us) - 1
	return min((exp-lowestBits)<<binBits|int(us>>(exp-binBits))&(1<<binBits-1), binCount-1)
}

func middleOf(bin int) time.Duration {
	exp := bin>>binBits + lowestBits
	step := int64(1) << (exp - binBits)
	from := int64(1<<binBits|bin&(1<<binBits-1)) * step
	return time.Duration(from+step/2) * time.Microsecond
}

func (s *histogram) add(d time.Duration) {
	s.count++
	s.bins[binOf(d)]++
}

func (s *histogram) merge(o *histogram) {
	s.count += o.count
	for i, n := range o.bins {
		s.bins[i] += n
	}
}

// quantile returns the q-quantile, or 0 if the histogram is empty.
func (s *histogram) quantile(q float64) time.Duration {
	rank := max(uint32(math.Ceil(q*float64(s.count))), 1)
	for i, n := range s.bins {
		if n >= rank {
			return middleOf(i)
		}
		rank -= n
	}
	return 0
}

// keptSeconds is the length of the history.
const keptSeconds = 600

// reasons are those that a decision may have, in the order of bucket.reasons.
var reasons = [...]plan.Reason{
	plan.ReasonHit, plan.ReasonMiss, plan.ReasonLoadOverride, plan.ReasonNoChain,
	plan.ReasonPinned, plan.ReasonLastResort, plan.ReasonPolicy,
}

// bucket holds one second's finished requests and its peak concurrency.
type bucket struct {
	// errors are the requests that failed, and refused those that were rejected, invalid or
	// abandoned. degraded counts the decisions that were made without a response from the node that
	// owns the backend.
	requests, errors, refused, degraded uint32
	// prompt and cached count only where the prompt can be cached, and the engine reports what was.
	prompt, cached, output int64
	reasons                [len(reasons)]uint32
	inFlight, queued       int64
	firstByte              histogram
}

func (s *bucket) add(r *observe.Record) {
	s.requests++
	switch accounting.ResultOf(r) {
	case accounting.Failed:
		s.errors++
	case accounting.Refused, accounting.Invalid, accounting.Abandoned:
		s.refused++
	}
	if r.CountsInHitRate() {
		s.prompt += r.PromptTokens
		s.cached += r.CachedTokens
	}
	s.output += max(r.OutputTokens, 0)
	// A non-streaming response's first byte comes with its last token.
	if r.Streamed && r.FirstByte > 0 {
		s.firstByte.add(r.FirstByte)
	}
	if d := r.Decision; d != nil {
		if i := slices.Index(reasons[:], d.Reason); i >= 0 {
			s.reasons[i]++
		}
		if d.Degraded {
			s.degraded++
		}
	}
}

// merge adds another bucket's counts and keeps the higher peaks.
func (s *bucket) merge(o *bucket) {
	s.requests += o.requests
	s.errors += o.errors
	s.refused += o.refused
	s.degraded += o.degraded
	s.prompt += o.prompt
	s.cached += o.cached
	s.output += o.output
	for i, n := range o.reasons {
		s.reasons[i] += n
	}
	s.inFlight, s.queued = max(s.inFlight, o.inFlight), max(s.queued, o.queued)
	s.firstByte.merge(&o.firstByte)
}

const (
	// maxModels bounds the models that a node counts separately, at 50 kB each. Further ones count
	// under the empty name, with the requests that have no model.
	maxModels     = 64
	minuteSeconds = 60
)

// recentTraffic is a node's last ten minutes, with a bucket for each second of Unix time.
type recentTraffic struct {
	all window.Ring[bucket]
	// models has those with a request in the last minute, by name. Each has that minute, and the
	// second in progress.
	models map[string]*window.Ring[bucket]
}

func newRecentTraffic() recentTraffic {
	return recentTraffic{window.New[bucket](keptSeconds), make(map[string]*window.Ring[bucket])}
}

// now returns the bucket for the second at. If the clock went back a little, it returns the newest
// bucket. If it went back beyond the window, it starts afresh.
func (t *recentTraffic) now(at int64) *bucket {
	if at <= t.all.Newest()-keptSeconds {
		*t = newRecentTraffic()
	}
	return t.all.At(at)
}

// add counts a request that ended in the second at.
func (t *recentTraffic) add(at int64, r *observe.Record) {
	t.now(at).add(r)
	name := r.Model
	if len(t.models) >= maxModels && t.models[name] == nil {
		name = ""
	}
	if t.models[name] == nil {
		t.models[name] = new(window.New[bucket](minuteSeconds + 1))
	}
	t.models[name].At(t.all.Newest()).add(r)
}

// modelMinutes sums up each model's 60 seconds before now. It holds the lock for one model at a
// time.
func (l *History) modelMinutes(now int64) map[string]bucket {
	l.traffic.Lock()
	models := maps.Clone(l.traffic.models)
	l.traffic.Unlock()
	sums := make(map[string]bucket, len(models))
	for name, m := range models {
		var sum bucket
		l.traffic.Lock()
		for age, b := range m.ByAge(now) {
			if age > 0 {
				sum.merge(b)
			}
		}
		l.traffic.Unlock()
		if sum.requests > 0 {
			sums[name] = sum
		}
	}
	return sums
}
