package simtest

import (
	"math/rand/v2"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
)

var (
	mu       sync.Mutex
	inside   int // bubbles that run now, from parallel tests
	parallel int // GOMAXPROCS to go back to when the last has ended
)

// Test runs f in virtual time, as synctest.Test does.
//
// Under the race detector it sets GOMAXPROCS to 1 meanwhile. Go 1.26 uses one race context for all
// of a bubble's timers. If two threads run such timers at once, they corrupt that context, and the
// detector crashes with SIGSEGV in StackDepot. The detector still finds races on one processor,
// since it checks the happens-before order and not what runs at the same time.
func Test(t *testing.T, f func(*testing.T)) {
	t.Helper()
	if longtest.Raced {
		oneProcessor()
		defer asBefore()
	}
	synctest.Test(t, f)
}

func oneProcessor() {
	mu.Lock()
	defer mu.Unlock()
	if inside++; inside == 1 {
		parallel = runtime.GOMAXPROCS(1)
	}
}

func asBefore() {
	mu.Lock()
	defer mu.Unlock()
	if inside--; inside == 0 {
		runtime.GOMAXPROCS(parallel)
	}
}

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

// Source is a seeded generator for goroutines that share it in a bubble. A number depends on the
// seed, the virtual time, and how many were drawn at that time. So one draw more or less changes no
// number of a later moment, as it would in a plain sequence.
type Source struct {
	seed uint64

	mu     sync.Mutex
	moment time.Time
	pcg    rand.PCG
}

// NewSource returns a Source, which is safe for concurrent use.
func NewSource(seed uint64) *Source { return &Source{seed: seed} }

// Uint64 implements rand.Source.
func (s *Source) Uint64() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	if now := time.Now(); !now.Equal(s.moment) {
		s.moment = now
		s.pcg.Seed(uint64(now.UnixNano()), s.seed)
	}
	return s.pcg.Uint64()
}

// MomentSource gives one number for each moment of virtual time, however often it is asked. So it
// does not matter in which order the timers fire that are due together. It suits jitter, and not
// ids. Its value is the seed.
type MomentSource uint64

// Uint64 implements rand.Source.
func (seed MomentSource) Uint64() uint64 {
	return rand.NewPCG(uint64(time.Now().UnixNano()), uint64(seed)).Uint64()
}
