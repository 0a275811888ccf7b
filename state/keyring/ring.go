package keyring

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"
)

// Entry is one replicated value. Its JSON form passes between nodes, and is part of the state directory's format.
type Entry struct {
	// Name begins with one of the prefixes below.
	Name string `json:"name"`
	// Value is "" for a tenant or a setting that was removed.
	Value string `json:"value,omitempty"`
	// Stamp orders the versions of an entry: the highest wins. It is the time of the change in Unix
	// milliseconds, raised above the version that it replaces. What a first file has added has the
	// negative time, so it loses to every change and to any earlier first file.
	Stamp int64 `json:"stamp"`
}

// The prefixes of an Entry.Name.
const (
	tenantPrefix  = "tenant "  // and the tenant's name
	settingPrefix = "setting " // and a tenant's name, a space and a setting's path
	keyPrefix     = "key "     // and the key's hash
	revokedPrefix = "revoked " // and the key's hash; see revocation
	filePrefix    = "file "    // and a node's name; the Value is that node's listing
	// versionPrefix marks the history of files that format 1 of the state directory may contain.
	// Such entries are dropped.
	versionPrefix = "version "
)

// Anonymous stands among the hashes of keys for the access without a key.
const Anonymous = "anonymous"

func (e *Entry) replaces(other *Entry) bool {
	return cmp.Or(cmp.Compare(e.Stamp, other.Stamp), strings.Compare(e.Value, other.Value)) > 0
}

func (e *Entry) hash() uint64 { return hashOf(fmt.Sprint(e.Stamp, " ", e.Name, "\n", e.Value)) }

func hashOf(text string) uint64 {
	sum := sha256.Sum256([]byte(text))
	return binary.LittleEndian.Uint64(sum[:])
}

// ring is the set of entries.
type ring struct {
	entries map[string]*storedEntry
	// sequence counts the changes of this copy, and digest is the same for copies with the same entries.
	sequence, digest uint64

	// The fields below follow from the entries, so that a command need not read them all.
	active Contents
	// revokedKeys is like active.Keys. changedKeys are the keys for the next TakeChanges.
	revokedKeys, changedKeys map[string]string
	// log has the entries by their sequence, and some that were replaced.
	log []*storedEntry
	// settings has the paths of each tenant's setting entries.
	settings map[string][]string
	// bounded counts the entries that trim may drop, by their prefix.
	bounded map[string]int
}

type storedEntry struct {
	Entry
	sequence   uint64
	isReplaced bool
}

// Contents are tenants by their names, and keys by their hashes, each with its value.
type Contents struct{ Tenants, Keys map[string]string }

func newRing() ring {
	return ring{
		entries: make(map[string]*storedEntry), settings: make(map[string][]string), bounded: make(map[string]int),
		active:      Contents{Tenants: make(map[string]string), Keys: make(map[string]string)},
		revokedKeys: make(map[string]string), changedKeys: make(map[string]string),
	}
}

// get returns the zero value for an unknown name.
func (r *ring) get(name string) Entry {
	if e := r.entries[name]; e != nil {
		return e.Entry
	}
	return Entry{}
}

// merge keeps the entry if it is newer than the known one. It combines revocations.
func (r *ring) merge(e Entry) {
	known := r.entries[e.Name]
	if known != nil && strings.HasPrefix(e.Name, revokedPrefix) {
		e = joinRevocations(e, known.Entry)
	}
	if known != nil && !e.replaces(&known.Entry) || strings.HasPrefix(e.Name, versionPrefix) {
		return
	}
	r.forget(e.Name)
	r.sequence++
	r.digest ^= e.hash()
	r.entries[e.Name] = &storedEntry{Entry: e, sequence: r.sequence}
	r.log = append(r.log, r.entries[e.Name])
	if len(r.log) > 2*len(r.entries) {
		r.log = slices.DeleteFunc(r.log, func(e *storedEntry) bool { return e.isReplaced })
	}
	r.bounded[boundOf(&e)]++
	r.index(e.Name)
}

func (r *ring) forget(name string) {
	if known := r.entries[name]; known != nil {
		r.digest ^= known.hash()
		r.bounded[boundOf(&known.Entry)]--
		*known = storedEntry{sequence: known.sequence, isReplaced: true}
		delete(r.entries, name)
	}
}

// set changes an entry, whatever the clocks of earlier changes have said.
func (r *ring) set(name, value string, now int64) {
	r.merge(Entry{name, value, max(now, r.get(name).Stamp+1)})
}

// index updates the active contents after a change of an entry.
func (r *ring) index(name string) {
	switch kind, subject, _ := strings.Cut(name, " "); kind + " " {
	case keyPrefix, revokedPrefix:
		delete(r.active.Keys, subject)
		delete(r.revokedKeys, subject)
		if value := r.Key(subject); value != "" && r.isRevoked(subject) {
			r.revokedKeys[subject] = value
		} else if value != "" {
			r.active.Keys[subject] = value
		}
		r.changedKeys[subject] = r.active.Keys[subject]
	case tenantPrefix:
		r.indexTenant(subject)
	case settingPrefix:
		tenant, path, _ := strings.Cut(subject, " ")
		if !slices.Contains(r.settings[tenant], path) {
			r.settings[tenant] = append(r.settings[tenant], path)
		}
		r.indexTenant(tenant)
	}
}

// The bounds of what a ring remembers of the past.
const (
	maxRemoved = 1 << 16 // keys, and as many tenants
	maxFiles   = 80
)

var bounds = map[string]int{revokedPrefix: maxRemoved, tenantPrefix: maxRemoved, filePrefix: maxFiles}

// boundOf returns the key of the bound that an entry counts toward, or "".
func boundOf(e *Entry) string {
	switch {
	case e.IsRevocation() && e.Name != revokedPrefix+Anonymous:
		return revokedPrefix
	case strings.HasPrefix(e.Name, tenantPrefix) && e.Value == "":
		return tenantPrefix
	case strings.HasPrefix(e.Name, filePrefix):
		return filePrefix
	}
	return ""
}

// trim drops the oldest entries beyond the bounds. Nodes with the same entries drop the same ones.
func (r *ring) trim() {
	for prefix, most := range bounds {
		if r.bounded[prefix] <= most {
			continue
		}
		var aged []Entry
		for _, e := range r.entries {
			if boundOf(&e.Entry) == prefix {
				aged = append(aged, Entry{Name: e.Name, Stamp: e.changedAt()})
			}
		}
		slices.SortFunc(aged, func(a, b Entry) int { return cmp.Or(cmp.Compare(b.Stamp, a.Stamp), strings.Compare(a.Name, b.Name)) })
		for _, old := range aged[most:] {
			r.drop(prefix, strings.TrimPrefix(old.Name, prefix))
		}
	}
}

// drop forgets an entry together with those that depend on it.
func (r *ring) drop(prefix, subject string) {
	r.forget(prefix + subject)
	switch prefix {
	case revokedPrefix:
		r.forget(keyPrefix + subject)
		delete(r.revokedKeys, subject)
	case tenantPrefix:
		for _, path := range r.settings[subject] {
			r.forget(settingName(subject, path))
		}
		delete(r.settings, subject)
	}
}

// Sequence counts the changes of this replica.
func (r *ring) Sequence() uint64 { return r.sequence }

// Digest is the same for replicas with the same entries.
func (r *ring) Digest() uint64 { return r.digest }

// Since returns the entries that have changed after a Sequence, in the order of those changes.
func (r *ring) Since(sequence uint64) []Entry {
	first, _ := slices.BinarySearchFunc(r.log, sequence+1, func(e *storedEntry, s uint64) int { return cmp.Compare(e.sequence, s) })
	list := make([]Entry, 0, len(r.log)-first)
	for _, e := range r.log[first:] {
		if !e.isReplaced {
			list = append(list, e.Entry)
		}
	}
	return list
}

// TakeChanges returns all tenants that exist, and the keys that have changed since its last call. A
// revoked key has the value "". A key's tenant may be missing.
func (r *ring) TakeChanges() Contents {
	changes := Contents{maps.Clone(r.active.Tenants), r.changedKeys}
	r.changedKeys = make(map[string]string)
	return changes
}

// Key returns a key's value whether or not it is revoked, and "" for an unknown key.
func (r *ring) Key(hash string) string { return r.get(keyPrefix + hash).Value }

// RevokedKeys yields the hash and the value of each revoked key.
func (r *ring) RevokedKeys() iter.Seq2[string, string] { return maps.All(r.revokedKeys) }
