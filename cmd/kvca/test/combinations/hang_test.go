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
	// maxCPUTime ends a run that spins. A normal run takes under a second, or ten seconds with the
	// race detector.
	maxCPUTime = 3 * time.Minute
	// maxBlockedLooks is the number of consecutive samples, one second apart, without a runnable
	// goroutine after which the run counts as hung.
	maxBlockedLooks = 60
)

// hangDetector distinguishes a hang from an overloaded machine, so it never uses elapsed real time.
// In virtual time nothing really sleeps: a healthy run always has a runnable goroutine, however
// rarely that gets a CPU.
type hangDetector struct{ blockedLooks int }

// look takes one sample, and returns why the run hangs, or "". active is the number of running or
// runnable goroutines.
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

// watchForHang ends the process after a hang, and prints all stacks and the history. Call it
// outside the synctest bubble.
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

func TestHangDetectorDistinguishesAHangFromAnOverloadedMachine(t *testing.T) {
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
