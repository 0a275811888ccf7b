package sim

import (
	"time"

	"kvca/bench/trace"
	"kvca/router"
)

// A split request runs as vLLM's pull does: the prefill engine computes the prompt and one
// token, the gateway then sends the request to the decode engine, and that loads what it lacks.
// Transfers into one engine share its link, one after the other. The prefill engine does not
// pin its blocks for that time.

// handshake is what a transfer takes beyond its bytes.
const handshake = 2 * time.Millisecond

// maxPrefillLeg is the time after which the proxy no longer trusts the lease, and has the decode
// engine compute the prompt again.
const maxPrefillLeg = 20 * time.Second

// setRole makes the first prefillEngines backends prefill engines, and the others their partners.
func setRole(b *router.Backend, number, prefillEngines int) {
	transfer := router.Transfer{Group: "simulated"}
	switch {
	case number < prefillEngines:
		b.SetRole(router.RolePrefill, transfer)
	case prefillEngines > 0:
		b.SetRole(router.RoleDecode, transfer)
	}
}

// firstEngine is the engine that a routed request goes to first.
func (s *simulation) firstEngine(j *job) int {
	t, _ := j.ticket.(*router.Ticket)
	if t == nil || t.Prefill == nil {
		return j.backend
	}
	j.split, j.prefilling = true, true
	s.figures.split++
	return int(t.Prefill.Backend.Slot) // its number, since runs with roles remove no backend
}

// handOver follows the prefill engine's answer.
func (s *simulation) handOver(j *job) {
	s.later(j, hop, func() {
		t := j.ticket.(*router.Ticket).Prefill
		t.Begin()
		t.Observe(int64(j.request.PromptTokens), int64(j.cached))
		t.Close()
		if nodes, ok := s.gate.(*productCluster); ok {
			nodes.settle(j)
		}
		j.prefilling = false
		if s.loop.now-j.arrived > maxPrefillLeg {
			j.split = false
			s.later(j, hop, func() { s.engines.submit(j.backend, j) })
			return
		}
		v, c := s.engines.servers[j.backend], &s.cfg.Router.Split
		tokens := j.request.PromptTokens - v.Cached(j.request.Names)*trace.UnitTokens
		transfer := time.Duration(float64(tokens) * c.TokenBytes / c.TransferRate * float64(time.Second))
		v.linkFree = max(v.linkFree, s.loop.now+hop+handshake) + transfer
		s.later(j, v.linkFree-s.loop.now, func() { s.engines.submit(j.backend, j) })
	})
}
