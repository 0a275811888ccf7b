// Package worktime measures how long a queue's scheduler works. In virtual time, CPU work takes no time at all. So a
// test that runs whole nodes in its own process can replace the measurement, and advance virtual time by the CPU time
// that the work took.
package worktime

import (
	"sync/atomic"
	"time"
)

// replacement is nil outside of such tests.
var replacement atomic.Pointer[func(work func()) time.Duration]

// Replace makes all further calls of Measure in the process go to measure. nil brings back the usual measurement.
func Replace(measure func(work func()) time.Duration) { replacement.Store(&measure) }

// Measure runs work, and returns how long that took. The caller must hold no lock, since a replacement may sleep.
func Measure(work func()) time.Duration {
	if measure := replacement.Load(); measure != nil && *measure != nil {
		return (*measure)(work)
	}
	began := time.Now()
	work()
	return time.Since(began)
}
