package combinations

import (
	"fmt"
	"os"
	"runtime/metrics"
	"runtime/pprof"
	"sync"
	"syscall"
	"testing"
	"time"
)

const (
	hangTitle = "the run hangs: "
	// maxCPUTime bounds a run that spins. A usual one takes under a second, and ten under the race detector.
	maxCPUTime = 3 * time.Minute
	// maxBlockedLooks is how many looks in a row, a second apart, may find nothing to run.
	maxBlockedLooks = 60
)

// hangDetector tells a hang from a starved machine, so it never asks how much real time has passed. Virtual time
// needs no waiting: a sound run always has a goroutine that could run, however rarely it gets a processor.
type hangDetector struct{ blockedLooks int }

// look returns why the run hangs, or "". active counts the run's goroutines that have or want a processor.
func (h *hangDetector) look(cpuTime time.Duration, active uint64) string {
	h.blockedLooks++
	if active > 0 {
		h.blockedLooks = 0
	}
	switch {
	case cpuTime > maxCPUTime:
		return fmt.Sprint("it has taken ", cpuTime, " of CPU time")
	case h.blockedLooks >= maxBlockedLooks:
		return "all its goroutines are blocked, and virtual time stands still"
	}
	return ""
}

// watchForHang ends the process after a hang, with all stacks and the history. Call it outside of the bubble.
func watchForHang(printHistory func()) (stop func()) {
	done := make(chan struct{})
	var watcher sync.WaitGroup
	watcher.Go(func() {
		var h hangDetector
		for {
			select {
			case <-done:
				return
			case <-time.After(time.Second):
			}
			if why := h.look(cpuTime(), otherActiveGoroutines()); why != "" {
				fmt.Println(hangTitle + why)
				pprof.Lookup("goroutine").WriteTo(os.Stdout, 2)
				printHistory()
				os.Exit(1)
			}
		}
	})
	return func() {
		close(done)
		watcher.Wait()
	}
}

func cpuTime() time.Duration {
	var usage syscall.Rusage
	syscall.Getrusage(syscall.RUSAGE_SELF, &usage) // it fails only for wrong arguments
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

func otherActiveGoroutines() uint64 {
	samples := []metrics.Sample{{Name: "/sched/goroutines/runnable:goroutines"}, {Name: "/sched/goroutines/running:goroutines"}}
	metrics.Read(samples)
	return max(samples[0].Value.Uint64()+samples[1].Value.Uint64(), 1) - 1
}

func TestHangDetectorTellsAHangFromAStarvedMachine(t *testing.T) {
	for name, c := range map[string]struct {
		cpuPerLook time.Duration
		active     uint64
		hangs      bool
	}{
		"starved":  {time.Millisecond, 1, false},
		"spinning": {time.Second, 1, true},
		"blocked":  {0, 0, true},
	} {
		var h hangDetector
		why := ""
		for look := time.Duration(0); look < 3600 && why == ""; look++ {
			why = h.look(look*c.cpuPerLook, c.active)
		}
		if (why != "") != c.hangs {
			t.Errorf("%s for an hour: %q, want a hang: %t", name, why, c.hangs)
		}
	}
}
