package demo

import (
	"sync"
	"time"

	"kvca/bench/sim/load"
)

// Result is the outcome of one turn.
type Result struct {
	// Backend is the backend that served the turn.
	Backend string
	// FollowUp means that the turn continues an earlier one. Kept means that the same backend
	// served both.
	FollowUp, Kept bool
	// Prompt is the prompt's length in tokens, Cached how many of them the backend
	// says it had in its cache.
	Prompt, Cached int
	// TTFT is the time to the first token.
	TTFT time.Duration
	// AnswerTime is the time from sending the request to the end of its response.
	AnswerTime time.Duration
	// Err is the turn's error. If it is set, all other fields are ignored.
	Err error
}

// Counts are sums of results.
type Counts struct {
	Requests, Errors int64 // Requests counts only the successful ones
	FollowUps, Kept  int64
	Prompt, Cached   int64 // tokens

	waited time.Duration // sum of all times to the first token
	ttft   load.Histogram

	answerSum   time.Duration
	answerTimes load.Histogram
}

func (c *Counts) add(r *Result) {
	if r.Err != nil {
		c.Errors++
		return
	}
	c.Requests++
	if r.FollowUp {
		c.FollowUps++
		if r.Kept {
			c.Kept++
		}
	}
	c.Prompt += int64(r.Prompt)
	c.Cached += int64(r.Cached)
	c.waited += r.TTFT
	c.ttft.Add(r.TTFT)
	c.answerSum += r.AnswerTime
	c.answerTimes.Add(r.AnswerTime)
}

func (c *Counts) merge(o *Counts) {
	c.Requests += o.Requests
	c.Errors += o.Errors
	c.FollowUps += o.FollowUps
	c.Kept += o.Kept
	c.Prompt += o.Prompt
	c.Cached += o.Cached
	c.waited += o.waited
	c.ttft.Merge(&o.ttft)
	c.answerSum += o.answerSum
	c.answerTimes.Merge(&o.answerTimes)
}

// KeptShare is the fraction of follow-ups that the previous turn's backend served, or 0 if there
// are none.
func (c *Counts) KeptShare() float64 { return share(c.Kept, c.FollowUps) }

// CachedShare is the share of prompt tokens that came from a cache.
func (c *Counts) CachedShare() float64 { return share(c.Cached, c.Prompt) }

// MeanTTFT is the mean time to the first token.
func (c *Counts) MeanTTFT() time.Duration { return c.waited / time.Duration(max(c.Requests, 1)) }

// P90TTFT is the 90th percentile of the TTFT, accurate to 3 %.
func (c *Counts) P90TTFT() time.Duration { return c.ttft.Quantile(0.9) }

// MeanAnswerTime is the mean end-to-end latency, or 0 without any requests.
func (c *Counts) MeanAnswerTime() time.Duration {
	return c.answerSum / time.Duration(max(c.Requests, 1))
}

// P90AnswerTime is the 90th percentile of the end-to-end latency, accurate to 3 %.
func (c *Counts) P90AnswerTime() time.Duration { return c.answerTimes.Quantile(0.9) }

func share(part, whole int64) float64 { return float64(part) / float64(max(whole, 1)) }

// recentSeconds is the number of one-second buckets for the recent sums: ten complete ones, and the
// current one.
const recentSeconds = 11

// maxBackends limits the number of backends that are counted separately.
const maxBackends = 1024

// Tally sums up the results of one gateway. It may be used from any goroutine.
type Tally struct {
	mu       sync.Mutex
	began    time.Time
	total    Counts
	seconds  [recentSeconds]second
	backends map[string]int64
	first    error
}

// second is what was counted in one second since the start.
type second struct {
	index int64
	Counts
}

// NewTally returns a tally whose time begins now. The given backends are listed even before they
// have served a request.
func NewTally(backends ...string) *Tally {
	t := &Tally{began: time.Now(), backends: make(map[string]int64)}
	for _, id := range backends {
		t.backends[id] = 0
	}
	return t
}

// Add counts a result.
func (t *Tally) Add(r Result) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.total.add(&r)
	index := int64(time.Since(t.began) / time.Second)
	bucket := &t.seconds[index%recentSeconds]
	if bucket.index != index {
		*bucket = second{index: index}
	}
	bucket.add(&r)
	if r.Err != nil {
		if t.first == nil {
			t.first = r.Err
		}
		return
	}
	if _, known := t.backends[r.Backend]; known || len(t.backends) < maxBackends {
		t.backends[r.Backend]++
	}
}

// Snapshot is what a tally holds at one moment.
type Snapshot struct {
	Elapsed, RecentSpan time.Duration
	Total, Recent       Counts
	// Backends is the number of requests that each backend served.
	Backends map[string]int64
	// Err is the first error.
	Err error
}

// Snapshot copies the sums.
func (t *Tally) Snapshot() *Snapshot {
	t.mu.Lock()
	defer t.mu.Unlock()
	elapsed := time.Since(t.began)
	oldest := max(int64(elapsed/time.Second)-recentSeconds+1, 0)
	s := &Snapshot{Elapsed: elapsed, Total: t.total, Backends: make(map[string]int64, len(t.backends)), Err: t.first}
	s.RecentSpan = elapsed - time.Duration(oldest)*time.Second
	for i := range t.seconds {
		if bucket := &t.seconds[i]; bucket.index >= oldest {
			s.Recent.merge(&bucket.Counts)
		}
	}
	for id, n := range t.backends {
		s.Backends[id] = n
	}
	return s
}
