package kvindex

import (
	"syscall"
	"testing"
	"time"
)

// cpuTime returns the CPU time that this process has used.
func cpuTime() time.Duration {
	var u syscall.Rusage
	syscall.Getrusage(syscall.RUSAGE_SELF, &u)
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// reportCPU also reports CPU time, which is more reliable on a busy machine. Call it where the loop
// begins, and defer the result.
func reportCPU(b *testing.B) func() {
	begun := cpuTime()
	return func() { b.ReportMetric(float64(cpuTime()-begun)/float64(b.N), "cpu-ns/op") }
}
