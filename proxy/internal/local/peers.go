package local

import (
	"context"
	"encoding/json"
	"time"

	"kvca/proxy/internal/control"
	"kvca/proxy/timing"
	"kvca/router"
)

const (
	// MaxResumeWait bounds a command's wait until all nodes find the engines that it has resumed in service.
	MaxResumeWait = 2 * time.Second
	// maxResumedIDs keeps the message for that below 32 KiB. Further engines are not awaited.
	maxResumedIDs = 100
)

// commandMessage is what a node that passes a command on asks of its peers, as JSON. Only one member is set. Earlier
// versions read the Abort alone, and take the others for an abort of nothing.
type commandMessage struct {
	control.Abort
	// Poll asks for a call of control.Enforcer.Poll.
	Poll bool `json:"poll,omitempty"`
	// Resumed asks whether the backends with these IDs are in service again.
	Resumed []string `json:"resumed,omitempty"`
}

// tellPeers returns the nodes whose HandleAbort has not confirmed the message.
func (s *Service) tellPeers(ctx context.Context, m commandMessage) (silent []string) {
	if s.env.AbortAtPeers == nil {
		return nil
	}
	message, _ := json.Marshal(m) // numbers and strings: can't fail
	return s.env.AbortAtPeers(ctx, message)
}

// HandleAbort takes a message of another node's Services.AbortAtPeers, and reports whether it has had its effect. It does not wait.
func (s *Service) HandleAbort(message []byte) bool {
	var m commandMessage
	switch {
	case json.Unmarshal(message, &m) != nil:
		return false
	case m.Poll:
		return s.env.Enforcer.Poll(s.env.Pool, s.env.HasAborted)
	case len(m.Resumed) > 0:
		return s.checkResumed(m.Resumed)
	}
	s.addAbort(m.Abort)
	return true
}

// awaitResumed returns when all nodes find the engines that a command has resumed in service, or after MaxResumeWait.
// Otherwise a job's next requests would find its model down, and go to a fallback.
func (h *handler) awaitResumed(results []control.Result) {
	var ids []string
	for _, r := range results {
		if r.Success && len(ids) < maxResumedIDs {
			ids = append(ids, r.Backend)
		}
	}
	ctx, cancel := context.WithTimeout(h.call.Client.Request.Context(), MaxResumeWait)
	defer cancel()
	for len(ids) > 0 {
		here := h.service.checkResumed(ids)
		silent := h.service.tellPeers(ctx, commandMessage{Resumed: ids})
		if here && len(silent) == 0 || !timing.Sleep(ctx, control.PollGap) {
			return
		}
	}
}

// checkResumed reports whether none of the backends is unhealthy, and has those checked that are.
func (s *Service) checkResumed(ids []string) (resumed bool) {
	resumed = true
	for _, id := range ids {
		if b := s.env.Pool.Get(id); b != nil && b.Facts().Standing() == router.Unhealthy {
			b.SuspectPause()
			resumed = false
		}
	}
	return resumed
}
