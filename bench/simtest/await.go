package simtest

import (
	"testing"
	"time"
)

// receiveTimeout is far above any normal wait, even on a busy machine with the race detector.
const receiveTimeout = time.Minute

// Receive returns the next value of ch, or the zero value once it is closed. After a minute it
// fails the test and returns the zero value; any goroutine of the test may call it.
func Receive[T any](t testing.TB, ch <-chan T) (value T) {
	t.Helper()
	late := time.NewTimer(receiveTimeout)
	defer late.Stop()
	select {
	case value = <-ch:
	case <-late.C:
		t.Errorf("nothing came within %v", receiveTimeout)
	}
	return value
}
