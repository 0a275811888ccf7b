package node

import (
	"cmp"
	"log/slog"
	"math"
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"strconv"

	"github.com/KimMachineGun/automemlimit/memlimit"

	"kvca/cmd/kvca/node/config"
)

// SetProcessLimits sets GOGC and GOMEMLIMIT for the whole process and logs its limits. The Go
// runtime has already set GOMAXPROCS and raised the descriptor limit.
func SetProcessLimits(log *slog.Logger, s *config.Settings) {
	if _, set := os.LookupEnv("GOGC"); !set {
		tuneGC(0)
	}
	limit, err := memlimit.Set()
	if err != nil {
		log.Warn("cannot read the control group's memory limit: set GOMEMLIMIT", "error", err)
	}
	soft, hard := descriptors()
	log.Info("limits", "gomaxprocs", runtime.GOMAXPROCS(0), "gomemlimit", showLimit(limit),
		"gogc", cmp.Or(os.Getenv("GOGC"), strconv.Itoa(gcPercent)), "file_descriptors", soft, "file_descriptors_hard", hard,
		"max_client_connections", s.Access.ClientConnections(soft))
	s.Access.WarnTooManyConnections(log, soft)
	if soft > 0 && soft < fewDescriptors {
		log.Warn("the limit on open files is low, and each request takes two; raise it (LimitNOFILE, ulimit -n)", "file_descriptors", soft)
	}
	if limit > 0 && limit != math.MaxInt64 && s.BlockMap.MaxBytes > limit/2 {
		log.Warn("the block map may take more than half of the memory limit: lower --max-index-bytes or raise the limit",
			"max_index_bytes", s.BlockMap.MaxBytes, "gomemlimit", limit)
	}
}

// fewDescriptors is the number of file descriptors below which an operator is warned. A request
// takes two, one for the client and one for the backend.
const fewDescriptors = 4096

// showLimit formats the memory limit; MaxInt64 means none.
func showLimit(limit int64) string {
	if limit == math.MaxInt64 {
		return "none"
	}
	return config.FormatSize(limit)
}

const (
	// gcPercent is GOGC for a large heap. The block map is most of that and holds no pointers, so
	// collections are cheap, while 100 would let garbage grow as large as the map. With a full map
	// of 96 MiB, 33 comes within 2 MB of the 64 MB allowed beyond it.
	gcPercent = 25
	// minGarbageBytes may always pile up between two collections. 25 % of a small heap is used up
	// by a hundred requests, and collecting that often takes 20 % of the CPU time.
	minGarbageBytes = 24 << 20
	// minHeapBytes is the least heap that the runtime applies GOGC to.
	minHeapBytes = 4 << 20
)

// gcPercentFor is GOGC for the given bytes of live heap and stacks.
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
