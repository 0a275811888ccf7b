package tenant

import (
	"github.com/dchest/siphash"

	"kvca/state/chain"
)

// Person identifies one sender within a tenant: an API key, or a person whom a trusted proxy has
// identified. Each has its own count of Tenant.PerUser, and its own share of the queue. The value
// is a keyed hash, and is the same on all nodes.
//
// A client can't choose its Person. So all requests of a tenant that have neither a key nor such a
// name share the zero value.
type Person uint64

// NamedPerson returns the person with a name that a trusted proxy has sent.
func NamedPerson(secret chain.Key, name string) Person {
	return Person(siphash.Hash(secret.K0, secret.K1, []byte("person "+name)))
}

// Person returns the person that the API key identifies, or 0 without a key. A key's fingerprint
// would be too short for this purpose: among 10,000 keys, two have the same fingerprint with a
// chance of 1 %.
func (m Match) Person(secret chain.Key) Person {
	if m.key == nil {
		return 0
	}
	return Person(siphash.Hash(secret.K0, secret.K1, m.key.digest[:]))
}

// Note returns the note of the API key, or "" without one.
func (m Match) Note() string {
	if m.key == nil {
		return ""
	}
	return m.key.note
}
