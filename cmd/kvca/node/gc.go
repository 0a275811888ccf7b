package node

import (
	"runtime"
	"runtime/debug"
	"runtime/metrics"
)

const (
	// gcPercent is GOGC for a large heap. The block map is most of that and holds no pointers, so
	// collections are cheap, while 100 would let garbage grow as large as the map. With a full map of
	// 96 MiB, 33 comes within 2 MB of the 64 MB allowed beyond it.
	gcPercent = 25
	// minGarbageBytes may always pile up between two collections. A quarter of a small heap is used up
	// by a hundred requests, and collecting that often takes a fifth of the CPU time.
	minGarbageBytes = 24 << 20
	// minHeapBytes is the least heap that the runtime applies GOGC to.
	minHeapBytes = 4 << 20
)

// gcPercentFor is GOGC for so many bytes of live heap and stacks.
func gcPercentFor(liveBytes uint64) int {
	return max(gcPercent, int(100*minGarbageBytes/max(liveBytes, minHeapBytes)))
}

// tuneGC sets GOGC from the live heap, and again after each collection as long as the process runs.
// current is the value that it set last. GOMEMLIMIT still comes first.
func tuneGC(current int) {
	live := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/gc/scan/stack:bytes"}}
	metrics.Read(live)
	percent := gcPercentFor(live[0].Value.Uint64() + live[1].Value.Uint64())
	if percent != current { // it stops all goroutines for a moment
		debug.SetGCPercent(percent)
	}
	runtime.AddCleanup(new(*byte), tuneGC, percent) // the next collection frees the object
}
