package keyring

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Replica is one node's copy of the keyring, with what that node knows of its own keys file.
type Replica struct {
	ring
	node string
	// file is nil until the node has read one in this run.
	file *File
	// lastFile is the listing of the file that the node has read last, in this run or an earlier one.
	lastFile string
	// unapplied is listing.Unapplied of lastFile.
	unapplied []string
	// asksPeers says that only the peers can have the listing of the node's previous file. The node
	// must not replace that listing before it has heard one of them.
	asksPeers bool
}

// NewReplica takes the entries and the LastFile of the node's state directory, if it has one.
func NewReplica(node string, stored []Entry, lastFile string) *Replica {
	r := &Replica{ring: newRing(), node: node}
	r.Merge(stored, time.Time{})
	r.lastFile = cmp.Or(lastFile, r.get(filePrefix+node).Value)
	r.asksPeers = r.lastFile == "" || !slices.ContainsFunc(stored, func(e Entry) bool { return e.Value == r.lastFile })
	return r
}

// LastFile returns what the next start needs to find the changes in the node's file, or "".
func (r *Replica) LastFile() string { return r.lastFile }

// Merge adds the entries of a peer.
func (r *Replica) Merge(entries []Entry, now time.Time) {
	for _, e := range entries {
		r.merge(e)
	}
	r.publishListing(now.UnixMilli()) // an earlier run of this node may have had a faster clock
}

// AdoptRevocations takes the revocations among the entries of another keyring. Whether clients need a
// key is each keyring's own choice.
func (r *Replica) AdoptRevocations(entries []Entry) {
	for _, e := range entries {
		if e.IsRevocation() && e.Name != revokedPrefix+Anonymous {
			r.merge(e)
		}
	}
}

// AddKey adds a key by a command.
func (r *Replica) AddKey(hash, value string, now time.Time) {
	r.set(keyPrefix+hash, value, now.UnixMilli())
}

// Revoke revokes a key by a command.
func (r *Replica) Revoke(hash string, now time.Time) {
	r.revoke(hash, byCommand, now.UnixMilli())
	r.trim()
}

// RevokeUnlisted revokes each of the given keys that is in no node's file.
func (r *Replica) RevokeUnlisted(hashes []string, now time.Time) {
	for _, text := range append(r.listings(), r.lastFile) {
		if l := readListing(text); l != nil {
			hashes = slices.DeleteFunc(hashes, func(hash string) bool { return l.has(keyPrefix + hash) })
		}
	}
	for _, hash := range hashes {
		r.revoke(hash, byCommand, now.UnixMilli())
	}
	r.trim()
}

// Restore ends a key's revocation by a command.
func (r *Replica) Restore(hash string) { r.restore(hash) }

// ReadFile takes the node's keys file. The first call is the node's start, and each further call is
// an edit. Settle must follow.
func (r *Replica) ReadFile(f *File, at time.Time) {
	now, isStart := at.UnixMilli(), r.file == nil
	r.file = f
	if r.lastFile == "" {
		for name, value := range f.entries() {
			if name != keyPrefix+Anonymous { // see Settle
				r.merge(Entry{name, value, -now})
			}
		}
	}
	r.compareWith(r.lastFile, now, isStart)
}

// Settle completes a start. Call it once the node has heard its peers or has waited for them, and
// again when the first peer is heard. A node without peers has heard them all.
func (r *Replica) Settle(at time.Time, hasHeardPeer bool) {
	if r.file == nil {
		return
	}
	now := at.UnixMilli()
	if r.entries[keyPrefix+Anonymous] == nil {
		value, isListed := r.file.Keys[Anonymous]
		if !r.isRevoked(Anonymous) && (!isListed || len(r.listings()) > 0) {
			r.revoke(Anonymous, byFounder, now)
		}
		if isListed {
			r.merge(Entry{keyPrefix + Anonymous, value, -now})
		}
	}
	if r.asksPeers && hasHeardPeer {
		r.asksPeers = false
		r.compareWith(cmp.Or(r.get(filePrefix+r.node).Value, r.lastFile), now, true)
	}
}

// compareWith applies what the node's file has changed since a listing, which may be "".
func (r *Replica) compareWith(previous string, now int64, isStart bool) {
	defer r.publishListing(now)
	before := readListing(previous)
	after := newListing(r.file, before, now)
	r.lastFile = after.encode()
	if before == nil {
		return
	}
	changed := r.changedNames(before, after)
	isBackup := after.Modified < before.Modified && before.Modified <= now // a clock that went back proves nothing
	switch {
	case len(changed) == 0:
		after.Modified = before.Modified
	case !isStart:
		r.apply(changed, before, after, now, true)
	case !isBackup: // the changes lose to those that other nodes have made since the file was written
		r.apply(changed, before, after, max(after.Modified, 1), false)
	}
	after.Unapplied = slices.DeleteFunc(slices.Compact(slices.Sorted(slices.Values(append(changed, before.Unapplied...)))),
		func(name string) bool { return !r.differs(name) })
	r.lastFile, r.unapplied = after.encode(), after.Unapplied
}

// changedNames returns the entries in which two listings differ, sorted. So keys come before tenants.
func (r *Replica) changedNames(before, after *listing) []string {
	if slices.Equal(before.Packed, after.Packed) {
		return nil
	}
	names := slices.AppendSeq(slices.Collect(maps.Keys(r.entries)), maps.Keys(r.file.entries()))
	names = slices.DeleteFunc(names, func(name string) bool { return !after.differsIn(before, name) })
	slices.Sort(names)
	return slices.Compact(names)
}

// apply makes the file's changes in the keyring.
func (r *Replica) apply(changed []string, before, after *listing, now int64, isRunning bool) {
	origin, endsKeys := strconv.FormatUint(hashOf(r.node), 36), make(map[string]bool)
	for _, name := range changed {
		hash, isKey := strings.CutPrefix(name, keyPrefix)
		tenant := strings.TrimPrefix(name, tenantPrefix)
		switch isAdded := !before.has(name); {
		case isKey && !after.has(name):
			r.revoke(hash, origin, now)
		case isKey:
			r.set(name, r.file.Keys[hash], now)
			if isAdded && r.mayRestore(hash, origin, isRunning) {
				r.restore(hash)
			}
		case !after.has(name):
			r.deleteTenant(tenant, now)
			endsKeys[tenant] = true
		case r.active.Tenants[tenant] != "":
			r.editTenant(tenant, before, now)
		case isAdded: // keys that were created while its deletion was on its way must not return with it
			endsKeys[tenant] = r.entries[name] != nil
			r.changeTenant(tenant, r.file.Tenants[tenant], r.statedSettings(tenant), now)
		}
	}
	for hash, value := range r.active.Keys {
		if len(endsKeys) > 0 && !after.has(keyPrefix+hash) && endsKeys[tenantOf(value)] {
			r.revoke(hash, byCommand, now)
		}
	}
}

// mayRestore reports whether a key works again because it was added to the node's file. A node
// undoes only a revocation that began with its own removal. So a line that is left over from
// another node's removal restores nothing when it goes and returns, as when a typo is repaired.
func (r *Replica) mayRestore(hash, origin string, isRunning bool) bool {
	open := slices.DeleteFunc(r.openRevocations(hash), func(v revocation) bool { return v.origin == byFounder })
	isByCommand := slices.ContainsFunc(open, func(v revocation) bool { return v.origin == byCommand })
	return len(open) == 0 || isRunning && open[0].origin == origin && !isByCommand
}

// editTenant changes the settings of an existing tenant that differ from the previous file.
func (r *Replica) editTenant(name string, before *listing, now int64) {
	current, was := r.active.Tenants[name], string(before.Tenants[name])
	if was == "" && before.has(tenantPrefix+name) { // the listing has only the hash of the value
		was = current
	}
	stated := r.statedSettings(name)
	changes := stated.changesSince(settingsOf(was, r.file.Defaults))
	value := overlay(settingsOf(current, r.file.Defaults).encode(), changes)
	if value == stated.encode() {
		value = r.file.Tenants[name]
	}
	r.changeTenant(name, value, changes, now)
}

// statedSettings returns what the node's file sets for a tenant.
func (r *Replica) statedSettings(tenant string) settings {
	return settingsOf(r.file.Tenants[tenant], r.file.Defaults)
}

// publishListing tells the cluster which file the node has, for the case that the node loses its state.
func (r *Replica) publishListing(now int64) {
	if name := filePrefix + r.node; r.file != nil && !r.asksPeers && r.get(name).Value != r.lastFile {
		r.set(name, r.lastFile, now)
	}
	r.trim()
}

// listings returns those that nodes have published.
func (r *Replica) listings() (texts []string) {
	for name, e := range r.entries {
		if strings.HasPrefix(name, filePrefix) {
			texts = append(texts, e.Value)
		}
	}
	return texts
}
