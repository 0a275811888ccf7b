package simtest

import (
	"bytes"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
)

// Timers of one bubble that are due at the same moment, run by whoever comes first: on
// two processors the race detector of Go 1.26 crashes here within a second.
func TestTimersOfManyGoroutines(t *testing.T) {
	before := runtime.GOMAXPROCS(0)
	Test(t, func(*testing.T) {
		var wg sync.WaitGroup
		for range 16 {
			wg.Go(func() {
				for range 1000 {
					takeTwoTimers()
				}
			})
		}
		wg.Wait()
	})
	if now := runtime.GOMAXPROCS(0); now != before {
		t.Errorf("GOMAXPROCS is %d after the bubble, was %d", now, before)
	}
}

func takeTwoTimers() {
	a, b := time.NewTimer(time.Millisecond), time.NewTimer(time.Millisecond)
	defer time.AfterFunc(time.Millisecond, func() {}).Stop()
	<-a.C
	<-b.C
}

func TestParallelBubblesShareTheProcessor(t *testing.T) {
	before := runtime.GOMAXPROCS(0)
	t.Run("all", func(t *testing.T) {
		for range 4 {
			t.Run("one", func(t *testing.T) {
				t.Parallel()
				Test(t, func(t *testing.T) {
					time.Sleep(time.Hour)
					synctest.Wait()
					if n := runtime.GOMAXPROCS(0); longtest.Raced && n != 1 {
						t.Errorf("%d processors in a bubble under the race detector", n)
					}
				})
			})
		}
	})
	if now := runtime.GOMAXPROCS(0); now != before {
		t.Errorf("GOMAXPROCS is %d after the bubbles, was %d", now, before)
	}
}

// A test that takes synctest.Test itself brings the crash back, once in many runs.
func TestEveryBubbleIsStartedHere(t *testing.T) {
	longtest.SkipIfShort(t)
	seen := 0
	err := filepath.WalkDir("../../../..", func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() || !strings.HasSuffix(path, "_test.go") {
			return err
		}
		text, err := os.ReadFile(path)
		seen += bytes.Count(text, []byte("simtest.Test("))
		if bytes.Contains(text, []byte("synctest"+".Test(")) {
			t.Errorf("%s calls synctest.Test: expected simtest.Test, which keeps the race detector whole", path)
		}
		return err
	})
	if err != nil || seen < 50 {
		t.Fatalf("%d calls of simtest.Test found, expected more than 50: %v", seen, err)
	}
}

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

func TestExtraDrawsChangeNoNumberOfALaterMoment(t *testing.T) {
	Test(t, func(t *testing.T) {
		for _, pair := range [][2]rand.Source{{NewSource(1), NewSource(1)}, {MomentSource(1), MomentSource(1)}} {
			earlier := pair[0].Uint64()
			time.Sleep(time.Nanosecond)
			if a, b := pair[0].Uint64(), pair[1].Uint64(); a != b || a == earlier {
				t.Errorf("%T: %d and %d after %d, want one new number", pair[0], a, b, earlier)
			}
		}
	})
}

func TestOnlyMomentSourceRepeatsWithinAMoment(t *testing.T) {
	Test(t, func(t *testing.T) {
		for source, repeats := range map[rand.Source]bool{NewSource(1): false, MomentSource(1): true} {
			if a, b := source.Uint64(), source.Uint64(); (a == b) != repeats {
				t.Errorf("%T: %d and %d, want them equal: %t", source, a, b, repeats)
			}
		}
	})
}
