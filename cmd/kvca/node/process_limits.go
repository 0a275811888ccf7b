package node

import (
	"cmp"
	"log/slog"
	"math"
	"os"
	"runtime"
	"strconv"

	"kvca/cmd/kvca/config"

	"github.com/KimMachineGun/automemlimit/memlimit"
)

// fewDescriptors is the number of file descriptors below which an operator is
// warned: a request takes two, a client's and a backend's.
const fewDescriptors = 4096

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

// showLimit formats the memory limit; MaxInt64 means none.
func showLimit(limit int64) string {
	if limit == math.MaxInt64 {
		return "none"
	}
	return config.FormatSize(limit)
}
