package clusterstatus

import (
	"slices"
	"time"

	"kvca/proxy/internal/finding"
	"kvca/router"
)

// unfairWait is the wait inside an engine from which tenants notice that their classes and weights don't hold.
const unfairWait = 2 * time.Second

// roomOf returns a backend's room for the last class that may use it, or nil without --max-active auto.
func (s *Sources) roomOf(b *BackendStatus) *router.RoomStatus {
	own := s.Pool.Get(b.ID)
	if s.MaxActive != router.AutoMaxActive || own == nil || len(b.Models) == 0 {
		return nil
	}
	return s.Router.RoomStatus(own.Facts(), s.Turns.LastRank(b.Models[0]))
}

// unfairQueues names the engines in which requests wait although tenants differ in class or weight. It names none under
// --max-active auto.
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
	return s.MaxActive != router.AutoMaxActive && b.engineWait() >= unfairWait && s.ranksTenants()
}

func (s *Sources) ranksTenants() bool {
	names := s.Roster.Names()
	return slices.ContainsFunc(names, func(name string) bool {
		t, first := s.Roster.Named(name), s.Roster.Named(names[0])
		return t.Class != first.Class || t.Weight != first.Weight
	})
}
