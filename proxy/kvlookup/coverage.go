package kvlookup

import (
	"slices"
	"sync"
	"time"
)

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
