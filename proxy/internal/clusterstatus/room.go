package clusterstatus

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/proxy/internal/finding"
	"kvca/router"
	"kvca/state/collect"
)

// unfairWait is the wait inside an engine from which tenants notice that their classes and weights don't hold.
const unfairWait = 2 * time.Second

// roomOf returns a backend's room for the last class that may use it. It is nil without --max-active auto, and for a
// backend that takes no requests, whatever room it has.
func (s *Sources) roomOf(b *BackendStatus) *router.RoomStatus {
	own := s.Pool.Get(b.ID)
	if s.MaxActive != router.AutoMaxActive || own == nil || own.Facts().Standing() != router.Available || len(b.Models) == 0 {
		return nil
	}
	return s.Router.RoomStatus(own.Facts(), s.Waiting.Priorities.Last(b.Models[0]))
}

// backendRoom is a backend's row of RoomCollector.
type backendRoom struct {
	BackendStatus
	// queued requests wait in this node for one of its models.
	queued int64
}

func (s *Sources) backendRooms() (rows []backendRoom) {
	if s.MaxActive == 0 {
		return nil
	}
	waiting := s.Accounts.WaitingByModel()
	for _, b := range s.Pool.Status() {
		row := backendRoom{BackendStatus: BackendStatus{Status: b}}
		row.Room = s.roomOf(&row.BackendStatus)
		for _, model := range b.Models {
			row.queued += waiting[model]
		}
		rows = append(rows, row)
	}
	return rows
}

// RoomCollector returns the gauges that say why requests wait. It calls sources at each scrape.
func RoomCollector(sources func() *Sources) prometheus.Collector {
	table := collect.Rows(func() []backendRoom { return sources().backendRooms() }, func(b backendRoom) []string { return []string{b.ID} }, "backend")
	table.GaugeVec("kvca_backend_full", "Under --max-active auto: 1 for the resource that keeps requests of the lowest priority out of the backend, else 0; take the maximum over the nodes.", "resource",
		func(b backendRoom, emit collect.Emit) {
			if b.Room == nil {
				return
			}
			for _, resource := range router.RoomLimits() {
				emit(resource, collect.Bool(b.Room.Full && b.Room.Limit == resource))
			}
		})
	table.Gauge("kvca_backend_queued_requests", "Under --max-active: requests that wait in this node for a model of the backend. Each counts for all backends of its model, except prefill engines.",
		func(b backendRoom) float64 { return collect.If(b.Role != "prefill", float64(b.queued)) })
	return table
}

// unfairQueues names the engines in which requests wait although tenants differ in class or weight. Under --max-active auto
// that can last only where the gateway can't see the engine's queue.
func (s *Sources) unfairQueues(backends []finding.Backend) (ids []string) {
	for i := range backends {
		b := BackendStatus{Status: *backends[i].Status, LastMinute: backends[i].Minute.Figures()}
		if s.hasUnfairQueue(&b) {
			ids = append(ids, b.ID)
		}
	}
	return ids
}

func (s *Sources) hasUnfairQueue(b *BackendStatus) bool {
	hasQueue := s.MaxActive != router.AutoMaxActive && b.engineWait() >= unfairWait || b.hasHiddenQueue()
	return hasQueue && s.Roster.IsRanked()
}
