package keyring

import (
	"maps"
	"slices"
	"strings"
)

// Conflicts are the differences between a node's file and the keyring that no later change
// explains. The file has changed in them without its full effect, or nodes have started with
// different files. The lists are sorted.
type Conflicts struct {
	// ValidKeys are the hashes of keys that work although the file lacks them. RevokedKeys are listed
	// in the file, and don't work.
	ValidKeys, RevokedKeys []string
	// Tenants are the names of those that have other settings than in the file.
	Tenants []string
}

// Conflicts returns none for a node without a file.
func (r *Replica) Conflicts() (c Conflicts) {
	if r.file == nil {
		return c
	}
	for _, name := range r.suspects() {
		switch hash, isKey := strings.CutPrefix(name, keyPrefix); {
		case !r.differs(name):
		case !isKey:
			c.Tenants = append(c.Tenants, strings.TrimPrefix(name, tenantPrefix))
		case r.file.Keys[hash] != "":
			c.RevokedKeys = append(c.RevokedKeys, hash)
		default:
			c.ValidKeys = append(c.ValidKeys, hash)
		}
	}
	return c
}

// suspects returns the sorted names of the entries that are conflicts if they differ from the file.
func (r *Replica) suspects() []string {
	names := slices.Clone(r.unapplied)
	for hash := range r.active.Keys {
		if r.file.Keys[hash] == "" && r.get(keyPrefix+hash).Stamp < 0 {
			names = append(names, keyPrefix+hash)
		}
	}
	for tenant := range r.file.Tenants {
		if r.get(tenantPrefix+tenant).Stamp < 0 && len(r.settings[tenant]) == 0 {
			names = append(names, tenantPrefix+tenant)
		}
	}
	if slices.ContainsFunc(r.openRevocations(Anonymous), func(v revocation) bool { return v.origin == byFounder }) {
		names = append(names, keyPrefix+Anonymous)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// differs compares whether a key works, or a tenant's settings, with the node's file.
func (r *Replica) differs(name string) bool {
	kind, subject, _ := strings.Cut(name, " ")
	switch {
	case slices.Contains(r.file.Unread, subject):
		return false
	case kind+" " == keyPrefix:
		value := r.active.Keys[subject]
		return (r.file.Keys[subject] != "") != (value != "" && r.active.Tenants[tenantOf(value)] != "")
	}
	value := r.active.Tenants[subject]
	return value != r.file.Tenants[subject] && !maps.Equal(settingsOf(value, r.file.Defaults), r.statedSettings(subject))
}
