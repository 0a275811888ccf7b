// Package worktime times the work of a queue's scheduler. Work takes no virtual time, so a test that runs whole nodes in a process of
// its own can replace the measurement, and let as much virtual time pass as the work took CPU.
package worktime

import (
	"sync/atomic"
	"time"
)

// replacement has no function outside of such tests.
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
