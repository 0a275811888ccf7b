package queue

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"kvca/router/queue/admission"
	"kvca/state/queuemsg"
)

const (
	// disagreeFor is how long two nodes must disagree about an engine's health before the queue acts on that. With the
	// default health checks, nodes notice an unresponsive engine up to 6.6 s apart. An engine that one node does not
	// list at all counts immediately.
	disagreeFor = 7 * time.Second
	// compareEvery is the minimum interval at which a node repeats which engines it lacks. It is less than
	// announceEvery, so that each announcement triggers a repeat.
	compareEvery = 200 * time.Millisecond
	// lacksTTL is how long a scheduler remembers which engines a node lacks, unless the node repeats that.
	lacksTTL = 2 * time.Second
	// maxComparisons bounds the pools in which this node's engines differ from the scheduler's. The least recently
	// compared pool is dropped first.
	maxComparisons = 1024
	// maxLacks bounds the entries of lacks.byPeer. The scheduler ignores further reports.
	maxLacks = 4096
	// maxListedKeys bounds the number of engines in all comparisons together, and separately in all lacks.
	maxListedKeys = 1 << 18
)

// EngineLists reports which engines this node can use. Its methods follow the rules of [Room].
type EngineLists interface {
	// List returns the engines of a pool. It is called for each admission, so its cost must not grow with a large pool.
	List(pool string) EngineList
	// CanSchedule reports whether this node can use an engine of the pool, and has that kind of limit.
	CanSchedule(pool string, limit queuemsg.Limit) bool
	// AppendEnginesIn is admission.Fleet.AppendEngines for a subset of the pool. The queue uses it for waiters with a
	// Demand.
	AppendEnginesIn(to []admission.Engine, pool string, s *Subset) (engines []admission.Engine, isLimited bool)
	// RoomIn returns how many waiters of the given Size fit in a subset of the pool. The queue uses it for waiters
	// without a Demand.
	RoomIn(pool string, s *Subset, size int64) int
}

// EngineList has the engines of a pool at one node. Its slices must not be changed.
type EngineList struct {
	queuemsg.Engines
	// Fingerprint is the result of the function Fingerprint for Usable.
	Fingerprint uint64
}

// SetEngineLists lets nodes with different engines share the queue. It applies to waiters with a Limit. Call it before
// the first request.
func (q *Queue) SetEngineLists(lists EngineLists) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.cluster.lists = lists
}

// fingerprint returns the fingerprint of a pool's usable engines, or 0 without EngineLists.
func (c *cluster) fingerprint(pool string) uint64 {
	if c.lists == nil {
		return 0
	}
	return c.lists.List(pool).Fingerprint
}

// comparisons has the pools in which this node's engines differ from the scheduler's.
//
// For example, the scheduler can use the engines A and B, and gw-2 can use B and C. The scheduler's announcements and
// admissions carry a fingerprint of {A, B}. That does not match gw-2's fingerprint, so gw-2 asks for the list, and
// finds two differences:
//
//   - gw-2 lacks A, and reports that to the scheduler. Its waiters keep their positions there, but are admitted only
//     onto B.
//   - C is extra: the scheduler can't see its capacity. So gw-2 also adds its waiters to its own scheduler, for C
//     alone. Whichever scheduler admits a waiter first withdraws it from the other.
//
// Several nodes may have the same extra engine. They admit waiters onto it only during polls, so that no node can keep
// the engine to itself by refilling it immediately. A node that often wins the engine has younger waiters left, so the
// scheduler serves the other nodes first.
//
// While the lists are equal, this costs one comparison of fingerprints per admission. A list is sent only after a
// change.
type comparisons struct {
	cluster *cluster
	byPool  map[string]*comparison
}

// comparison records how this node's engines in a pool differ from the scheduler's. It outlasts the waiters, so that
// each short burst of requests does not have to wait for disagreeFor again.
type comparison struct {
	scheduler string
	// ours and theirs are the fingerprints of the two compared lists. They are 0 until the scheduler's list has
	// arrived.
	ours, theirs uint64
	differences  map[uint64]difference // by the engine's key
	// at is when the fingerprints were last compared.
	at time.Time
	// extra has the engines onto which this node admits its own waiters, or is nil.
	extra *Subset
}

// difference is an engine that only one of two nodes can use.
type difference struct {
	isOurs     bool
	countsFrom time.Time
}

// compare compares a peer's fingerprint of a pool with this node's, if the peer schedules that pool.
func (c *comparisons) compare(node, pool string, theirs uint64, now time.Time) {
	known := c.byPool[pool]
	if p := c.cluster.schedulers[pool]; p != nil && p.node != node || p == nil && (known == nil || known.scheduler != node) {
		return
	}
	ours := c.cluster.fingerprint(pool)
	if ours == theirs || ours == 0 || theirs == 0 {
		c.end(pool, now)
		return
	}
	if known == nil || known.scheduler != node {
		c.end(pool, now)
		known = &comparison{scheduler: node}
		c.byPool[pool] = known
	} else if now.Sub(known.at) < compareEvery {
		return
	}
	known.at = now
	if known.ours != ours || known.theirs != theirs {
		c.bound(now)
		c.cluster.peers.Send(node, &queuemsg.Message{Op: queuemsg.AskEngines, Pool: pool}) // if this fails, the next comparison asks again
		return
	}
	c.applyDifferences(pool, known, now)
}

// handleAskEngines sends this node's engines of a pool to a node whose fingerprint differs.
func (c *cluster) handleAskEngines(node, pool string) {
	if c.lists != nil {
		list := c.lists.List(pool)
		c.peers.Send(node, &queuemsg.Message{Op: queuemsg.ListEngines, Pool: pool, Fingerprint: list.Fingerprint, Engines: &list.Engines})
	}
}

// handleListEngines compares the scheduler's list with this node's.
func (c *comparisons) handleListEngines(node string, m *queuemsg.Message, now time.Time) {
	known := c.byPool[m.Pool]
	if known == nil || known.scheduler != node || m.Engines == nil {
		return
	}
	ours := c.cluster.lists.List(m.Pool)
	differences := make(map[uint64]difference)
	add := func(has, other *queuemsg.Engines, isOurs bool) {
		for key, isDown := range unusable(has.Usable, other) {
			d, wasKnown := known.differences[key]
			switch {
			case !isDown:
				d = difference{isOurs, now}
			case !wasKnown || d.isOurs != isOurs:
				d = difference{isOurs, now.Add(disagreeFor)}
			}
			differences[key] = d
		}
	}
	add(&ours.Engines, m.Engines, true)
	add(m.Engines, &ours.Engines, false)
	known.ours, known.theirs = ours.Fingerprint, m.Fingerprint
	known.differences = differences
	c.applyDifferences(m.Pool, known, now)
	c.bound(now)
}

// unusable returns the subset of keys that a node with the engines at can't use. The value is true if that node lists
// the engine as down.
func unusable(keys []uint64, at *queuemsg.Engines) map[uint64]bool {
	found := make(map[uint64]bool, len(keys))
	for _, key := range keys {
		found[key] = false
	}
	for _, key := range at.Usable {
		delete(found, key)
	}
	for _, key := range at.Down {
		if _, isFound := found[key]; isFound {
			found[key] = true
		}
	}
	return found
}

// applyDifferences acts on the differences that have lasted long enough.
func (c *comparisons) applyDifferences(pool string, known *comparison, now time.Time) {
	var extra, lacked []uint64
	for key, d := range known.differences {
		switch {
		case now.Before(d.countsFrom):
		case d.isOurs:
			extra = append(extra, key)
		default:
			lacked = append(lacked, key)
		}
	}
	if len(lacked) > 0 {
		c.cluster.peers.Send(known.scheduler, &queuemsg.Message{Op: queuemsg.LackEngines, Pool: pool, Engines: &queuemsg.Engines{Down: lacked}})
	}
	c.setExtra(pool, known, NewSubset(pool, extra, true), now)
}

// setExtra replaces the engines onto which this node admits its own waiters. extra may be nil.
func (c *comparisons) setExtra(pool string, known *comparison, extra *Subset, now time.Time) {
	old := known.extra
	known.extra = c.cluster.subsets.replace(old, extra)
	if p := c.cluster.schedulers[pool]; known.extra == old || p == nil || p.node != known.scheduler {
		return
	}
	for _, e := range ownersOf(c.cluster.queue.local.Entries(pool)) {
		c.cluster.queue.scheduler.Drop(&e.scheduled)
		c.scheduleOnExtra(e, known.scheduler, now)
	}
}

// scheduleOnExtra lets a local waiter also wait for the engines that its scheduler lacks, if there are any.
func (c *comparisons) scheduleOnExtra(e *entry, scheduler string, now time.Time) {
	if known := c.byPool[e.pool]; known != nil && known.scheduler == scheduler && known.extra != nil {
		c.cluster.schedule(e, known.extra, now)
	}
}

func (c *comparisons) end(pool string, now time.Time) {
	if known := c.byPool[pool]; known != nil {
		c.setExtra(pool, known, nil, now)
		delete(c.byPool, pool)
	}
}

// bound drops the oldest comparisons until the rest are within maxComparisons and maxListedKeys.
func (c *comparisons) bound(now time.Time) {
	keys := 0
	for _, known := range c.byPool {
		keys += len(known.differences)
	}
	for len(c.byPool) > maxComparisons || keys > maxListedKeys {
		oldest := slices.MinFunc(slices.Collect(maps.Keys(c.byPool)), func(a, b string) int { return c.byPool[a].at.Compare(c.byPool[b].at) })
		keys -= len(c.byPool[oldest].differences)
		c.end(oldest, now)
	}
}

// peerPool names a pool at a peer.
type peerPool struct{ node, pool string }

// lacks is what a scheduler knows of the engines that its peers can't use.
type lacks struct {
	cluster *cluster
	byPeer  map[peerPool]lack
	keys    int // the number of engines in all entries
	// checkedAt is when expire last checked the entries.
	checkedAt time.Time
}

// lack has the engines that a peer's waiters can still use, and the time of the peer's last report.
type lack struct {
	left *Subset
	at   time.Time
}

// handleLackEngines keeps a peer's waiters off the engines that it can't use.
func (l *lacks) handleLackEngines(from peerPool, engines *queuemsg.Engines, now time.Time) {
	if l.cluster.lists == nil || engines == nil {
		return
	}
	l.expire(now)
	entries, keys := len(l.byPeer)+1, l.keys+len(engines.Down)
	if old, isKnown := l.byPeer[from]; isKnown {
		entries--
		keys -= len(old.left.keys)
	}
	if entries <= maxLacks && keys <= maxListedKeys {
		l.set(from, NewSubset(from.pool, slices.Clone(engines.Down), false), now)
	}
}

// set replaces the engines that a peer's waiters can use. nil means all engines. The waiters keep their age, and so
// their positions.
func (l *lacks) set(from peerPool, left *Subset, now time.Time) {
	old := l.byPeer[from].left
	left = l.cluster.subsets.replace(old, left)
	if old != nil {
		l.keys -= len(old.keys)
		delete(l.byPeer, from)
	}
	if left != nil {
		l.keys += len(left.keys)
		l.byPeer[from] = lack{left, now}
	}
	if left == old {
		return
	}
	var moved []*entry
	for id, e := range l.cluster.remote.waiters {
		if id.Node == from.node && e.pool == from.pool {
			moved = append(moved, e)
		}
	}
	slices.SortFunc(moved, func(a, b *entry) int { return cmp.Compare(a.id.Number, b.id.Number) })
	for _, e := range moved {
		l.cluster.queue.scheduler.Drop(&e.scheduled)
		l.cluster.schedule(e, left, now)
	}
}

// expire deletes the reports that were not repeated within lacksTTL. It checks at most once per compareEvery.
func (l *lacks) expire(now time.Time) {
	if now.Sub(l.checkedAt) < compareEvery {
		return
	}
	l.checkedAt = now
	for from, known := range l.byPeer {
		if now.Sub(known.at) > lacksTTL {
			l.set(from, nil, now)
		}
	}
}
