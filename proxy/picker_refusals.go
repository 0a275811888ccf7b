package proxy

import (
	"cmp"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/internal/collect"
	"kvca/internal/ratelog"
	"kvca/proxy/status/finding"
)

// pickerRefusalTime is how long status lists a reason after its latest stream.
const pickerRefusalTime = 10 * time.Minute

// timedRefusal is a PickerRefusal with the time of its latest stream.
type timedRefusal struct {
	finding.PickerRefusal
	last time.Time
}

// pickerRefusals shows rejected streams in status, the log and a metric. A data plane that fails
// open serves their requests unchecked, so nothing else would show them.
type pickerRefusals struct {
	log     *slog.Logger
	lines   ratelog.Limiter
	streams *prometheus.CounterVec

	mu       sync.Mutex
	byReason map[string]timedRefusal // package picker has a closed set of reasons
}

func newPickerRefusals(log *slog.Logger, reg prometheus.Registerer) *pickerRefusals {
	return &pickerRefusals{
		log: log, lines: ratelog.Limiter{Every: time.Minute}, byReason: make(map[string]timedRefusal),
		streams: collect.With(reg).CounterVec("kvca_picker_refused_streams_total",
			"gRPC streams from Envoy or another gateway that the endpoint picker rejected, by reason: no_path, wrong_mode, malformed, too_large, no_request, write_stalled.", "reason"),
	}
}

// list returns the recent rejections, sorted by reason.
func (r *pickerRefusals) list() (recent []finding.PickerRefusal) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, refusal := range r.byReason {
		if time.Since(refusal.last) < pickerRefusalTime {
			recent = append(recent, refusal.PickerRefusal)
		}
	}
	slices.SortFunc(recent, func(a, b finding.PickerRefusal) int { return cmp.Compare(a.Reason, b.Reason) })
	return recent
}
