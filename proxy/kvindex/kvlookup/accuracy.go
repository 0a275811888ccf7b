package kvlookup

import (
	"math/bits"
	"slices"
	"sync"
	"time"
)

// The index is not used for a model if over 25 % of its last predictions were wrong, out of at
// least minPredictions and at most accuracyWindow. A wrong template or tokenizer errs every time, a
// thrashing cache only now and then.
const (
	accuracyWindow = 64
	minPredictions = 24
	// The index is asked again after firstBan, and after twice as long each time that it is found
	// wrong again, up to maxBan.
	firstBan = time.Minute
	maxBan   = 30 * time.Minute
	// maxModels bounds how many models are watched. Models come from engines.
	maxModels = 4096
)

// accuracy tracks for each model whether predictions come true.
type accuracy struct {
	mu     sync.Mutex
	models map[string]*history
}

// history has a bit for each of a model's last predictions, and its current ban.
type history struct {
	wrong, seen uint64
	until, ban  time.Duration
}

func newAccuracy() *accuracy { return &accuracy{models: make(map[string]*history)} }

// trusted reports whether the index may be asked about a model.
func (t *accuracy) trusted(model string, now time.Duration) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	r := t.models[model]
	return r == nil || now >= r.until
}

// record records one prediction. If that starts a ban, it returns its length.
func (t *accuracy) record(model string, wrong bool, now time.Duration) (ban time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	r := t.models[model]
	if r == nil {
		if len(t.models) >= maxModels {
			return 0
		}
		r = new(history)
		t.models[model] = r
	}
	if now < r.until {
		return 0 // the lookup was made before the ban
	}
	r.wrong, r.seen = r.wrong<<1, r.seen<<1|1
	if wrong {
		r.wrong |= 1
	}
	seen, bad := bits.OnesCount64(r.seen), bits.OnesCount64(r.wrong)
	if seen >= minPredictions && 4*bad > seen {
		r.ban = min(max(2*r.ban, firstBan), maxBan)
		r.wrong, r.seen, r.until = 0, 0, now+r.ban
		return r.ban
	}
	if seen == accuracyWindow && 16*bad <= seen {
		r.ban = 0 // the next ban starts at firstBan
	}
	return 0
}

// banned lists the models that the index is not asked about.
func (t *accuracy) banned(now time.Duration) (models []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for model, r := range t.models {
		if now < r.until {
			models = append(models, model)
		}
	}
	return models
}

// coverage remembers which models the index covered recently, so that losing their sources shows.
type coverage struct {
	mu   sync.Mutex
	last map[string]time.Duration // when a model was covered
}

// reportLossFor is how long a model without sources is reported. After that it counts as intended.
const reportLossFor = time.Hour

// markCovered notes that the index covers a model.
func (c *coverage) markCovered(model string, now time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, known := c.last[model]; known || len(c.last) < maxModels {
		c.last[model] = now
	}
}

// recentlyCovered reports whether the index covered a model within the last hour.
func (c *coverage) recentlyCovered(model string, now time.Duration) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	last, known := c.last[model]
	return known && now-last < reportLossFor
}

// missing lists the models that were covered recently and are not among covered.
func (c *coverage) missing(now time.Duration, covered []string) (models []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for model, last := range c.last {
		if now-last < reportLossFor && !slices.Contains(covered, model) {
			models = append(models, model)
		}
	}
	return models
}
