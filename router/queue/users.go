package queue

import (
	"maps"
	"sync"
	"time"

	"kvca/state/queuemsg"
)

const (
	// userMemory is how long after their last request an end user still counts as competing with other users.
	userMemory = 5 * time.Minute
	// userRefresh is the age at which a sighting is renewed. So a node sends at most two messages per group in this
	// time.
	userRefresh = 10 * time.Second
	// maxUserGroups bounds the groups with sightings. A further group counts as having one user.
	maxUserGroups = 4096
)

// sighting records when an end user sent a request. All requests without a user's name belong to user 0.
type sighting struct {
	user uint64
	at   time.Time
}

// RecentUsers knows whether several end users have recently used a group of engines, through any node. Nodes must share
// this, because a load balancer may send each user to a different node. Its methods may be called from any goroutine,
// and the zero value has seen no user.
type RecentUsers struct {
	mu    sync.Mutex
	peers Peers // nil on a single node
	// byGroup has the sightings of two different users, the later one first.
	byGroup map[string][2]sighting
}

// Add records a request at this node. If that changes the sightings, Add reports it to the peers.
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

// record replaces the user's own sighting, or else the older of the two. It does nothing if that sighting is younger
// than userRefresh. The caller holds the lock.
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
