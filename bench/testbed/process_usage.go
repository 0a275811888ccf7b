package testbed

import (
	"fmt"
	"time"

	"github.com/prometheus/procfs"
)

// BaseMemory is the resident memory that kvca may take beyond the bound of its block map.
const BaseMemory = 64 << 20

// Usage is what a process and its descendants use.
type Usage struct {
	// CPU is user and system time since they started. Children that have ended
	// are not in it.
	CPU time.Duration
	// RSS is resident memory now, HighWater the most there was, in bytes.
	RSS, HighWater int64
}

// UsageOf sums over a child's process group, which has the child's id.
func UsageOf(pid int) (sum Usage, err error) {
	all, err := procfs.AllProcs()
	if err != nil {
		return sum, fmt.Errorf("list processes: %w", err)
	}
	for _, p := range all {
		// Reading fails for a process that has ended meanwhile.
		stat, err := p.Stat()
		if err != nil || stat.PGRP != pid {
			continue
		}
		sum.CPU += time.Duration(stat.CPUTime() * float64(time.Second))
		if status, err := p.NewStatus(); err == nil {
			sum.RSS += int64(status.VmRSS)
			sum.HighWater += int64(status.VmHWM)
		}
	}
	if sum.RSS == 0 {
		return sum, fmt.Errorf("process %d has ended", pid)
	}
	return sum, nil
}
