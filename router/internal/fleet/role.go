package fleet

import (
	"slices"

	"kvca/internal/admission"
)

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

// AnswersAlone reports whether the backend is meant for whole requests.
func AnswersAlone(b *Backend) bool {
	p := b.pairing.Load()
	return p == nil || p.role != RolePrefill && !p.transfer.Required
}

// IsPrefillEngine reports whether b has RolePrefill.
func IsPrefillEngine(b *Backend) bool {
	role, _ := b.Role()
	return role == RolePrefill
}

// RoleWithPartner returns the role in admission of an engine with that transfer, beside a prefill engine.
func (f *Fleet) RoleWithPartner(t Transfer) admission.Role {
	switch {
	case t.Required || f.cfg.SplitsAlways:
		return admission.Decode
	case f.cfg.SplitsNever:
		return admission.Whole
	}
	return admission.Either
}

// SplitsAll reports whether prefill engines compute all prompts of a model with these backends. Only their caches
// can then save any work.
func (f *Fleet) SplitsAll(members []*Backend) bool {
	return slices.ContainsFunc(members, IsPrefillEngine) &&
		(f.cfg.SplitsAlways || !slices.ContainsFunc(members, AnswersAlone))
}
