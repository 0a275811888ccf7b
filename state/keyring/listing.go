package keyring

import (
	"encoding/binary"
	"encoding/json"
	"maps"
	"slices"
	"strconv"
	"time"
)

// File is one version of a node's keys file.
type File struct {
	Contents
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

// id is the hash of an Entry.Name.
type id = uint64

// The bounds of listing.Stale, which is what a full keys file has, and of listing.Earlier.
const (
	maxStale   = 10_000
	maxEarlier = 64
)

// listing is what the cluster remembers of a node's file: enough to find what another version changes.
type listing struct {
	// values has the hash of each entry's value.
	values map[id]uint64
	// Packed is values as they are stored: 16 bytes for each entry, sorted.
	Packed []byte `json:"entries"`
	// Modified is File.Modified in Unix milliseconds.
	Modified int64 `json:"modified"`
	// Stale are the latest keys that were revoked already when they left this node's file.
	Stale []id `json:"stale,omitempty"`
	// Earlier are the latest versions that this node has had.
	Earlier []string `json:"earlier,omitempty"`
	// Ignored are the entries in which the file has changed without effect.
	Ignored []id `json:"ignored,omitempty"`
}

// newListing describes a file. Its unread entries keep what they had in the listing before, which may be nil.
func newListing(f *File, before *listing, now int64) *listing {
	l := &listing{values: make(map[id]uint64), Modified: min(f.Modified.UnixMilli(), now)}
	if before != nil {
		l.Stale, l.Ignored = slices.Clone(before.Stale), slices.Clone(before.Ignored)
		l.Earlier = append(slices.Clone(before.Earlier[max(len(before.Earlier)+1-maxEarlier, 0):]), before.version())
		for _, name := range f.Unread {
			for _, unread := range [...]id{hashOf(tenantPrefix + name), hashOf(keyPrefix + name)} {
				if value, wasListed := before.values[unread]; wasListed {
					l.values[unread] = value
				}
			}
		}
	}
	for name, value := range f.entries() {
		l.values[hashOf(name)] = hashOf(value)
	}
	for _, entry := range slices.Sorted(maps.Keys(l.values)) {
		l.Packed = binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(l.Packed, entry), l.values[entry])
	}
	return l
}

// readListing returns nil for a value that is none.
func readListing(value string) *listing {
	l := &listing{values: make(map[id]uint64)}
	if json.Unmarshal([]byte(value), l) != nil || len(l.Packed)%16 != 0 {
		return nil
	}
	for pair := range slices.Chunk(l.Packed, 16) {
		l.values[binary.LittleEndian.Uint64(pair)] = binary.LittleEndian.Uint64(pair[8:])
	}
	return l
}

func (l *listing) encode() string {
	text, _ := json.Marshal(l) // bytes and numbers: can't fail
	return string(text)
}

// version names the file's content.
func (l *listing) version() string { return strconv.FormatUint(hashOf(string(l.Packed)), 16) }

func (l *listing) has(entry id) bool {
	_, isListed := l.values[entry]
	return isListed
}

// changesSince returns the entries that were added, changed or removed, sorted.
func (l *listing) changesSince(before *listing) (changed []id) {
	for entry, value := range l.values {
		if old, wasListed := before.values[entry]; !wasListed || old != value {
			changed = append(changed, entry)
		}
	}
	for entry := range before.values {
		if !l.has(entry) {
			changed = append(changed, entry)
		}
	}
	slices.Sort(changed)
	return changed
}

// isRelated reports whether two files have a tenant or a key in common.
func (l *listing) isRelated(other *listing) bool {
	for entry := range l.values {
		if other.has(entry) {
			return true
		}
	}
	return false
}

// noteRemoved takes the keys that have left the file, sorted, and those of them that were revoked already.
func (l *listing) noteRemoved(all, stale []id) {
	l.Stale = append(slices.DeleteFunc(l.Stale, func(earlier id) bool {
		_, isRepeated := slices.BinarySearch(all, earlier)
		return isRepeated
	}), stale...)
	l.Stale = l.Stale[max(len(l.Stale)-maxStale, 0):]
}
