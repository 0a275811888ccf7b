// Package await gives tests waits that end: a test that hangs fails within a minute and says
// where, and does not hold up all others until the time-out of the whole run.
package await

import (
	"testing"
	"time"
)

// limit bounds a wait. Nothing that works comes near it, on a busy machine with the race
// detector neither.
const limit = time.Minute

// Receive returns the next value of ch, or the zero value once it is closed. After a minute it
// fails the test and returns the zero value; any goroutine of the test may call it.
func Receive[T any](t testing.TB, ch <-chan T) (value T) {
	t.Helper()
	late := time.NewTimer(limit)
	defer late.Stop()
	select {
	case value = <-ch:
	case <-late.C:
		t.Errorf("nothing came within %v", limit)
	}
	return value
}
