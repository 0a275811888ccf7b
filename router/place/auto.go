package place

import (
	"math"
	"sync"
	"sync/atomic"
	"time"

	"kvca/router/fleet"
	"kvca/router/holding"
	"kvca/router/tables"
	"kvca/state"
	"kvca/state/ring"
	"kvca/state/session"
)

const (
	// reviewEvery is how often a node reevaluates a model's measurements and notes.
	reviewEvery = time.Second
	// renewEvery is how often a note is renewed while its condition is still true.
	renewEvery = time.Minute
	// nearlyAllHoldable is a threshold for the fraction of repeated prompts that auto can queue. Above it, a fixed
	// duration such as --session-wait 4m would queue hardly any more requests than auto does.
	nearlyAllHoldable = 0.9
	// maxMisses is the number of consecutive cache misses of admitted sessions after which queueing stops. Evictions
	// from a nearly full cache are not counted.
	maxMisses = 64
	// gainMemory is the time constant of the exponentially decaying sum behind Turns.Gain.
	gainMemory = 5 * time.Minute
)

// noteKind is a type of note. A note is a flag about one model or session that all nodes share, stored as a key in the
// session table. salt distinguishes the kinds and is part of the peer protocol. lasts is how long a note stays valid
// without being renewed.
type noteKind struct {
	salt  session.Key
	lasts time.Duration
}

var (
	// noteFilling means that a model's sessions may soon outgrow its caches.
	noteFilling = noteKind{session.NameKey("places are needed"), 2 * renewEvery}
	// noteQueued means that a request for the model was queued.
	noteQueued = noteKind{session.NameKey("turns are needed"), MaxAutoWait + renewEvery}
	// noteMisses means that a model's admitted sessions miss the cache, so queueing the other sessions saves nothing.
	noteMisses = noteKind{session.NameKey("admitted sessions miss"), 10 * time.Minute}
	// noteLeft means that a session's client timed out while its request was queued.
	noteLeft = noteKind{session.NameKey("held clients leave"), time.Hour}
)

func (k noteKind) key(subject session.Key) session.Key {
	return session.NoteKey(ring.Mix(uint64(k.salt ^ subject)))
}

// Turns is the status of --session-wait auto for one model.
type Turns struct {
	// Active is true if requests have been queued in the last few minutes.
	Active bool
	// Gain estimates the speedup: the engines' time for the same requests without session admission, divided by their
	// time with it. It is 0 if unknown.
	Gain float64
	// DurationHoldsMore is true if the model's caches are thrashing, and a fixed --session-wait would queue requests
	// that auto does not queue.
	DurationHoldsMore bool
	// HoldsAreShort is true if the last queued request had a timeout of only MinAutoTimeout.
	HoldsAreShort bool
	// AdmittedMiss is true if queueing is off because the admitted sessions missed the cache too.
	AdmittedMiss bool
	// PeerDiffers is true if queueing is off because a peer has a different --session-wait.
	PeerDiffers bool
}

// Auto is the state of --session-wait auto for one model. It is safe for concurrent use.
//
// Recording places causes traffic between the nodes, so no places are recorded while the caches are far from full. For
// example, 40 agents start and need twice as much cache as the engines have. After the first dozen have arrived, one
// node's forecast shows that the caches are filling, and that node sets noteFilling. From then on, every request on
// every node asks for a place, and the rules of package holding decide which requests are queued.
type Auto struct {
	tables *tables.Tables
	fleet  *fleet.Fleet
	model  string
	key    session.Key

	reviewAt atomic.Int64 // a time.Duration
	records  atomic.Bool

	forecast forecast
	deferred deferredTurns

	mu sync.Mutex
	// misses is the number of consecutive cache misses of admitted sessions.
	misses int
	// saved is a decaying sum of the prefill time, in seconds per engine, that session admission has saved since
	// recording began at recordsSince.
	saved        fading
	recordsSince time.Duration
	// hasShortTimeout is the value for Turns.HoldsAreShort.
	hasShortTimeout bool
}

// fading is a value that decays exponentially with the time constant gainMemory. The zero value reads as 0.
type fading struct {
	value float64
	at    time.Duration
}

func (f fading) read(now time.Duration) float64 {
	return f.value * math.Exp(-float64(now-f.at)/float64(gainMemory))
}

// Records reports whether places are being recorded for the model, so that its requests must ask for one. Between
// reviews, a call only reads the clock and two atomic values.
func (a *Auto) Records() bool {
	now := a.tables.Now()
	if due := a.reviewAt.Load(); int64(now) >= due && a.reviewAt.CompareAndSwap(due, int64(now+reviewEvery)) {
		a.review(now)
	}
	return a.records.Load()
}

// review turns recording on or off according to the notes of all nodes. Thrashing is treated like full caches, because
// a cache may hold less than its engine reports.
func (a *Auto) review(now time.Duration) {
	if t := a.thrashing(now); t.HoldingWouldCure && t.Holdable > 0 {
		a.putNote(noteFilling, a.key, t.Backend)
	}
	isNeeded := a.hasNote(noteFilling, a.key) || a.hasNote(noteQueued, a.key)
	records := isNeeded && !a.hasNote(noteMisses, a.key) && a.tables.AllTakePlaces()
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.records.Swap(records) && records {
		a.forecast.beginRecording(now)
		a.saved = fading{at: now}
		a.recordsSince = now
	}
}

func (a *Auto) thrashing(now time.Duration) fleet.Thrashing {
	return a.fleet.Model(a.model).Thrashing(a.tables.Loads.NodeCount(), now)
}

// putNote sets a note, unless it was set less than renewEvery ago. Peers accept the note only if they know the backend.
func (a *Auto) putNote(kind noteKind, subject session.Key, backend state.BackendNumber) {
	if age, found := a.tables.NoteAge(kind.key(subject)); !found || age >= renewEvery {
		a.tables.PutNote(kind.key(subject), backend)
	}
}

func (a *Auto) hasNote(kind noteKind, subject session.Key) bool {
	age, found := a.tables.NoteAge(kind.key(subject))
	return found && age < kind.lasts
}

// Turns returns the model's current status.
func (a *Auto) Turns() Turns {
	now := a.tables.Now()
	turns := Turns{Active: a.Records() && a.hasNote(noteQueued, a.key), AdmittedMiss: a.hasNote(noteMisses, a.key), PeerDiffers: !a.tables.AllTakePlaces()}
	if t := a.thrashing(now); t.HoldingWouldCure && !turns.AdmittedMiss {
		turns.DurationHoldsMore = turns.PeerDiffers || t.Holdable < nearlyAllHoldable
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	turns.HoldsAreShort = turns.Active && a.hasShortTimeout
	if turns.Active && a.saved.value > 0 && now-a.recordsSince >= renewEvery {
		seconds := gainMemory.Seconds() * (1 - fading{1, a.recordsSince}.read(now)) // the elapsed time, with the same decay as the sum
		turns.Gain = 1 + a.saved.read(now)/seconds
	}
	return turns
}

// countTurn updates the notes and statistics for a request that has asked f for a place.
func (a *Auto) countTurn(f *holding.Fleet, t *holding.Turn, req *holding.Request) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if t.Waits() {
		a.putNote(noteQueued, a.key, t.Cache().Backend)
		a.hasShortTimeout = req.Deadline-f.Now <= MinAutoTimeout
	}
	if saved := t.SavedPrefill(f).Seconds() * float64(a.tables.Loads.NodeCount()); saved > 0 {
		a.saved = fading{a.saved.read(f.Now) + saved, f.Now}
	}
}

// countLookup records whether an admitted session found its previous prompt in the cache. An eviction from a nearly
// full cache is ignored, because it does not show that session admission is useless.
func (a *Auto) countLookup(v fleet.Verdict, hadRoom bool, backend state.BackendNumber) {
	a.mu.Lock()
	defer a.mu.Unlock()
	switch {
	case v == fleet.HitKept:
		a.misses = 0
	case v == fleet.HitLost, v == fleet.HitEvicted && hadRoom:
		a.misses++
		if a.misses%maxMisses == 0 {
			a.putNote(noteMisses, a.key, backend)
		}
	}
}
