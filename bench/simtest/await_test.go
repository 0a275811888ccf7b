package simtest

import (
	"testing"
)

// recorder is a test that notes whether it failed.
type recorder struct {
	testing.TB
	failed bool
}

func (r *recorder) Helper()               {}
func (r *recorder) Errorf(string, ...any) { r.failed = true }

func TestReceiveEndsWithTheValueOrAtItsLimit(t *testing.T) {
	Test(t, func(t *testing.T) {
		ch := make(chan int, 1)
		ch <- 7
		r := &recorder{TB: t}
		if got := Receive(r, ch); got != 7 || r.failed {
			t.Errorf("got %d, failed %v", got, r.failed)
		}
		if Receive(r, ch); !r.failed {
			t.Error("a wait for nothing did not fail")
		}
	})
}
