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
	// reviewEvery is how often a node looks at a model's measurements and notes.
	reviewEvery = time.Second
	// renewEvery is how often a note is renewed while its cause lasts.
	renewEvery = time.Minute
	// nearlyAllHoldable is the share of the repeated prompts from which a duration, such as --session-wait 4m, would queue no more than auto.
	nearlyAllHoldable = 0.9
	// Queueing stops once maxMisses admitted sessions in a row have missed a cache that had room for them.
	maxMisses = 64
	// gainMemory is the time constant of the moving sum behind Turns.Gain.
	gainMemory = 5 * time.Minute
)

// A note is a flag that all nodes share: a hash in the table of sessions, whose age they know. noteKind is what a note says about its
// subject, and for how long. The salts are part of the peer protocol.
type noteKind struct {
	salt  session.Key
	lasts time.Duration
}

var (
	// noteFilling says that a model's sessions may soon outgrow its caches.
	noteFilling = noteKind{session.NameKey("places are needed"), 2 * renewEvery}
	// noteQueued says that a request of a model was queued.
	noteQueued = noteKind{session.NameKey("turns are needed"), MaxAutoWait + renewEvery}
	// noteMisses says that a model's admitted sessions miss the cache, so that queueing the others saves nothing.
	noteMisses = noteKind{session.NameKey("admitted sessions miss"), 10 * time.Minute}
	// noteLeft says that the client of a session has timed out.
	noteLeft = noteKind{session.NameKey("held clients leave"), time.Hour}
)

func (k noteKind) key(subject session.Key) session.Key {
	return session.NoteKey(ring.Mix(uint64(k.salt ^ subject)))
}

// Turns is what --session-wait auto does for one model.
type Turns struct {
	// Active says that requests have been queued in the last minutes.
	Active bool
	// Gain estimates how many times as long the engines would work for the same requests otherwise. It is 0 if that is unknown.
	Gain float64
	// DurationHoldsMore says that the model thrashes, and that a duration would queue requests which auto does not.
	DurationHoldsMore bool
	// HoldsAreShort says that the last queued request had a timeout of only MinAutoTimeout.
	HoldsAreShort bool
	// AdmittedMiss says that nothing is queued, because the admitted sessions have missed the cache too.
	AdmittedMiss bool
	// PeerDiffers says that nothing is queued, because a peer has another --session-wait.
	PeerDiffers bool
}

// Auto is the state of --session-wait auto for one model. It is safe for concurrent use.
//
// Places cost traffic between nodes, so none is recorded while the caches are far from full. Say 40 agents start, and need twice the
// cache that the engines have. When the first dozen have arrived, one node sees that the caches are filling (see forecast), and puts
// noteFilling. From then on, every request on every node asks for a place, and the rules of package holding decide which ones wait.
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
	// misses is how many admitted sessions in a row have missed the cache.
	misses int
	// saved is the moving sum of the prefill that admission has saved each engine since recordsSince, in seconds.
	saved        fading
	recordsSince time.Duration
	// hasShortTimeout is Turns.HoldsAreShort.
	hasShortTimeout bool
}

// fading is a value that decays exponentially, to 37 % in gainMemory. The zero value is 0.
type fading struct {
	value float64
	at    time.Duration
}

func (f fading) read(now time.Duration) float64 {
	return f.value * math.Exp(-float64(now-f.at)/float64(gainMemory))
}

// Records reports whether the model's requests ask for places. Between reviews it only reads the clock.
func (a *Auto) Records() bool {
	now := a.tables.Now()
	if due := a.reviewAt.Load(); int64(now) >= due && a.reviewAt.CompareAndSwap(due, int64(now+reviewEvery)) {
		a.review(now)
	}
	return a.records.Load()
}

// review follows the notes of all nodes. Thrashing counts as full caches, since a cache may hold less than its engine reports.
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

// putNote does nothing if the note is fresh. Peers accept a note only if they know the backend.
func (a *Auto) putNote(kind noteKind, subject session.Key, backend state.BackendNumber) {
	if age, found := a.tables.NoteAge(kind.key(subject)); !found || age >= renewEvery {
		a.tables.PutNote(kind.key(subject), backend)
	}
}

func (a *Auto) hasNote(kind noteKind, subject session.Key) bool {
	age, found := a.tables.NoteAge(kind.key(subject))
	return found && age < kind.lasts
}

// Turns returns the model's state for status.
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
		seconds := gainMemory.Seconds() * (1 - fading{1, a.recordsSince}.read(now)) // the time that has passed, with the same decay
		turns.Gain = 1 + a.saved.read(now)/seconds
	}
	return turns
}

// countTurn learns from a request that has asked f for a place.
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

// countLookup learns whether an admitted session has found its last prompt. An eviction from a tight cache says nothing of the benefit.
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
