package session

import (
	"time"

	"kvca/state"
)

// Stage says how far the latest turn of a session has come. The values are part of the peer protocol.
type Stage uint8

// The stages, in the order in which a turn passes them. It may skip some.
const (
	// Waiting turns are held in a gateway.
	Waiting Stage = iota
	// Running turns are on their way to a backend, or being answered.
	Running
	// Paused sessions have had their answer, and may come back.
	Paused
	// Ended sessions will not come back, or have nothing in a cache.
	Ended
)

// Probe is one block of a prompt. A later prompt that has the same block continues it.
type Probe struct {
	Index int
	Hash  uint64
}

// ProbeOf returns the probe of a chain, which must not be empty. It leaves out the last eighth,
// since clients rewrite their latest messages.
func ProbeOf(chain []uint64) Probe {
	index := (len(chain) - 1) * 7 / 8
	return Probe{index, chain[index]}
}

// Owner is the tenant of a session, with what decides its share of the caches.
type Owner struct {
	Tenant Key
	// Class is 0 for first to 9 for last. Weight orders the tenants of one class, and is above 0.
	Class  uint8
	Weight float64
}

// Cache names one KV cache: a backend, and its data-parallel rank from 0 to MaxRanks-1.
type Cache struct {
	Slot state.Slot
	Rank int
}

// Place is the part of a backend's cache that one session has, or waits for.
type Place struct {
	// ID is random, and stays from turn to turn.
	ID uint64
	// Model is the key of the model. Conversation is the key by which the next turn looks for the
	// place, and Session the one by which the client ends it, or 0.
	Model, Conversation, Session Key
	Owner                        Owner

	// Turn counts the session's turns. With Stage it orders the records of one place.
	Turn  uint32
	Stage Stage
	// Stay is for how many turns in a row the session has claimed its place. A question claims none: see IsQuestion.
	Stay uint32
	// Opens says that this is a first turn whose client has announced more, by a session's name or by tools. Peers are not
	// told it.
	Opens bool

	Probe     Probe
	Landmarks Landmarks
	// Cache is where the place is, unless the turn is waiting.
	Cache
	// Generation is that of the backend in this node's block map, when the turn began there.
	Generation uint64
	// PromptBytes is the prompt's length in bytes of CBR. Bytes is the part that no resident shared when the turn began.
	PromptBytes, Bytes int64

	// At is when the stage began, and Since when the stay did, as times since the node's epoch.
	At, Since time.Duration
	// Keep is for how long a paused session keeps its place.
	Keep time.Duration
	// Evidence is what the answer of a paused session has shown.
	Evidence Evidence
}

// Evidence says whether a session that had kept its place found its prompt in the cache. The values
// are part of the peer protocol.
type Evidence uint8

// The kinds of evidence.
const (
	NoEvidence Evidence = iota
	Hit
	Miss
)

// isBefore reports whether other is a later record of the same place.
func (p *Place) isBefore(other *Place) bool {
	return p.Turn < other.Turn || p.Turn == other.Turn && p.Stage < other.Stage
}

// IsQuestion reports whether the request is not expected to be followed up soon.
func (p *Place) IsQuestion() bool { return p.Stay == 0 }

// isOpening is Opens, as far as a peer's record shows it.
func (p *Place) isOpening() bool { return p.Opens || p.Turn == 0 && !p.IsQuestion() }

// IsResident reports whether the session runs, or has paused for less than it keeps its place.
func (p *Place) IsResident(now time.Duration) bool {
	return p.Stage == Running || p.Stage == Paused && now < p.At+p.Keep
}

// Usage sums up places.
type Usage struct {
	Sessions int
	Bytes    int64 // of CBR
}

// With returns the usage with one more session of so many bytes.
func (u Usage) With(bytes int64) Usage { return Usage{u.Sessions + 1, u.Bytes + bytes} }

func (u *Usage) add(p *Place, sign int) {
	u.Sessions += sign
	u.Bytes += int64(sign) * p.Bytes
}

// CacheUsage is what the residents of one cache take. A prefix that they share counts once.
type CacheUsage struct {
	Usage
	// Running is how many of them have a turn under way. IdleSince is when the last of those ended.
	Running   int
	IdleSince time.Duration
	// RunningBytes is the part of Bytes that the prompts of those turns take.
	RunningBytes int64
}
