package estimate

import (
	"math"

	"kvca/state/average"
)

// PromptTimes estimates how long an ordinary backend takes for a request that generates no tokens,
// such as an embedding. Most of those requests are so short that fixed overhead dominates, and the
// prefill rate does not predict their time. So a request is compared with others of a similar size.
type PromptTimes struct {
	// logSeconds has a size class for each factor of 1.4, up to 16 MiB.
	logSeconds [49]average.Mean
}

// logPromptTime configures the average of a size class, from 2 ms to 18 minutes.
var logPromptTime = average.Kind{Memory: 64, Min: -6, Max: 7}

// Add records the time for so many bytes, divided by the backend's slowness. It returns the time
// that was expected, or 0 for the first request of that size.
func (p *PromptTimes) Add(bytes, seconds, weight float64) (expected float64) {
	class := &p.logSeconds[min(int(2*math.Log2(max(bytes, 1))), len(p.logSeconds)-1)]
	if class.Known() {
		expected = math.Exp(class.Or(0))
	}
	class.AddRatio(logPromptTime, math.Log(seconds), 1, weight)
	return expected
}
