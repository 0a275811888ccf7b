package kvlookup

import (
	"slices"
	"sync"
	"time"
)

// covers remembers which models the index covered recently, so that losing their sources shows.
type covers struct {
	mu   sync.Mutex
	last map[string]time.Duration // when a model was covered
}

// lossSaid is how long a model without sources is reported. After that it counts as intended.
const lossSaid = time.Hour

// is notes that the index covers a model.
func (c *covers) is(model string, now time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, known := c.last[model]; known || len(c.last) < creditModels {
		c.last[model] = now
	}
}

// was is whether the index covered a model within the last hour.
func (c *covers) was(model string, now time.Duration) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	last, known := c.last[model]
	return known && now-last < lossSaid
}

// lost lists the models that were covered recently and are not among covered.
func (c *covers) lost(now time.Duration, covered []string) (models []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for model, last := range c.last {
		if now-last < lossSaid && !slices.Contains(covered, model) {
			models = append(models, model)
		}
	}
	return models
}
