package keyring

import (
	"cmp"
	"slices"
	"strconv"
	"strings"
)

// revocation is one act that has revoked a key. A key's entry lists them all, and the key works
// while each of them is undone. So a restoration can't undo a revocation that it has not seen,
// whatever the nodes' clocks say.
//
// The entry's Value has a word TIME@ORIGIN for each, with a "-" before one that is undone, and ends
// with commandSuffix while a command's revocation holds. Its Stamp is odd while the key is revoked.
// Format 1 of the state directory also has a bare TIME, and an empty Value after a restoration.
type revocation struct {
	time int64 // in Unix milliseconds, raised above the earlier ones
	// origin is one of the constants below, or stands for the node whose file has removed the key.
	origin   string
	isUndone bool
}

const (
	byCommand = "command"
	// byFounder revokes Anonymous in a cluster whose first file has required keys.
	byFounder     = "founder"
	commandSuffix = " " + byCommand
	// maxUndone is how many undone revocations an entry remembers. A node that has missed more
	// restorations of one key revokes that key again.
	maxUndone = 32
)

// IsRevocation reports whether the entry says that a key is revoked.
func (e *Entry) IsRevocation() bool {
	return strings.HasPrefix(e.Name, revokedPrefix) && e.Stamp%2 == 1
}

// changedAt returns when the entry was last changed, in Unix milliseconds.
func (e *Entry) changedAt() int64 {
	if list := e.revocations(); len(list) > 0 {
		return list[len(list)-1].time
	}
	return e.Stamp
}

// revocations returns those that the entry lists, oldest first.
func (e *Entry) revocations() (list []revocation) {
	if !strings.HasPrefix(e.Name, revokedPrefix) {
		return nil
	}
	words, isByCommand := strings.CutSuffix(e.Value, commandSuffix)
	for word := range strings.FieldsSeq(words) {
		word, isUndone := strings.CutPrefix(word, "-")
		digits, origin, hasOrigin := strings.Cut(word, "@")
		if !hasOrigin && isByCommand {
			origin = byCommand
		}
		time, _ := strconv.ParseInt(digits, 10, 64) // an unreadable one is the oldest
		list = append(list, revocation{time, origin, isUndone})
	}
	return list
}

// withRevocations returns the entry's next version, with a Stamp of at least minStamp.
func (e *Entry) withRevocations(list []revocation, minStamp int64) Entry {
	var words []string
	var parity int64
	suffix := ""
	for _, v := range list {
		word := strconv.FormatInt(v.time, 10) + "@" + v.origin
		if v.isUndone {
			words = append(words, "-"+word)
			continue
		}
		words, parity = append(words, word), 1
		if v.origin == byCommand {
			suffix = commandSuffix
		}
	}
	stamp := max(e.Stamp+1, minStamp)
	return Entry{e.Name, strings.Join(words, " ") + suffix, stamp + (stamp+parity)%2}
}

// normalize sorts revocations, keeps one of each, and drops the oldest undone ones.
func normalize(list []revocation) (kept []revocation) {
	slices.SortFunc(list, func(a, b revocation) int {
		return cmp.Or(cmp.Compare(a.time, b.time), strings.Compare(a.origin, b.origin))
	})
	for _, v := range list {
		if last := len(kept) - 1; last >= 0 && kept[last].time == v.time && kept[last].origin == v.origin {
			kept[last].isUndone = kept[last].isUndone || v.isUndone
		} else {
			kept = append(kept, v)
		}
	}
	undone := 0
	for i, v := range slices.Backward(kept) {
		if v.isUndone {
			undone++
		}
		if v.isUndone && undone > maxUndone {
			kept = slices.Delete(kept, i, i+1)
		}
	}
	return kept
}

// joinRevocations returns a version of an entry that has all that two versions know.
func joinRevocations(later, earlier Entry) Entry {
	if earlier.replaces(&later) {
		later, earlier = earlier, later
	}
	if later.Value == "" || later.Value == earlier.Value {
		return later
	}
	known := later.revocations()
	all := normalize(slices.Concat(known, earlier.revocations()))
	if slices.Equal(all, known) {
		return later
	}
	return later.withRevocations(all, 0)
}

func (r *ring) isRevoked(hash string) bool { return r.get(revokedPrefix+hash).Stamp%2 == 1 }

// openRevocations returns a key's revocations that are not undone, oldest first.
func (r *ring) openRevocations(hash string) []revocation {
	e := r.get(revokedPrefix + hash)
	return slices.DeleteFunc(e.revocations(), func(v revocation) bool { return v.isUndone })
}

// revoke also counts for a key that is revoked already, since a node in another partition may have
// restored it. The new revocation replaces earlier ones of that origin, except the key's first one.
func (r *ring) revoke(hash, origin string, now int64) {
	e, open := r.get(revokedPrefix+hash), r.openRevocations(hash)
	e.Name = revokedPrefix + hash
	list, time := e.revocations(), max(now, 0)
	for i, v := range list {
		list[i].isUndone = v.isUndone || v.origin == origin && v != open[0]
		time = max(time, v.time+1)
	}
	r.merge(e.withRevocations(normalize(append(list, revocation{time: time, origin: origin})), now))
}

// restore undoes all revocations of a key that this copy has seen.
func (r *ring) restore(hash string) {
	if e := r.get(revokedPrefix + hash); e.IsRevocation() {
		list := e.revocations()
		for i := range list {
			list[i].isUndone = true
		}
		r.merge(e.withRevocations(normalize(list), 0))
	}
}
