package keyring

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// Entry is one replicated value. Its JSON form passes between nodes, and is part of the state directory's format.
type Entry struct {
	// Name begins with one of the prefixes below.
	Name string `json:"name"`
	// Value is "" for a tenant that was removed.
	Value string `json:"value,omitempty"`
	// Stamp orders the versions of an entry: the highest wins. It is the time of the change in Unix milliseconds, raised above the
	// version that it replaces. What a start has added has the negative time, so it loses to every change and to any earlier start.
	Stamp int64 `json:"stamp"`
}

// The prefixes of an Entry.Name.
const (
	tenantPrefix = "tenant "
	keyPrefix    = "key " // and the key's hash
	// revokedPrefix is followed by a key's hash. The Stamp counts revocations and restorations, and is odd while the key is revoked. So
	// no wrong clock can restore a key, and a revocation wins over a restoration that has not seen it. The Value is the time,
	// followed by commandMark if a command has revoked the key.
	revokedPrefix = "revoked "
	// filePrefix is followed by a node's name. The Value is that node's listing.
	filePrefix = "file "
	// versionPrefix is followed by the digest of a file that some node has had.
	versionPrefix = "version "
)

func (e *Entry) replaces(other *Entry) bool {
	return cmp.Or(cmp.Compare(e.Stamp, other.Stamp), strings.Compare(e.Value, other.Value)) > 0
}

// IsRevocation reports whether the entry says that a key is revoked.
func (e *Entry) IsRevocation() bool {
	return strings.HasPrefix(e.Name, revokedPrefix) && e.Stamp%2 == 1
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
}

type storedEntry struct {
	Entry
	sequence uint64
}

// get returns the zero value for an unknown name.
func (r *ring) get(name string) Entry {
	if e := r.entries[name]; e != nil {
		return e.Entry
	}
	return Entry{}
}

// merge keeps the entry if it is newer than the known one.
func (r *ring) merge(e Entry) {
	if known := r.entries[e.Name]; known != nil && !e.replaces(&known.Entry) {
		return
	}
	r.forget(e.Name)
	r.sequence++
	r.digest ^= e.hash()
	r.entries[e.Name] = &storedEntry{e, r.sequence}
}

func (r *ring) forget(name string) {
	if known := r.entries[name]; known != nil {
		r.digest ^= known.hash()
		delete(r.entries, name)
	}
}

// set changes an entry, whatever the clocks of earlier changes have said.
func (r *ring) set(name, value string, now int64) {
	r.merge(Entry{name, value, max(now, r.get(name).Stamp+1)})
}

func (r *ring) isRevoked(hash string) bool { return r.get(revokedPrefix+hash).Stamp%2 == 1 }

// revoke also counts for a key that is revoked already, since a node in another partition may have restored it.
func (r *ring) revoke(hash string, now int64, isCommand bool) {
	count, value := r.get(revokedPrefix+hash).Stamp, strconv.FormatInt(now, 10)
	if isCommand || r.isRevokedByCommand(hash) {
		value += commandMark
	}
	r.merge(Entry{revokedPrefix + hash, value, count + 1 + count%2})
}

const commandMark = " command"

func (r *ring) isRevokedByCommand(hash string) bool {
	return strings.HasSuffix(r.get(revokedPrefix+hash).Value, commandMark)
}

func (r *ring) restore(hash string) {
	if r.isRevoked(hash) {
		r.merge(Entry{Name: revokedPrefix + hash, Stamp: r.get(revokedPrefix+hash).Stamp + 1})
	}
}

// The bounds of what a ring remembers of the past.
const (
	maxRemoved  = 1 << 16 // keys, and as many tenants
	maxVersions = 1 << 12
	maxFiles    = 80
)

// trim drops the oldest entries beyond the bounds. Nodes with the same entries drop the same ones.
func (r *ring) trim() {
	if len(r.entries) <= maxFiles {
		return
	}
	type aged struct {
		name string
		time int64
	}
	var revoked, removed, versions, files []aged
	for name, e := range r.entries {
		switch {
		case e.IsRevocation():
			at, _ := strconv.ParseInt(strings.TrimSuffix(e.Value, commandMark), 10, 64) // an unreadable one is the oldest
			revoked = append(revoked, aged{name, at})
		case strings.HasPrefix(name, tenantPrefix) && e.Value == "":
			removed = append(removed, aged{name, e.Stamp})
		case strings.HasPrefix(name, versionPrefix):
			versions = append(versions, aged{name, e.Stamp})
		case strings.HasPrefix(name, filePrefix):
			files = append(files, aged{name, e.Stamp})
		}
	}
	keepNewest := func(list []aged, most int) {
		if len(list) <= most {
			return
		}
		slices.SortFunc(list, func(a, b aged) int { return cmp.Or(cmp.Compare(b.time, a.time), strings.Compare(a.name, b.name)) })
		for _, old := range list[most:] {
			r.forget(old.name)
			if hash, isKey := strings.CutPrefix(old.name, revokedPrefix); isKey {
				r.forget(keyPrefix + hash)
			}
		}
	}
	keepNewest(revoked, maxRemoved)
	keepNewest(removed, maxRemoved)
	keepNewest(versions, maxVersions)
	keepNewest(files, maxFiles)
}

// Sequence counts the changes of this replica.
func (r *ring) Sequence() uint64 { return r.sequence }

// Digest is the same for replicas with the same entries.
func (r *ring) Digest() uint64 { return r.digest }

// Since returns the entries that have changed after a Sequence, in the order of those changes.
func (r *ring) Since(sequence uint64) []Entry {
	var changed []*storedEntry
	for _, e := range r.entries {
		if e.sequence > sequence {
			changed = append(changed, e)
		}
	}
	slices.SortFunc(changed, func(a, b *storedEntry) int { return cmp.Compare(a.sequence, b.sequence) })
	list := make([]Entry, len(changed))
	for i, e := range changed {
		list[i] = e.Entry
	}
	return list
}

// Contents are tenants by their names, and keys by their hashes, each with its value.
type Contents struct{ Tenants, Keys map[string]string }

// Active returns the tenants that exist and the keys that are not revoked. A key's tenant may be missing.
func (r *ring) Active() Contents {
	c := Contents{Tenants: make(map[string]string), Keys: make(map[string]string)}
	for name, e := range r.entries {
		if tenant, isTenant := strings.CutPrefix(name, tenantPrefix); isTenant && e.Value != "" {
			c.Tenants[tenant] = e.Value
		} else if hash, isKey := strings.CutPrefix(name, keyPrefix); isKey && !r.isRevoked(hash) {
			c.Keys[hash] = e.Value
		}
	}
	return c
}

// Keys returns the value of each known key by its hash, whether or not it is revoked.
func (r *ring) Keys() map[string]string {
	keys := make(map[string]string)
	for name, e := range r.entries {
		if hash, isKey := strings.CutPrefix(name, keyPrefix); isKey {
			keys[hash] = e.Value
		}
	}
	return keys
}
