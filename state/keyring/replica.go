package keyring

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"
)

// Replica is one node's copy of the keyring, with what that node knows of its own keys file.
type Replica struct {
	ring
	node string

	// file and own describe the node's keys file. They are nil without one.
	file *File
	own  *listing
	// isSettled says that the file of the start has been compared with the node's previous one.
	isSettled bool
	// predecessor is the file of another node that the node's first file will replace once that node is gone; nil for none.
	predecessor *recordedFile
}

// recordedFile is a node's listing, and when it was recorded.
type recordedFile struct {
	*listing
	stamp int64
}

// NewReplica returns an empty replica for the node of that name.
func NewReplica(node string) *Replica {
	return &Replica{ring: ring{entries: make(map[string]*storedEntry)}, node: node}
}

// Merge adds the entries of a peer, or of the state directory.
func (r *Replica) Merge(entries []Entry, now time.Time) {
	for _, e := range entries {
		r.merge(e)
	}
	r.trim()
	if name := filePrefix + r.node; r.isSettled && r.get(name).Value != "" && r.get(name).Value != r.own.encode() {
		r.record(now.UnixMilli()) // an earlier run of this node had a faster clock
	}
}

// Stored returns all entries for the state directory. Those of a node that is not settled include its file, so that the next start can
// find an edit even if this node never hears a peer.
func (r *Replica) Stored() []Entry {
	entries := r.Since(0)
	if r.own != nil && !r.isSettled && !r.KnowsOwnFile() {
		entries = append(entries, Entry{filePrefix + r.node, r.own.encode(), r.own.Modified}, Entry{Name: versionPrefix + r.own.version(), Stamp: r.own.Modified})
	}
	return entries
}

// AddKey adds a key by a command.
func (r *Replica) AddKey(hash, value string, now time.Time) {
	r.set(keyPrefix+hash, value, now.UnixMilli())
}

// Revoke revokes a key by a command.
func (r *Replica) Revoke(hash string, now time.Time) {
	r.revoke(hash, now.UnixMilli())
	r.trim()
}

// AdoptRevocations revokes those keys that isRevoked names, unless the keyring has revoked or restored them before.
func (r *Replica) AdoptRevocations(isRevoked func(hash string) bool, now time.Time) {
	for _, hash := range slices.Sorted(maps.Keys(r.Keys())) {
		if r.entries[revokedPrefix+hash] == nil && isRevoked(hash) {
			r.revoke(hash, now.UnixMilli())
		}
	}
}

// KnowsOwnFile reports whether the keyring has a file of this node.
func (r *Replica) KnowsOwnFile() bool { return r.entries[filePrefix+r.node] != nil }

// ReadFile takes the node's keys file. The first call is the node's start, and Settle must follow it. Each further call is an edit.
func (r *Replica) ReadFile(f *File, at time.Time) {
	now := at.UnixMilli()
	if r.own == nil {
		r.file, r.own = f, newListing(f, nil, now)
		for name, value := range f.entries() {
			r.merge(Entry{name, value, -now})
		}
		return
	}
	r.Settle(at)
	before, next := r.own, newListing(f, r.own, now)
	if next.version() == before.version() {
		return
	}
	isCopy := r.isKnownVersion(next)
	r.file, r.own = f, next
	r.applyChanges(before, now, func(name, value string) {
		r.set(name, value, now)
		// A copy of an older file may arrive late, so it restores only what this node's own file has had and dropped.
		if hash, isKey := strings.CutPrefix(name, keyPrefix); isKey && !before.has(hashOf(name)) && (!isCopy || slices.Contains(next.Dropped, hashOf(name))) {
			r.restore(hash)
		}
	})
	r.record(now)
}

// applyChanges revokes the keys that have left the node's file since a listing, and calls change for each other entry that differs.
func (r *Replica) applyChanges(before *listing, now int64, change func(name, value string)) {
	values, names := r.file.entries(), r.namesByID()
	var dropped []id
	for _, entry := range r.own.changesSince(before) {
		name := names[entry]
		switch hash, isKey := strings.CutPrefix(name, keyPrefix); {
		case name == "", r.own.has(entry) && values[name] == "": // trimmed, or unread
		case isKey && !r.own.has(entry):
			r.revoke(hash, now)
			dropped = append(dropped, entry)
		default:
			change(name, values[name])
		}
	}
	r.own.noteDropped(dropped)
}

// namesByID covers the keyring and the node's file.
func (r *Replica) namesByID() map[id]string {
	names := make(map[id]string, len(r.entries))
	for name := range r.entries {
		names[hashOf(name)] = name
	}
	for name := range r.file.entries() {
		names[hashOf(name)] = name
	}
	return names
}

func (r *Replica) isKnownVersion(l *listing) bool { return r.entries[versionPrefix+l.version()] != nil }

// record tells the cluster which file the node has.
func (r *Replica) record(now int64) {
	if value := r.own.encode(); r.get(filePrefix+r.node).Value != value {
		r.set(filePrefix+r.node, value, now)
		r.set(versionPrefix+r.own.version(), "", now)
		r.trim()
	}
}

// Settle applies what was changed in the node's file while the node was stopped. Call it once the replica has merged what the cluster
// remembers. It does nothing without a file, or a second time.
func (r *Replica) Settle(at time.Time) {
	if r.own == nil || r.isSettled {
		return
	}
	r.isSettled = true
	now, previous := at.UnixMilli(), r.fileOf(r.node)
	if previous == nil {
		if closest := r.closestFile(); closest != nil && r.isEditOf(closest) {
			r.predecessor = closest
		}
		r.record(now)
		return
	}
	r.own = newListing(r.file, previous.listing, now)
	r.own.Ignored = r.own.changesSince(previous.listing)
	if len(r.own.Ignored) == 0 {
		r.own = previous.listing
	} else if r.isEditOf(previous) {
		r.applyOfflineEdit(previous, now)
	}
	r.record(now)
}

// fileOf returns nil for a node without a recorded file.
func (r *Replica) fileOf(node string) *recordedFile {
	e := r.get(filePrefix + node)
	if l := readListing(e.Value); l != nil {
		return &recordedFile{l, e.Stamp}
	}
	return nil
}

// closestFile returns the recorded file that differs least from the node's own, or nil.
func (r *Replica) closestFile() (closest *recordedFile) {
	fewest := 0
	for _, name := range slices.Sorted(maps.Keys(r.entries)) {
		node, isFile := strings.CutPrefix(name, filePrefix)
		if other := r.fileOf(node); isFile && other != nil {
			changes := len(r.own.changesSince(other.listing))
			if closest == nil || cmp.Or(cmp.Compare(fewest, changes), cmp.Compare(other.stamp, closest.stamp)) > 0 {
				closest, fewest = other, changes
			}
		}
	}
	return closest
}

// isEditOf reports whether the file of the start was made by editing another. A backup is a version that the cluster has had, or it is
// older than the other file, or it brings back a revoked key. A file that has nothing in common with the other belongs to another cluster.
func (r *Replica) isEditOf(other *recordedFile) bool {
	for hash := range r.file.Keys {
		if r.isRevoked(hash) && !other.has(hashOf(keyPrefix+hash)) {
			return false
		}
	}
	return !r.isKnownVersion(r.own) && r.own.Modified >= other.Modified && r.own.isRelated(other.listing)
}

// applyOfflineEdit applies the changes since another file. They lose to what was changed after the file was written.
func (r *Replica) applyOfflineEdit(before *recordedFile, now int64) {
	stamp := max(r.own.Modified, before.stamp+1)
	r.applyChanges(before.listing, now, func(name, value string) { r.merge(Entry{name, value, stamp}) })
	r.own.Ignored = nil
}

// HasPredecessor reports whether ReplacePredecessor still has work to do.
func (r *Replica) HasPredecessor() bool { return r.predecessor != nil }

// ReplacePredecessor applies a new node's file as an edit of the most similar one in the cluster, once no running node has that one any
// more. That is how hosts and pods are replaced under new names. While both run, the cluster has the entries of both files.
func (r *Replica) ReplacePredecessor(running []string, now time.Time) {
	if r.predecessor == nil {
		return
	}
	for _, node := range running {
		if other := r.fileOf(node); other != nil && other.version() == r.predecessor.version() {
			return
		}
	}
	r.applyOfflineEdit(r.predecessor, now.UnixMilli())
	r.predecessor = nil
	r.record(now.UnixMilli())
}

// Ignored counts what a start has not applied of the changes in its file, because the file seemed to be old or foreign.
type Ignored struct {
	// ValidKeys have left the file and are still valid, RevokedKeys have entered it and stay revoked, and Tenants differ from the file.
	ValidKeys, RevokedKeys, Tenants int
}

// Ignored counts only the differences that still exist. The next edit of the file ends them all.
func (r *Replica) Ignored() (count Ignored) {
	if !r.isSettled || len(r.own.Ignored) == 0 {
		return count
	}
	values, names := r.file.entries(), r.namesByID()
	for _, entry := range r.own.Ignored {
		name := names[entry]
		switch hash, isKey := strings.CutPrefix(name, keyPrefix); {
		case !isKey && r.get(name).Value != values[name]:
			count.Tenants++
		case isKey && r.own.has(entry) && r.isRevoked(hash):
			count.RevokedKeys++
		case isKey && !r.own.has(entry) && !r.isRevoked(hash):
			count.ValidKeys++
		}
	}
	return count
}
