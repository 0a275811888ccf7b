// Package timing has the waits of background loops. Each ends with its context.
package timing

import (
	"context"
	"iter"
	"time"

	"kvca/internal/random"
)

// Sleep waits for d. It returns false if ctx ends first.
func Sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}

// Ticks yields 0 at once, and then the next number after every interval, until ctx ends. It drops
// the ticks that a slow loop misses.
func Ticks(ctx context.Context, interval time.Duration) iter.Seq[int] {
	return func(yield func(int) bool) {
		tick := time.Tick(interval)
		for n := 0; yield(n); n++ {
			select {
			case <-ctx.Done():
				return
			case <-tick:
			}
		}
	}
}

// Jitter returns 0.9 to 1.1 times d, which keeps periodic work out of step.
func Jitter(d time.Duration) time.Duration {
	return time.Duration((0.9 + 0.2*random.Float64()) * float64(d))
}
