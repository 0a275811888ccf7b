package eligible

import (
	"slices"

	"kvca/internal/admission"
	"kvca/router/internal/fleet"
)

// AppendEngines reads some of the eligible backends for a scheduler, and the prefill engines. Those count only under AutoMaxActive,
// since a number is no measure of their work.
func (s *Set) AppendEngines(to []admission.Engine, backends []*fleet.Backend) []admission.Engine {
	most := s.fleet.MaxActive()
	if slices.Contains(s.Backends, s.req.Pin) {
		return append(to, s.fleet.ReadEngine(s.req.Pin, s.req.Model, most))
	}
	for _, b := range backends {
		e := s.fleet.ReadEngine(b, s.req.Model, most)
		if _, transfer := b.Role(); most == fleet.AutoMaxActive && s.groupOf(transfer, false) != nil {
			e.Role = s.fleet.RoleWithPartner(transfer)
		}
		to = append(to, e)
	}
	if most != fleet.AutoMaxActive {
		return to
	}
	for _, g := range s.Groups {
		for _, b := range g.Backends {
			e := s.fleet.ReadEngine(b, s.req.Model, most)
			e.Role = admission.Prefill
			to = append(to, e)
		}
	}
	return to
}
