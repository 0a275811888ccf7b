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
	// settlesIn is how long it takes until the requests from before a thrashing have left the caches, if none of them had a place. A miss in
	// that time does not show that the sessions with a place take too much.
	settlesIn = 4 * time.Minute

	// reviewEvery is how often a node looks at a model's measurements and notes.
	reviewEvery = time.Second
	// renewEvery is how often a note is put again while its cause lasts.
	renewEvery = time.Minute

	// minHoldable is the share of the repeated prompts that must belong to agents which can be held, or turns do not begin. With half,
	// they gain nothing.
	minHoldable = 2.0 / 3
	// nearlyAllHoldable is the share from which a duration, such as --session-wait 4m, would hold no more.
	nearlyAllHoldable = 0.9
	// Turns stop once requests that can't be held have had over maxUnheld of the places for crowdedFor, while agents wait.
	maxUnheld  = 0.5
	crowdedFor = 30 * time.Second
	// Turns stop once maxLeavers of about the last leaverMemory held clients have left.
	maxLeavers   = 3
	leaverMemory = 100
	// Clients that leave within leaveTogether count as one, such as those of a job that is stopped.
	leaveTogether = 2 * time.Second
	// gainMemory is the time in which the prefill that places have saved fades to 37 %.
	gainMemory = 5 * time.Minute
	// minGainTime is for how long turns must have been taken before their gain is told.
	minGainTime = time.Minute
)

// noteKind is what a note says of its subject. Nodes must agree on the salts.
type noteKind struct {
	salt  session.Key
	lasts time.Duration
}

var (
	// noteNeeded says that a model has thrashed, or that one of its turns was held.
	noteNeeded = noteKind{session.NameKey("turns are needed"), time.Hour}
	// noteFilling says that a model's sessions may soon outgrow its caches.
	noteFilling = noteKind{session.NameKey("places are needed"), 2 * time.Minute}
	// noteEvicts says that a model's sessions do not fit caches whose size is in doubt.
	noteEvicts = noteKind{session.NameKey("sessions evict each other"), time.Hour}
	// noteCrowded says that requests which can't be held have taken a model's places.
	noteCrowded = noteKind{session.NameKey("turns are crowded out"), 10 * time.Minute}
	// noteLeft says that held clients of a model have left, or that the client of a session has.
	noteLeft = noteKind{session.NameKey("held clients leave"), time.Hour}
)

func (k noteKind) key(subject session.Key) session.Key {
	return session.NoteKey(ring.Mix(uint64(k.salt ^ subject)))
}

// Turns is what --session-wait auto does for one model.
type Turns struct {
	// Active says that its requests take places, and that its agents wait when the caches are full.
	Active bool
	// Gain estimates how many times as long the engines would work for the same turns otherwise. It is 0 if that is unknown.
	Gain float64
	// DurationHoldsMore says that the model thrashes, and that a duration would hold requests which auto lets pass.
	DurationHoldsMore bool
	// HoldsAreShort says that turns are taken, and that a timeout below five minutes has lately limited one's hold.
	HoldsAreShort bool
	// ClientsLeft says that turns are stopped because held clients have left.
	ClientsLeft bool
	// CrowdedOut says that turns are stopped because requests that can't be held have taken the places.
	CrowdedOut bool
	// PeerDiffers says that no turns can be taken, because a peer has another --session-wait.
	PeerDiffers bool
}

// Auto is the state of --session-wait auto for one model. It is safe for concurrent use.
//
// Say 40 agents begin, and need twice the cache that the engines have. At first no request asks for a place, which is its
// session's part of a cache. When the first dozen have come, a node sees that the caches fill (see forecast), and puts a note
// that all nodes find. From then on every request takes a place. The first agent that finds no room waits, and puts a second
// note: the agents take turns. Each hold renews that note, so they do until an hour after the last one.
//
// That needs the caches' size. Where it is in doubt, agents wait only after the first evictions. Where the caches hold less than
// they should, the turns begin once a node measures that the engines thrash.
//
// Two other notes stop that where it harms. Requests that can't be held may take the places, so that the agents only wait. Or
// held clients may leave, such as behind a proxy with a short timeout.
//
// A note is a hash in the table of sessions, whose age all nodes know.
type Auto struct {
	tables *tables.Tables
	fleet  *fleet.Fleet
	model  string
	key    session.Key
	limits holdLimits

	reviewAt atomic.Int64 // a time.Duration
	isActive atomic.Bool
	records  atomic.Bool

	forecast forecast
	deferred deferredTurns

	mu sync.Mutex
	// crowdedSince is when requests that can't be held began to keep agents waiting, if isCrowded.
	crowdedSince time.Duration
	isCrowded    bool
	// leavers is the fading count of held clients that have left, the last of them at leftAt.
	leavers float64
	leftAt  time.Duration
	// saved is the prefill that places have saved each engine since activeSince, in seconds.
	saved       fading
	activeSince time.Duration
	// settledAt is from when on a miss says something of the residents' share.
	settledAt time.Duration
}

// fading is a value that fades to 37 % in gainMemory. The zero value is 0.
type fading struct {
	value float64
	at    time.Duration
}

func (f fading) read(now time.Duration) float64 {
	return f.value * math.Exp(-float64(now-f.at)/float64(gainMemory))
}

// IsActive reports whether the model's agents take turns. Between reviews it only reads the clock.
func (a *Auto) IsActive() bool {
	now := a.tables.Now()
	if due := a.reviewAt.Load(); int64(now) >= due && a.reviewAt.CompareAndSwap(due, int64(now+reviewEvery)) {
		a.review(now)
	}
	return a.isActive.Load()
}

// Records reports whether the model's requests ask for places. They do while it IsActive, and while its caches are nearly full.
func (a *Auto) Records() bool { return a.IsActive() || a.records.Load() }

// foreseesOverflow reports whether the places of f show that turns will be needed, and will help. The caller holds Service.placing.
func (a *Auto) foreseesOverflow(f *holding.Fleet) bool {
	isHoldable := 1-f.UnheldShare() >= minHoldable && 1-f.QuestionShare() >= minHoldable
	return a.forecast.exactFill(a.tables, f) > 1 && f.Pays() && isHoldable && !a.mayAllFit(f) && !a.isStopped()
}

// mayAllFit reports whether the size of f's caches is in doubt, and nothing has shown on any node that they are too small.
func (a *Auto) mayAllFit(f *holding.Fleet) bool {
	if !f.HasSizeDoubt() {
		return false
	}
	if f.HasWaiters() || f.ExceedsDoubt() || a.fleet.Model(a.model).EvictsSessions(f.Now) {
		a.putNote(noteEvicts, a.key, f.Caches[0].Name.Backend)
		return false
	}
	return !a.hasNote(noteEvicts, a.key)
}

func (a *Auto) isStopped() bool { return a.hasNote(noteCrowded, a.key) || a.hasLeft(a.key) }

// review tells all nodes if this one measures thrashing, and follows their notes.
func (a *Auto) review(now time.Duration) {
	if t := a.thrashing(now); t.HoldingWouldCure && t.Holdable >= minHoldable {
		a.putNote(noteNeeded, a.key, t.Backend)
	}
	isActive := a.isNeeded() && a.tables.AllTakePlaces()
	records := isActive || a.hasNote(noteFilling, a.key) && !a.isStopped() && a.tables.AllTakePlaces()
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.records.Swap(records) && records {
		a.forecast.beginRecording(now)
		if isActive && !a.hasNote(noteFilling, a.key) {
			a.settledAt = now + settlesIn
		}
	}
	if wasActive := a.isActive.Swap(isActive); isActive && !wasActive {
		a.isCrowded = false
		a.saved = fading{at: now}
		a.activeSince = now
	}
}

// isNeeded reports whether the notes ask for turns. After a stop, the need must be noted again once the stop has expired.
func (a *Auto) isNeeded() bool {
	age, found := a.tables.NoteAge(noteNeeded.key(a.key))
	if !found || age >= noteNeeded.lasts {
		return false
	}
	for _, stop := range [...]noteKind{noteCrowded, noteLeft} {
		if stopAge, hasStopped := a.tables.NoteAge(stop.key(a.key)); hasStopped && stopAge < age+stop.lasts {
			return false
		}
	}
	return true
}

func (a *Auto) thrashing(now time.Duration) fleet.Thrashing {
	return a.fleet.Model(a.model).Thrashing(a.tables.Loads.NodeCount(), now)
}

// putNote does nothing if the note is fresh. Peers take it only if they know the backend.
func (a *Auto) putNote(kind noteKind, subject session.Key, backend state.BackendNumber) {
	if age, found := a.tables.NoteAge(kind.key(subject)); !found || age >= renewEvery {
		a.tables.PutNote(kind.key(subject), backend)
	}
}

// Turns returns the model's state for people.
func (a *Auto) Turns() Turns {
	now := a.tables.Now()
	turns := Turns{Active: a.IsActive(), ClientsLeft: a.hasLeft(a.key), CrowdedOut: a.hasNote(noteCrowded, a.key), PeerDiffers: !a.tables.AllTakePlaces()}
	turns.HoldsAreShort = turns.Active && int64(now) < a.limits.shortUntil.Load()
	if t := a.thrashing(now); t.HoldingWouldCure && !turns.ClientsLeft {
		turns.DurationHoldsMore = !turns.Active || t.Holdable < nearlyAllHoldable
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if turns.Active && a.saved.value > 0 && now-a.activeSince >= minGainTime {
		seconds := gainMemory.Seconds() * (1 - fading{1, a.activeSince}.read(now)) // that have passed, faded alike
		turns.Gain = 1 + a.saved.read(now)/seconds
	}
	return turns
}

// hasLeft reports whether held clients of the model have lately left, or that of a session has.
func (a *Auto) hasLeft(subject session.Key) bool { return a.hasNote(noteLeft, subject) }

func (a *Auto) hasNote(kind noteKind, subject session.Key) bool {
	age, found := a.tables.NoteAge(kind.key(subject))
	return found && age < kind.lasts
}

// countTurn learns from a turn that has asked f for a place.
func (a *Auto) countTurn(f *holding.Fleet, t *holding.Turn) {
	if t.Waits() {
		a.putNote(noteNeeded, a.key, t.Cache().Backend)
		if !a.isActive.Load() {
			a.review(f.Now)
		}
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if f.Now < a.settledAt {
		t.ExpectNoHit()
	}
	if saved := t.SavedPrefill(f).Seconds() * float64(a.tables.Loads.NodeCount()); saved > 0 {
		a.saved = fading{a.saved.read(f.Now) + saved, f.Now}
	}
	isCrowded := (t.Waits() || f.HasWaiters()) && f.UnheldShare() > maxUnheld
	if isCrowded && !a.isCrowded {
		a.crowdedSince = f.Now
	}
	a.isCrowded = isCrowded
	if isCrowded && f.Now-a.crowdedSince >= crowdedFor {
		a.putNote(noteCrowded, a.key, t.Cache().Backend)
	}
}

// countStayer learns from a held turn that was answered.
func (a *Auto) countStayer() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.leavers *= 1 - 1.0/leaverMemory
}

// countLeaver learns from a client that has left a held turn before its first token.
func (a *Auto) countLeaver(client session.Key, backend state.BackendNumber) {
	a.putNote(noteLeft, client, backend)
	now := a.tables.Now()
	a.mu.Lock()
	defer a.mu.Unlock()
	if now-a.leftAt >= leaveTogether {
		a.leavers++
	}
	a.leftAt = now
	if math.Round(a.leavers) >= maxLeavers {
		a.leavers = 0
		a.putNote(noteLeft, a.key, backend)
	}
}
