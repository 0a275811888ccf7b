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
	r.revoke(hash, now.UnixMilli(), true)
	r.trim()
}

// Restore ends a key's revocation by a command.
func (r *Replica) Restore(hash string) { r.restore(hash) }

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
	isCopy := r.isCopyFromPeer(next)
	r.file, r.own = f, next
	r.applyChanges(before, now, func(name, value string) {
		r.set(name, value, now)
		switch hash, isKey := strings.CutPrefix(name, keyPrefix); {
		case !isKey, before.has(hashOf(name)), !r.isRevoked(hash):
		case r.isRevokedByCommand(hash), isCopy, slices.Contains(next.Stale, hashOf(name)): // the line is a leftover, and nobody has meant to add the key
			next.Ignored = append(next.Ignored, hashOf(name))
		default:
			r.restore(hash)
		}
	})
	r.pruneIgnored()
	r.record(now)
}

// isCopyFromPeer reports whether a file is that of another node, and this node has never had it.
func (r *Replica) isCopyFromPeer(l *listing) bool {
	if !r.isKnownVersion(l) || slices.Contains(l.Earlier, l.version()) {
		return false
	}
	closest := r.closestFile(l)
	return closest != nil && closest.version() == l.version()
}

// applyChanges revokes the keys that have left the node's file since a listing, and calls change for each other entry that differs.
func (r *Replica) applyChanges(before *listing, now int64, change func(name, value string)) {
	values, names := r.file.entries(), r.namesByID()
	var removed, stale []id
	for _, entry := range r.own.changesSince(before) {
		name := names[entry]
		switch hash, isKey := strings.CutPrefix(name, keyPrefix); {
		case name == "", r.own.has(entry) && values[name] == "": // trimmed, or unread
		case isKey && !r.own.has(entry):
			if removed = append(removed, entry); r.isRevoked(hash) {
				stale = append(stale, entry)
			}
			r.revoke(hash, now, false)
		default:
			change(name, values[name])
		}
	}
	r.own.noteRemoved(removed, stale)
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
	r.sequence++ // Conflicts may have changed
	now, previous := at.UnixMilli(), r.fileOf(r.node)
	if previous == nil {
		if closest := r.closestFile(r.own); closest != nil && r.isEditOf(closest) {
			r.predecessor = closest
		}
		r.record(now)
		return
	}
	r.own = newListing(r.file, previous.listing, now)
	switch changed := r.own.changesSince(previous.listing); {
	case len(changed) == 0:
		r.own = previous.listing
	case r.isEditOf(previous):
		r.applyOfflineEdit(previous, now)
	default:
		r.own.Ignored = append(r.own.Ignored, changed...)
		r.pruneIgnored() // another node may have had the same changes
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

// closestFile returns the recorded file that differs least from one, or nil.
func (r *Replica) closestFile(to *listing) (closest *recordedFile) {
	fewest := 0
	for _, name := range slices.Sorted(maps.Keys(r.entries)) {
		node, isFile := strings.CutPrefix(name, filePrefix)
		if other := r.fileOf(node); isFile && other != nil {
			changes := len(to.changesSince(other.listing))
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
