package fleet

import (
	"math"
	"sync"
	"sync/atomic"
	"time"

	"kvca/router/queue/pace"
)

// progress tracks whether an engine is working, from its counters and from the output of this node's requests. The
// timed streams alone can't show that, because a parser may be buffering all their tool calls.
type progress struct {
	isNew  atomic.Bool   // there has been progress since seenAt
	work   atomic.Uint64 // the bits of the last Scrape.Work
	seenAt time.Duration // guarded by the account's lock
}

// note records progress. Every stream calls it for each token, so it avoids writing the shared flag if that is already
// set.
func (p *progress) note() {
	if !p.isNew.Load() {
		p.isNew.Store(true)
	}
}

// readCounter records progress if Scrape.Work has changed.
func (p *progress) readCounter(work float64) {
	if bits := math.Float64bits(work); work > 0 && p.work.Swap(bits) != bits {
		p.note()
	}
}

// isRecent reports whether there was progress within pace.MaxSilence. Progress gets its timestamp from the next call of
// isRecent, and each reading makes such a call.
func (p *progress) isRecent(now time.Duration) bool {
	if p.isNew.Swap(false) {
		p.seenAt = now
	}
	return now-p.seenAt <= pace.MaxSilence
}

// frozenScrapes is the number of unchanged scrapes, each after a response, from which an engine's metrics count as
// frozen.
const frozenScrapes = 3

// metricsFigures has the metrics of which at least one changes whenever an engine computes.
type metricsFigures struct {
	running, waiting int64
	kvUsage, work    float64
}

// freezeDetector detects metrics that don't change although their engine responds, for example behind a caching proxy.
type freezeDetector struct {
	hasComputed atomic.Bool // since the last scrape

	mu        sync.Mutex
	last      metricsFigures
	unchanged int // scrapes
}

// read records a scrape. Gauges alone may stay the same by chance, so mayBeFrozen must be true only if the engine also
// has a counter.
func (d *freezeDetector) read(figures metricsFigures, mayBeFrozen bool) {
	hasComputed := d.hasComputed.Swap(false)
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case !mayBeFrozen || figures != d.last:
		d.unchanged = 0
	case hasComputed:
		d.unchanged++
	}
	d.last = figures
}

func (d *freezeDetector) isFrozen() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.unchanged >= frozenScrapes
}
