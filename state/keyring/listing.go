package keyring

import (
	"encoding/binary"
	"encoding/json"
	"maps"
	"slices"
	"time"
)

// File is one version of a node's keys file.
type File struct {
	Contents
	// Defaults has the JSON of settings that a tenant's value contains even if the file doesn't state
	// them, by their field name. Adding a tenant to a file does not set these.
	Defaults map[string]string
	// Unread are the names of tenants and the hashes of keys that the file has in entries with faults. They count as unchanged.
	Unread   []string
	Modified time.Time
}

// entries returns the file's values by Entry.Name.
func (f *File) entries() map[string]string {
	all := make(map[string]string, len(f.Tenants)+len(f.Keys))
	for name, value := range f.Tenants {
		all[tenantPrefix+name] = value
	}
	for hash, value := range f.Keys {
		all[keyPrefix+hash] = value
	}
	return all
}

// listing is what a node remembers of its file: enough to find what another version changes.
type listing struct {
	// values has the hash of each entry's value, by the hash of its name.
	values map[uint64]uint64
	// Packed is values as they are stored: 16 bytes for each entry, sorted.
	Packed []byte `json:"entries"`
	// Tenants has the value of each tenant. It may be missing in a stored listing.
	Tenants map[string]json.RawMessage `json:"tenants,omitempty"`
	// Modified is File.Modified in Unix milliseconds.
	Modified int64 `json:"modified"`
	// Unapplied names the entries that were changed in the file, and still differ from the keyring.
	Unapplied []string `json:"unapplied,omitempty"`
}

// newListing describes a file. Its unread entries keep what they had in the listing before, which may be nil.
func newListing(f *File, before *listing, now int64) *listing {
	l := &listing{values: make(map[uint64]uint64), Tenants: make(map[string]json.RawMessage), Modified: min(f.Modified.UnixMilli(), now)}
	if before != nil {
		for _, name := range f.Unread {
			for _, id := range [...]uint64{hashOf(tenantPrefix + name), hashOf(keyPrefix + name)} {
				if value, wasListed := before.values[id]; wasListed {
					l.values[id] = value
				}
			}
			if value := before.Tenants[name]; value != nil {
				l.Tenants[name] = value
			}
		}
	}
	for name, value := range f.entries() {
		l.values[hashOf(name)] = hashOf(value)
	}
	for name, value := range f.Tenants {
		l.Tenants[name] = json.RawMessage(value)
	}
	for _, id := range slices.Sorted(maps.Keys(l.values)) {
		l.Packed = binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(l.Packed, id), l.values[id])
	}
	return l
}

// readListing returns nil for a value that is none.
func readListing(value string) *listing {
	l := &listing{values: make(map[uint64]uint64)}
	if json.Unmarshal([]byte(value), l) != nil || len(l.Packed)%16 != 0 {
		return nil
	}
	for pair := range slices.Chunk(l.Packed, 16) {
		l.values[binary.LittleEndian.Uint64(pair)] = binary.LittleEndian.Uint64(pair[8:])
	}
	return l
}

func (l *listing) encode() string {
	text, _ := json.Marshal(l) // bytes, numbers and valid JSON: can't fail
	return string(text)
}

func (l *listing) has(name string) bool {
	_, isListed := l.values[hashOf(name)]
	return isListed
}

// differsIn reports whether an entry was added, changed or removed between two listings.
func (l *listing) differsIn(other *listing, name string) bool {
	id := hashOf(name)
	return l.values[id] != other.values[id]
}
