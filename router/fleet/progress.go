package fleet

import (
	"math"
	"sync"
	"sync/atomic"
	"time"

	"kvca/router/queue/pace"
)

// progress follows whether an engine works, by its counters and by the output of this node's requests. Its timed streams may all be
// silent meanwhile, since a parser holds their tool calls back.
type progress struct {
	isNew  atomic.Bool   // there has been some since seenAt
	work   atomic.Uint64 // the bits of the last Scrape.Work
	seenAt time.Duration // guarded by the account's lock
}

// note records progress. All streams of a backend call it for each token, so it seldom writes.
func (p *progress) note() {
	if !p.isNew.Load() {
		p.isNew.Store(true)
	}
}

// readCounter takes Scrape.Work.
func (p *progress) readCounter(work float64) {
	if bits := math.Float64bits(work); work > 0 && p.work.Swap(bits) != bits {
		p.note()
	}
}

// isRecent reports whether there was progress within pace.MaxSilence. Progress is dated by the next call, which each reading makes.
func (p *progress) isRecent(now time.Duration) bool {
	if p.isNew.Swap(false) {
		p.seenAt = now
	}
	return now-p.seenAt <= pace.MaxSilence
}

// frozenScrapes is how many scrapes must stay the same, each after an answer, for the metrics to count as frozen.
const frozenScrapes = 3

// metricsFigures are those of which one at least changes when an engine computes.
type metricsFigures struct {
	running, waiting int64
	kvUsage, work    float64
}

// freezeDetector finds metrics that stand still although their engine answers, as behind a caching proxy.
type freezeDetector struct {
	hasComputed atomic.Bool // since the last scrape

	mu        sync.Mutex
	last      metricsFigures
	unchanged int // scrapes
}

// read takes a scrape. Gauges alone may stay the same by chance, so mayBeFrozen says that there is a counter too.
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
