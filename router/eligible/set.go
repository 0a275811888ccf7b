// Package eligible is the first stage of a decision. It lists the backends that can take a request, and reads their facts.
//
// A model has the backends a, b and c. If b is unhealthy and the request has just failed on c, the set is a. If a then drains,
// the set is b, as a last resort. This package adds the roles of prefill and decode engines to Request.Eligibility. A further
// filter belongs in query.Request.PassesOver.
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

// Set is the backends that can take a request. Later stages name a backend by its index here.
type Set struct {
	tables *tables.Tables
	fleet  *fleet.Fleet
	req    *query.Query

	Backends []*fleet.Backend
	// Facts lie side by side: with thousands of backends, cache misses take most of the time.
	Facts []fleet.Facts
	// Numbers has each Facts.Number, as the ledger takes them.
	Numbers []state.BackendNumber
	// LastResort says that no backend was eligible, and the list holds those that may be tried anyway.
	LastResort bool
	// Slotted says that one of them has a cache of slots.
	Slotted bool
	// Groups are the available prefill engines. There are none without roles.
	Groups []*PrefillGroup

	indexes  []int32          // by a backend's number
	pairable []*fleet.Backend // available, but not meant for whole requests
}

// PrefillGroup is the available prefill engines of one Transfer.
type PrefillGroup struct {
	Transfer fleet.Transfer
	Backends []*fleet.Backend
}

// NewSet returns an empty set, which serves one decision after another.
func NewSet(t *tables.Tables, f *fleet.Fleet) Set { return Set{tables: t, fleet: f} }

// List finds those of members that can take the request, and reads their facts.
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

// limitSlots lowers the engines' slots to those that the gateway allows the request.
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

// Empty lets go of the backends, and keeps the memory.
func (s *Set) Empty() {
	clear(s.pairable)
	clear(s.Backends)
	s.pairable = s.pairable[:0]
	s.Backends = s.Backends[:0]
	s.Groups = nil
}

// IndexOf is the index among the eligible of the backend with that number, -1 if it is not eligible.
func (s *Set) IndexOf(number state.BackendNumber) int {
	if int(number) < len(s.indexes) {
		if i := int(s.indexes[number]); i < len(s.Facts) && s.Facts[i].Number == number {
			return i
		}
	}
	return -1
}

// Pinned is the index of the backend that alone can answer, -1 if there is none or it is not eligible.
func (s *Set) Pinned() int {
	if s.req.Pin == nil {
		return -1
	}
	return slices.Index(s.Backends, s.req.Pin)
}

// findEligible lists the eligible backends, or else the best of the last resorts.
func (s *Set) findEligible(members []*fleet.Backend) {
	req := s.req
	for _, b := range members {
		switch {
		case b.Standing() != fleet.Available || req.Request.PassesOver(b): // as Request.Eligibility, but inlined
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

// needsPair reports whether the backend would refuse this request without a partner.
// Requests that are never split, such as for tokenizing, are the engine's to judge.
func (s *Set) needsPair(b *fleet.Backend) bool {
	_, transfer := b.Role()
	return transfer.Required && s.req.MaySplit
}

// addPairable decides on the available backends that are not meant for whole requests. A
// decode engine is eligible if it has a partner, a prefill engine if nothing else is.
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

// addUnpaired lists the members of one eligibility that take the request without a partner.
// Prefill engines count only if no other is left. The list must be empty.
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

// groupOf returns the prefill engines of a transfer; nil if there are none and create is false.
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
