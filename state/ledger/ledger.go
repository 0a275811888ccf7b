package ledger

import (
	"sync"
	"time"

	"kvca/state"
)

// Ledger is the load of every backend and the reservations it consists of. Its
// methods may be called from any goroutine.
type Ledger struct {
	mu        sync.Mutex
	views     []Load     // by backend number: all that choosing reads
	rows      []row      // by backend number: what a view is made of
	batches   []batchRow // by backend number
	holders   [MaxHolders]*holder
	forPeers  int                   // live holds of all peers
	changed   []state.BackendNumber // where Self's subtotal may have changed since Changes
	noted     []state.BackendNumber // where a note may be live
	changeLog changeLog
	released  releasedIDs
	counters  Counters
	onDrop    func(s state.BackendNumber, requests int64) // nil for none
}

// MaxHeld bounds the live reservations of this node, and again the reservations of all
// peers together, so that no peer can take the room for this node's own. Each
// takes about 100 bytes; a gateway runs out of sockets long before it gets here.
const MaxHeld = 1 << 20

// ID names one reservation: 128 random bits, chosen by the routing node.
type ID [2]uint64

// Counters count what the ledger did since it was made.
type Counters struct {
	Granted  uint64 // reservations booked here for this node's own requests
	ForPeers uint64 // reservations booked here for peers
	Adopted  uint64 // holds taken over as their holder reported them: granted elsewhere, or lost here
	Late     uint64 // not booked, because they came after their own release
	Full     uint64 // not booked, because MaxHeld were live
}

func (c *Counters) granted(h Holder) {
	if h == Self {
		c.Granted++
	} else {
		c.ForPeers++
	}
}

// New returns an empty ledger, in which this node owns every backend.
func New() *Ledger {
	l := &Ledger{released: newReleasedIDs()}
	l.holders[Self] = newHolder()
	return l
}

// Load is the load of backend s as seen here: what this node holds,
// and what is known of others.
func (l *Ledger) Load(s state.BackendNumber) Load {
	l.mu.Lock()
	defer l.mu.Unlock()
	return at(l.views, s)
}

// MostActive is Load(s).Active, or more where peers have reported more. A note can be older than a
// report that arrived before it. Choosing can bear that, but a count of free slots would give a
// taken one away.
func (l *Ledger) MostActive(s state.BackendNumber) int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	active := at(l.views, s).Active
	if r := at(l.rows, s); r.role == Follower {
		active = max(active, at(l.holders[Self].booked, s).Active+r.reported.Active)
	}
	return active
}

// TakePeak returns the most sequences that backend s has had since the last call, as seen here. A
// request counts once for each of its inputs and choices.
func (l *Ledger) TakePeak(s state.BackendNumber) int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	r := l.row(s)
	peak := r.peak
	r.peak = 0
	l.raisePeak(s)
	return peak
}

// raisePeak follows each change that may add sequences to backend s, which has a row.
func (l *Ledger) raisePeak(s state.BackendNumber) {
	r := &l.rows[s]
	r.peak = max(r.peak, l.views[s].Active+r.memory.ExtraSequences)
}

// Own is the part of Load that this node itself holds.
func (l *Ledger) Own(s state.BackendNumber) Load {
	l.mu.Lock()
	defer l.mu.Unlock()
	return at(l.holders[Self].booked, s)
}

// Held is the number of live reservations of this node.
func (l *Ledger) Held() int { return l.HeldBy(Self) }

// HeldBy is the number of live reservations of h that are booked here.
func (l *Ledger) HeldBy(h Holder) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	if t := l.findHolder(h); t != nil {
		return len(t.holds)
	}
	return 0
}

// Counters are the counts since the ledger was made.
func (l *Ledger) Counters() Counters {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.counters
}

// Reset gives the number s to a new backend without load. Reservations on the previous
// backend no longer count. The role stays.
func (l *Ledger) Reset(s state.BackendNumber) {
	l.mu.Lock()
	defer l.mu.Unlock()
	r := l.row(s)
	if at(l.holders[Self].booked, s) != (Load{}) || r.sent != (Load{}) {
		r.sent = neverSent
		l.markChanged(s)
	}
	for _, t := range l.holders {
		if t != nil {
			t.forget(s)
			l.setMemory(t, s, Memory{})
		}
	}
	l.forgetAwaited(s)
	r.granted, r.reported, r.noteLeft = Load{}, Load{}, 0
	l.batches[s].Batch = Batch{}
	r.peak = 0
	r.incarnation++
	l.updateView(s)
}

// Bounds on what one hold, one peer's subtotal and one note may claim, so that no
// sum of them can overflow, whatever a peer sends. No request is that large.
const (
	maxNovel    = 1 << 40
	maxReported = 1 << 55
	maxNote     = 1 << 60
)

// Load is what is reserved on one backend.
type Load struct {
	// Novel is the novel-block load in bytes of CBR: prefill work that was
	// routed and has not begun to be answered.
	Novel int64
	// Active is the number of requests that were routed and are not over.
	Active int64
}

// Bytes is the load in bytes of CBR, an active request counting activeBytes.
func (l Load) Bytes(activeBytes float64) float64 {
	return float64(l.Novel) + activeBytes*float64(l.Active)
}

func (l *Load) add(o Load) {
	l.Novel += o.Novel
	l.Active += o.Active
}

func (l Load) plus(o Load) Load { return Load{l.Novel + o.Novel, l.Active + o.Active} }

func (l Load) minus(o Load) Load { return Load{l.Novel - o.Novel, l.Active - o.Active} }

func (l Load) greater(o Load) Load { return Load{max(l.Novel, o.Novel), max(l.Active, o.Active)} }

func (l Load) clamped(most int64) Load {
	return Load{min(max(l.Novel, 0), most), min(max(l.Active, 0), most)}
}

// at is a table's entry for s, the zero value beyond its end.
func at[T any](table []T, s state.BackendNumber) (entry T) {
	if int(s) < len(table) {
		return table[s]
	}
	return entry
}

// grown is the table with an entry for s.
func grown[T any](table []T, s state.BackendNumber) []T {
	if missing := int(s) + 1 - len(table); missing > 0 {
		table = append(table, make([]T, missing)...)
	}
	return table
}

// Role is what this node is to one backend. It decides which figure counts for
// what others hold there.
type Role uint8

const (
	// Owner is the one node that grants reservations on the backend: what it
	// granted is what others hold. A lone node owns all.
	Owner Role = iota
	// Learning has just become the owner and does not yet know all reservations
	// of the previous one: others hold the greater of granted and reported.
	Learning
	// Follower asks the owner: others hold what the owner noted lately, else
	// what the peers reported.
	Follower
)

// noteEpochs is the number of NextEpoch calls after which a note expires.
const noteEpochs = 2

// neverSent is an impossible subtotal, so that the next one counts as changed.
var neverSent = Load{-1, -1}

// row is what is known of one backend, apart from what each holder holds. The incarnation
// distinguishes a backend from an earlier one with the same number: holds of an earlier one no
// longer count.
type row struct {
	granted     Load   // sum of what peers hold here
	reported    Load   // sum of what peers reported of themselves
	awaited     int64  // sum of the peers' holds that are still to come: see AwaitHolds
	peak        int64  // see TakePeak
	note        Load   // what the owner said of others
	sent        Load   // Self's subtotal at the last Changes
	sentBatch   Batch  // and its part of the batch
	memory      Memory // of all holders
	sentMemory  Memory // Self's at the last Changes
	prefixes    prefixBytes
	incarnation uint32
	role        Role
	noteLeft    uint8 // epochs that the note has still to live
	noted       bool  // on Ledger.noted
	changed     bool  // on Ledger.changed
}

// others is the load beyond this node's own.
func (r *row) others() Load {
	switch {
	case r.role == Owner:
		return r.granted
	case r.role == Learning:
		return r.granted.plus(Load{Active: r.awaited}).greater(r.reported)
	case r.noteLeft > 0:
		return r.note
	default:
		return r.reported
	}
}

// SetRole says what this node is to backend s from now on.
func (l *Ledger) SetRole(s state.BackendNumber, role Role) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.row(s).role = role
	if role != Learning {
		l.forgetAwaited(s)
	}
	l.updateView(s)
}

// AwaitHolds is for a node that has just begun Learning on backend s. The requests that peers
// report beyond their holds here count beside new grants, until each peer's Replace names the
// backend. Otherwise a peer that reports 5 requests and is granted 3 more would count as 5 until
// its next report, and those 3 slots would be given away again. A further call never lowers what is
// awaited.
func (l *Ledger) AwaitHolds(s state.BackendNumber) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.row(s)
	for _, t := range l.holders[Self+1:] {
		if t != nil {
			l.setAwaited(t, s, max(at(t.reported, s).Active-at(t.booked, s).Active, at(t.awaited, s)))
		}
	}
	l.updateView(s)
}

// setAwaited sets how many of a holder's holds on backend s, which has a row, are still to come.
// The caller updates the view.
func (l *Ledger) setAwaited(t *holder, s state.BackendNumber, holds int64) {
	if was := at(t.awaited, s); holds != was {
		t.awaited = grown(t.awaited, s)
		t.awaited[s] = holds
		l.rows[s].awaited += holds - was
	}
}

func (l *Ledger) forgetAwaited(s state.BackendNumber) {
	for _, t := range l.holders {
		if t != nil {
			l.setAwaited(t, s, 0)
		}
	}
}

// row returns backend s's row, growing the tables; the caller holds the lock.
func (l *Ledger) row(s state.BackendNumber) *row {
	if int(s) >= len(l.rows) {
		l.rows, l.views = grown(l.rows, s), grown(l.views, s)
		l.batches = grown(l.batches, s)
	}
	return &l.rows[s]
}

// updateView renews the view of backend s, which has a row. It follows every change.
func (l *Ledger) updateView(s state.BackendNumber) {
	l.views[s] = at(l.holders[Self].booked, s).plus(l.rows[s].others())
	l.raisePeak(s)
	l.changeLog.add(s)
}

// MaxHolders bounds the holders of one ledger: this node and its peers.
const MaxHolders = 64

// Holder is the number of a node that holds reservations. The caller assigns the numbers, and
// reuses one only after Drop.
type Holder uint8

// Self is this node.
const Self Holder = 0

// holder is what one node holds here, and for a peer what it reported of itself. The
// tables are by backend number and as long as the highest one seen.
type holder struct {
	holds    map[ID]hold
	booked   []Load // what the holds add up to, earlier incarnations' left out
	reported []Load
	awaited  []int64 // see AwaitHolds
	batches  []Batch // of the holds for Self, as reported for a peer
	memory   []Memory
}

func newHolder() *holder { return &holder{holds: make(map[ID]hold)} }

// forget clears what is known of backend s.
func (t *holder) forget(s state.BackendNumber) {
	for _, table := range [...][]Load{t.booked, t.reported} {
		if int(s) < len(table) {
			table[s] = Load{}
		}
	}
	if int(s) < len(t.batches) {
		t.batches[s] = Batch{}
	}
}

// findHolder is h's holder, nil where nothing was ever booked or reported for it.
func (l *Ledger) findHolder(h Holder) *holder {
	if h >= MaxHolders {
		return nil
	}
	return l.holders[h]
}

// ensureHolder is h's holder, made at first use; nil where there can be no such holder.
func (l *Ledger) ensureHolder(h Holder) *holder {
	t := l.findHolder(h)
	if t == nil && h < MaxHolders {
		t = newHolder()
		l.holders[h] = t
	}
	return t
}

// OnDrop sets a function that Drop calls for each backend on which it forgets requests. It runs
// under the ledger's lock, so it must not call the ledger.
func (l *Ledger) OnDrop(dropped func(s state.BackendNumber, requests int64)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.onDrop = dropped
}

// Drop forgets all that was granted to h and reported by it: its lease
// is over. This node's own cannot be dropped.
func (l *Ledger) Drop(h Holder) { l.DropAt(h, 0) }

// DropAt is Drop with a time, up to which Totals count the holder's requests.
func (l *Ledger) DropAt(h Holder, now time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	t := l.findHolder(h)
	if t == nil || h == Self {
		return
	}
	l.holders[h] = nil
	l.forPeers -= len(t.holds)
	l.clearBatches(t, nil, now)
	for s := range max(len(t.booked), len(t.reported)) {
		number := state.BackendNumber(s)
		if requests := max(at(t.booked, number).Active, at(t.reported, number).Active); requests > 0 && l.onDrop != nil {
			l.onDrop(number, requests)
		}
		r := l.row(number)
		r.granted = r.granted.minus(at(t.booked, number))
		r.reported = r.reported.minus(at(t.reported, number))
		l.setAwaited(t, number, 0)
		l.updateView(number)
	}
}

// Subtotal is what this node itself holds on one backend.
type Subtotal struct {
	Backend state.BackendNumber
	Load
}

// Changes appends the subtotals that are no longer what the last call returned, or whose SentBatch
// or SentMemory has changed.
func (l *Ledger) Changes(dst []Subtotal) []Subtotal {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, s := range l.changed {
		r, own := &l.rows[s], at(l.holders[Self].booked, s)
		r.changed = false
		batch, memory := at(l.holders[Self].batches, s), at(l.holders[Self].memory, s)
		if own != r.sent || batch != r.sentBatch || memory != r.sentMemory {
			r.sentMemory = memory
			r.sent = own
			r.sentBatch = batch
			dst = append(dst, Subtotal{s, own})
		}
	}
	l.changed = l.changed[:0]
	return dst
}

// Subtotals appends all non-zero subtotals as of the last call of Changes. Later changes come with
// the next call of Changes, which omits a value that has changed back.
func (l *Ledger) Subtotals(dst []Subtotal) []Subtotal {
	l.mu.Lock()
	defer l.mu.Unlock()
	for s := range l.rows {
		if sent := l.rows[s].sent; sent != (Load{}) {
			dst = append(dst, Subtotal{state.BackendNumber(s), sent})
		}
	}
	return dst
}

// SentBatch returns this node's part of the batch on backend s, as of the last call of Changes.
func (l *Ledger) SentBatch(s state.BackendNumber) Batch {
	l.mu.Lock()
	defer l.mu.Unlock()
	return at(l.rows, s).sentBatch
}

// markChanged puts backend s, which has a row, among those that Changes looks at. There are never
// more of them than backends, even if Changes is never called.
func (l *Ledger) markChanged(s state.BackendNumber) {
	if r := &l.rows[s]; !r.changed {
		r.changed = true
		l.changed = append(l.changed, s)
	}
}

// changeLogSize is how many changes the log keeps: the changes of about half a second, at 1,000
// requests a second.
const changeLogSize = 4096

// changeLog has the backends whose load or memory has changed last, in a ring.
type changeLog struct {
	ring  [changeLogSize]state.BackendNumber
	count uint64 // of all changes
}

func (c *changeLog) add(s state.BackendNumber) {
	c.ring[c.count%changeLogSize] = s
	c.count++
}

// AppendChanged appends the backends whose Occupancy may have changed since an earlier call, some
// perhaps twice. since is 0, or the value of next from that call. If too many have changed, it
// appends none and isComplete is false.
func (l *Ledger) AppendChanged(to []state.BackendNumber, since uint64) (changed []state.BackendNumber, next uint64, isComplete bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	c := &l.changeLog
	if c.count-since > changeLogSize {
		return to, c.count, false
	}
	for i := since; i < c.count; i++ {
		if s := c.ring[i%changeLogSize]; i == since || s != to[len(to)-1] {
			to = append(to, s)
		}
	}
	return to, c.count, true
}
