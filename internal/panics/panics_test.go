package panics

import (
	"strings"
	"sync/atomic"
	"testing"
)

func explode() { panic("boom") }

func TestGroupHandsAPanicToItsWaiterWithTheFirstStack(t *testing.T) {
	var g Group
	var ended atomic.Bool
	g.Go(explode)
	g.Go(func() { ended.Store(true) })
	caught := Catch(g.Wait)
	if caught == nil || caught.Error() != "boom" || !strings.Contains(string(caught.Stack), "explode") || !ended.Load() {
		t.Errorf("caught %+v; the other goroutine has ended: %t", caught, ended.Load())
	}
	if again := Catch(g.Wait); again != nil {
		t.Errorf("the second wait panics with %v", again)
	}
}
