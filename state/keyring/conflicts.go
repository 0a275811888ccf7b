package keyring

import (
	"slices"
	"strings"
)

// Conflicts are the differences between a node's file and the keyring that no later change explains. The file has changed in them
// without effect, or nodes have started with different files. The lists are sorted.
type Conflicts struct {
	// ValidKeys are the hashes of keys that work although the file lacks them, and RevokedKeys of those that it lists in vain.
	ValidKeys, RevokedKeys []string
	// Tenants are the names of those that have other settings than in the file.
	Tenants []string
}

// Conflicts returns none for a node without a file, or before Settle.
func (r *Replica) Conflicts() (c Conflicts) {
	if !r.isSettled {
		return c
	}
	values := r.file.entries()
	for name, e := range r.entries {
		_, isIgnored := slices.BinarySearch(r.own.Ignored, hashOf(name))
		isFromOtherStart := e.Stamp < 0 && !r.isRevoked(strings.TrimPrefix(name, keyPrefix))
		if !isIgnored && !isFromOtherStart || !r.differs(name, values) {
			continue
		}
		switch hash, isKey := strings.CutPrefix(name, keyPrefix); {
		case !isKey:
			c.Tenants = append(c.Tenants, strings.TrimPrefix(name, tenantPrefix))
		case r.isRevoked(hash):
			c.RevokedKeys = append(c.RevokedKeys, hash)
		default:
			c.ValidKeys = append(c.ValidKeys, hash)
		}
	}
	slices.Sort(c.ValidKeys)
	slices.Sort(c.RevokedKeys)
	slices.Sort(c.Tenants)
	return c
}

// differs compares a key's validity, or a tenant's settings, with the node's file. values are that file's entries.
func (r *Replica) differs(name string, values map[string]string) bool {
	if hash, isKey := strings.CutPrefix(name, keyPrefix); isKey {
		return r.own.has(hashOf(name)) == r.isRevoked(hash)
	}
	return strings.HasPrefix(name, tenantPrefix) && r.get(name).Value != values[name]
}

// pruneIgnored leaves those of listing.Ignored that still differ, sorted.
func (r *Replica) pruneIgnored() {
	if len(r.own.Ignored) == 0 {
		return
	}
	values, names := r.file.entries(), r.namesByID()
	slices.Sort(r.own.Ignored)
	r.own.Ignored = slices.DeleteFunc(slices.Compact(r.own.Ignored), func(entry id) bool { return !r.differs(names[entry], values) })
}
