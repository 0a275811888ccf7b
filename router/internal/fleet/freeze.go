package fleet

import (
	"sync"
	"sync/atomic"
)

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
