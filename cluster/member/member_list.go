package member

import (
	"maps"
	"slices"
	"strings"
	"time"
)

// State is a member's liveness.
type State uint8

// The states of a member. Alive and Suspect ones are live.
const (
	Alive State = iota
	Suspect
	Left
	Dead
)

var states = [...]string{"alive", "suspect", "left", "dead"}

func (s State) String() string { return states[s] }

// Live reports whether the member counts: a suspect one does until it is dead.
func (s State) Live() bool { return s <= Suspect }

// Member is one node as this one sees it.
type Member struct {
	Name    string
	Address string // of gossip, "ip:port"
	Meta    Meta
	State   State
	Since   time.Time // of State
	// Replaced is when the previous process of this name ended. It is zero unless this node has
	// seen the member restart.
	Replaced time.Time
	// Waiting is whether a live member has no place in the cluster: see Config.MaxMembers.
	Waiting bool
}

const (
	maxKnown  = 256              // bounds the live members, and the list
	retention = 10 * time.Minute // how long a dead or departed member stays listed
	// silenceMemory is longer than memberlist gossips to a dead member.
	silenceMemory = time.Minute
)

// memberList holds all known members. It has no clock and no lock.
type memberList struct {
	members map[string]*Member
	// silent has the members that are gone, by their address, until something comes from there.
	silent    map[string]silence
	live      int
	maxActive int  // for live members
	changed   bool // since the last OnChange
}

type silence struct {
	name  string
	since time.Time
}

// markSilent records that a member is gone from an address. Beyond maxKnown addresses it does
// nothing.
func (r *memberList) markSilent(name, address string, now time.Time) {
	if r.silent == nil {
		r.silent = map[string]silence{}
	}
	if len(r.silent) < maxKnown {
		r.silent[address] = silence{name, now}
	}
}

// hasRoomFor reports whether name may become live.
func (r *memberList) hasRoomFor(name string) bool {
	m := r.members[name]
	return r.live < maxKnown || m != nil && m.State.Live()
}

// markAlive records a live member, new or returned or with other metadata.
func (r *memberList) markAlive(m Member, now time.Time) {
	old := r.members[m.Name]
	m.State, m.Since = Alive, now
	if old == nil || !old.State.Live() {
		r.live++
	} else if m.Meta.Boot == old.Meta.Boot && m.Address == old.Address {
		m.Since = old.Since
	}
	if old != nil {
		m.Replaced = endOfEarlierProcess(old, m.Meta.Boot, now)
	}
	if r.members == nil {
		r.members = map[string]*Member{}
	}
	delete(r.silent, m.Address)
	r.members[m.Name] = &m
	r.changed = true
	r.trim()
}

// endOfEarlierProcess returns Member.Replaced for a member that is now alive with this boot number.
func endOfEarlierProcess(old *Member, boot uint64, now time.Time) time.Time {
	switch {
	case old.Meta.Boot == boot: // the same process, which may have been cut off for a while
		return old.Replaced
	case old.State.Live():
		return now
	}
	return old.Since
}

// LostWithin reports whether the member's counts of the last period are out of reach. Counts live
// in the memory of a process, so they are lost if it has stopped or restarted within the period. A
// dead member may only be cut off and still serve requests, so its counts are missing for as long
// as it is listed.
func (m *Member) LostWithin(period time.Duration, now time.Time) bool {
	start := now.Add(-period)
	return m.State == Dead || m.State == Left && m.Since.After(start) || m.Replaced.After(start)
}

// markGone records that a member is no longer live: State is Left or Dead.
func (r *memberList) markGone(name string, s State, now time.Time) {
	m := r.members[name]
	if m == nil {
		return
	}
	if m.State.Live() {
		r.live--
		m.Since = now
		r.markSilent(name, m.Address, now)
		r.changed = true
	}
	m.State = s
}

// markLeft changes a dead member to left when its departure arrives late, and reports whether it
// did.
func (r *memberList) markLeft(name string, boot uint64) bool {
	m := r.members[name]
	late := m != nil && m.State == Dead && m.Meta.Boot == boot
	if late {
		m.State = Left
	}
	return late
}

// setSuspect marks a live member suspect, or takes that back.
func (r *memberList) setSuspect(name string, suspect bool, now time.Time) {
	m := r.members[name]
	if m == nil || !m.State.Live() || (m.State == Suspect) == suspect {
		return
	}
	m.State, m.Since = Alive, now
	if suspect {
		m.State = Suspect
	}
}

// trim forgets the longest gone beyond maxKnown.
func (r *memberList) trim() {
	for len(r.members) > maxKnown && len(r.members) > r.live {
		var oldest *Member
		for _, m := range r.members {
			if !m.State.Live() && (oldest == nil || m.Since.Before(oldest.Since)) {
				oldest = m
			}
		}
		delete(r.members, oldest.Name)
	}
}

// expire forgets members that have been gone for retention.
func (r *memberList) expire(now time.Time) {
	for name, m := range r.members {
		if !m.State.Live() && now.Sub(m.Since) > retention {
			delete(r.members, name)
		}
	}
	maps.DeleteFunc(r.silent, func(_ string, s silence) bool { return now.Sub(s.since) > silenceMemory })
}

// list returns the members for which keep is true, by name.
func (r *memberList) list(keep func(*Member) bool) []Member {
	all := make([]Member, 0, len(r.members))
	waiting := r.waiting()
	for _, m := range r.members {
		if keep(m) {
			listed := *m
			listed.Waiting = waiting[m.Name]
			all = append(all, listed)
		}
	}
	slices.SortFunc(all, func(a, b Member) int { return strings.Compare(a.Name, b.Name) })
	return all
}

// count returns how many are in a state, without those that wait for a place.
func (r *memberList) count(s State) (n int) {
	waiting := r.waiting()
	for _, m := range r.members {
		if m.State == s && !waiting[m.Name] {
			n++
		}
	}
	return n
}

func everyone(*Member) bool  { return true }
func alive(m *Member) bool   { return m.State.Live() }
func missing(m *Member) bool { return m.State == Dead }
