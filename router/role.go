package router

import "slices"

// Role says which half of a request a backend takes.
type Role uint8

// The roles. RoleBoth and RoleDecode write answers, alone or after a backend of RolePrefill
// has computed the prompt. RolePrefill gets a whole request only if no other is left.
const (
	RoleBoth Role = iota
	RolePrefill
	RoleDecode
)

var roleNames = [...]string{"both", "prefill", "decode"}

// String is the name used in configuration and status.
func (r Role) String() string { return roleNames[r] }

// ParseRole reads a role's name; false for anything else.
func ParseRole(name string) (Role, bool) {
	i := slices.Index(roleNames[:], name)
	return Role(max(i, 0)), i >= 0
}

// Transfer says with which backends one can exchange its KV cache. The zero value means none.
type Transfer struct {
	// Group is equal for engines that work together: the same protocol and version.
	Group string
	// Required marks an engine that can't generate an answer alone, as SGLang's with a role.
	Required bool
}

// pairing is a backend's part in split requests.
type pairing struct {
	role     Role
	transfer Transfer
}

// SetRole sets the backend's part in split requests, for decisions from now on.
func (b *Backend) SetRole(role Role, transfer Transfer) {
	if p := (pairing{role, transfer}); p != (pairing{}) {
		b.pairing.Store(&p)
	} else {
		b.pairing.Store(nil)
	}
}

// Role returns what SetRole has set.
func (b *Backend) Role() (Role, Transfer) {
	if p := b.pairing.Load(); p != nil {
		return p.role, p.transfer
	}
	return RoleBoth, Transfer{}
}

// answersAlone reports whether the backend is meant for whole requests.
func (b *Backend) answersAlone() bool {
	p := b.pairing.Load()
	return p == nil || p.role != RolePrefill && !p.transfer.Required
}

// needsPair reports whether the backend would refuse this request without a partner.
// Requests that are never split, such as for tokenizing, are the engine's to judge.
func (q *selection) needsPair(b *Backend) bool {
	_, transfer := b.Role()
	return transfer.Required && q.req.MaySplit
}

// addPairable decides on the available backends that are not meant for whole requests. A
// decode engine is eligible if it has a partner, a prefill engine if nothing else is.
func (q *selection) addPairable() {
	for _, b := range q.pairable {
		if role, transfer := b.Role(); role == RolePrefill && transfer.Group != "" && q.req.MaySplit {
			q.groupOf(transfer, true).add(b)
		}
	}
	for _, b := range q.pairable {
		if role, transfer := b.Role(); role != RolePrefill && q.groupOf(transfer, false) != nil {
			q.addEligible(b)
		}
	}
	if len(q.eligible) > 0 {
		return
	}
	q.groups = nil
	q.addUnpaired(q.pairable, Eligible)
}

// addUnpaired lists the members of one eligibility that take the request without a partner. As in countSlots,
// prefill engines count only if no other is left. The list must be empty.
func (q *selection) addUnpaired(members []*Backend, level Eligibility) {
	for _, wantPrefill := range [...]bool{false, true} {
		for _, b := range members {
			if isPrefillEngine(b) == wantPrefill && q.req.Eligibility(b) == level && !q.needsPair(b) {
				q.addEligible(b)
			}
		}
		if len(q.eligible) > 0 {
			return
		}
	}
}
