package queue

import (
	"maps"
	"sync"
	"time"

	"kvca/state/queuemsg"
)

const (
	// userMemory is for how long after its last request an end user counts as a rival of the others.
	userMemory = 5 * time.Minute
	// userRefresh is the age from which a sighting is renewed. So a node sends two messages for a group in that time at most.
	userRefresh = 10 * time.Second
	// maxUserGroups bounds the groups with sightings. A further group counts as having one user.
	maxUserGroups = 4096
)

// sighting is when an end user has sent a request. All requests without a name are of the user 0.
type sighting struct {
	user uint64
	at   time.Time
}

// RecentUsers knows whether several end users have used a group of engines of late, at any node. A balancer may send each user to
// a node of its own. Its methods may be called from any goroutine, and the zero value has seen no user.
type RecentUsers struct {
	mu    sync.Mutex
	peers Peers // nil on a single node
	// byGroup has the sightings of two different users, the later one first.
	byGroup map[string][2]sighting
}

// Add notes a request of this node, and tells the peers if it is news.
func (r *RecentUsers) Add(group string, user uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	isNews := r.record(group, sighting{user, time.Now()})
	if isNews && r.peers != nil && len(group) <= queuemsg.MaxName {
		r.peers.Broadcast(&queuemsg.Message{Op: queuemsg.UserSeen, Pool: group, User: user})
	}
}

// HasSeveral reports whether two users have sent requests within userMemory.
func (r *RecentUsers) HasSeveral(group string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return time.Since(r.byGroup[group][1].at) < userMemory
}

func (r *RecentUsers) share(peers Peers) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.peers = peers
}

// sharedPeers returns nil on a single node.
func (r *RecentUsers) sharedPeers() Peers {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.peers
}

func (r *RecentUsers) handleUserSeen(m *queuemsg.Message) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.record(m.Pool, sighting{m.User, time.Now()})
}

// record replaces the user's own sighting, or else the earlier one, unless that is still fresh. The caller holds the lock.
func (r *RecentUsers) record(group string, seen sighting) (isRecorded bool) {
	pair, isKnown := r.byGroup[group]
	kept, replaced := pair[0], pair[1]
	if kept.user == seen.user {
		kept, replaced = replaced, kept
	}
	if seen.at.Sub(replaced.at) < userRefresh || !isKnown && !r.makeRoom(seen.at) {
		return false
	}
	r.byGroup[group] = [2]sighting{seen, kept}
	return true
}

// makeRoom drops the groups without a recent user, and reports whether another one fits. The caller holds the lock.
func (r *RecentUsers) makeRoom(now time.Time) bool {
	if r.byGroup == nil {
		r.byGroup = make(map[string][2]sighting)
	}
	maps.DeleteFunc(r.byGroup, func(_ string, pair [2]sighting) bool { return now.Sub(pair[0].at) >= userMemory })
	return len(r.byGroup) < maxUserGroups
}
