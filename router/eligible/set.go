// Package eligible is the first stage of a routing decision. It lists the backends that can take a request, and takes a
// snapshot of their state (fleet.Facts).
//
// For example, a model has the backends a, b and c. If b is unhealthy and the request has just failed on c, the set
// contains only a. If a then drains, the set contains b, as a last resort.
//
// The basic rules are in query.Request.Eligibility. This package adds the rules for disaggregated prefill, in which a
// decode engine is paired with a prefill engine that has the same fleet.Transfer. Add any new filter to
// query.Request.PassesOver.
package eligible

import (
	"cmp"
	"slices"

	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/router/queue/admission"
	"kvca/router/tables"
	"kvca/state"
)

// Set lists the backends that can take a request. Later stages refer to a backend by its index in this list.
type Set struct {
	tables *tables.Tables
	fleet  *fleet.Fleet
	req    *query.Query

	Backends []*fleet.Backend
	// Facts has a snapshot of each backend. The snapshots are contiguous because, with thousands of backends, CPU cache
	// misses dominate the time of a decision.
	Facts []fleet.Facts
	// Numbers has each Facts.Number, in the form that the ledger takes.
	Numbers []state.BackendNumber
	// LastResort is true if no backend was eligible, and the list has backends that may be tried anyway.
	LastResort bool
	// Slotted is true if a listed backend caches one prompt per slot, as llama.cpp does.
	Slotted bool
	// Groups has the available prefill engines. It is empty without disaggregated prefill.
	Groups []*PrefillGroup

	indexes  []int32          // maps a backend's number to its index; may have stale entries
	pairable []*fleet.Backend // available, but meant for only prefill or only decode
}

// PrefillGroup lists the available prefill engines that have the same Transfer.
type PrefillGroup struct {
	Transfer fleet.Transfer
	Backends []*fleet.Backend
}

// NewSet returns an empty set, which can be reused for one decision after another.
func NewSet(t *tables.Tables, f *fleet.Fleet) Set { return Set{tables: t, fleet: f} }

// List fills the set with the members that can take the request, and reads their facts.
func (s *Set) List(req *query.Query, members []*fleet.Backend) {
	s.req = req
	s.findEligible(members)
	s.Facts, s.Slotted = fleet.ReadFacts(s.Facts, s.Backends)
	facts, indexes := s.Facts, s.indexes
	numbers := slices.Grow(s.Numbers[:0], len(facts))[:len(facts)]
	for i := range facts {
		number := facts[i].Number
		if int(number) >= len(indexes) {
			indexes = append(indexes, make([]int32, int(number)+1-len(indexes))...)
		}
		indexes[number] = int32(i)
		numbers[i] = number
	}
	s.Numbers = numbers
	s.indexes = indexes
	s.limitSlots()
}

// limitSlots caps each engine's slots at the number that a fixed --max-active allows.
func (s *Set) limitSlots() {
	most := s.fleet.MaxActive()
	if most <= 0 || !s.req.NeedsSlot || s.req.PrefillLeg {
		return
	}
	for i, b := range s.Backends {
		allowed := int32(b.AllowedSlots(most))
		s.Facts[i].Slots = min(cmp.Or(s.Facts[i].Slots, allowed), allowed)
	}
}

// Empty drops the references to the backends, but keeps the buffers for reuse.
func (s *Set) Empty() {
	clear(s.pairable)
	clear(s.Backends)
	s.pairable = s.pairable[:0]
	s.Backends = s.Backends[:0]
	s.Groups = nil
}

// IndexOf returns the index of the backend with the given number, or -1 if it is not in the set.
func (s *Set) IndexOf(number state.BackendNumber) int {
	if int(number) < len(s.indexes) {
		if i := int(s.indexes[number]); i < len(s.Facts) && s.Facts[i].Number == number {
			return i
		}
	}
	return -1
}

// Pinned returns the index of the request's pinned backend, or -1 if there is no pin or that backend is not in the set.
func (s *Set) Pinned() int {
	if s.req.Pin == nil {
		return -1
	}
	return slices.Index(s.Backends, s.req.Pin)
}

// findEligible lists the eligible backends. If there are none, it lists the best level of last resorts.
func (s *Set) findEligible(members []*fleet.Backend) {
	req := s.req
	for _, b := range members {
		switch {
		case b.Standing() != fleet.Available || req.Request.PassesOver(b): // Request.Eligibility, inlined for speed
		case b.AnswersAlone() || req.PrefillLeg || b == req.Pin:
			s.addEligible(b)
		default:
			s.pairable = append(s.pairable, b)
		}
	}
	s.addPairable()
	s.LastResort = false
	for level := fleet.LastResortFailing; level < fleet.Ineligible && len(s.Backends) == 0; level++ {
		s.addUnpaired(members, level)
		s.LastResort = len(s.Backends) > 0
	}
}

func (s *Set) addEligible(b *fleet.Backend) { s.Backends = append(s.Backends, b) }

// needsPair reports whether the backend would reject this request without a partner engine. A request that cannot be
// disaggregated, such as a tokenize request, is sent anyway, and the engine decides.
func (s *Set) needsPair(b *fleet.Backend) bool {
	_, transfer := b.Role()
	return transfer.Required && s.req.MaySplit
}

// addPairable handles the available backends that are meant for only prefill or only decode. A decode engine is
// eligible if it has a prefill partner. If that leaves the set empty, engines that can work without a partner are used.
func (s *Set) addPairable() {
	for _, b := range s.pairable {
		if role, transfer := b.Role(); role == fleet.RolePrefill && transfer.Group != "" && s.req.MaySplit {
			g := s.groupOf(transfer, true)
			g.Backends = append(g.Backends, b)
		}
	}
	for _, b := range s.pairable {
		if role, transfer := b.Role(); role != fleet.RolePrefill && s.groupOf(transfer, false) != nil {
			s.addEligible(b)
		}
	}
	if len(s.Backends) > 0 {
		return
	}
	s.Groups = nil
	s.addUnpaired(s.pairable, fleet.Eligible)
}

// addUnpaired lists the members of the given eligibility that can take the request without a partner. It uses prefill
// engines only if there are no others. The set must be empty.
func (s *Set) addUnpaired(members []*fleet.Backend, level fleet.Eligibility) {
	for _, wantPrefill := range [...]bool{false, true} {
		for _, b := range members {
			if b.IsPrefillEngine() == wantPrefill && s.req.Eligibility(b) == level && !s.needsPair(b) {
				s.addEligible(b)
			}
		}
		if len(s.Backends) > 0 {
			return
		}
	}
}

// groupOf returns the group of prefill engines for a transfer. If there is none, it creates one if create is true, and
// returns nil otherwise.
func (s *Set) groupOf(transfer fleet.Transfer, create bool) *PrefillGroup {
	for _, g := range s.Groups {
		if g.Transfer == transfer {
			return g
		}
	}
	if !create {
		return nil
	}
	s.Groups = append(s.Groups, &PrefillGroup{Transfer: transfer})
	return s.Groups[len(s.Groups)-1]
}

// AppendEngines appends capacity snapshots of the given eligible backends for a scheduler, or only of the pinned
// backend if there is one. It adds the prefill engines only under AutoMaxActive, because a fixed number of slots does
// not measure their work.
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
