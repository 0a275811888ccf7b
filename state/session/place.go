package session

import (
	"encoding/binary"
	"sort"
	"time"

	"kvca/state"
)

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
	// Unheld says that the turn can't be held, so it takes its place even if there is no room.
	Unheld bool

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
	// Lag is how long the session has been queued, less answerWorth for each response since. Each node works it out from the records.
	Lag time.Duration
	// Keep is how long a paused session keeps its place. For a queued request, it is the time from At to the deadline of its first token, or 0.
	Keep time.Duration
	// Evidence is what the answer of a paused session has shown.
	Evidence Evidence
}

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
	Backend state.BackendNumber
	Rank    int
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
	// Capacity is learned from their hits and misses.
	Capacity Capacity
}

const (
	// MaxLandmarks bounds the landmarks of a prompt. The last one stands at 15 MiB of CBR.
	MaxLandmarks = 96
	// LandmarkBytes is the size of one landmark in Landmarks.
	LandmarkBytes = 4
)

// Landmarks name the prefixes of a prompt at fixed lengths: eight for each doubling, from 4 KiB of CBR on. Two
// prompts share a prefix as far as their landmarks are equal, which is at most a ninth short of the truth.
//
// The string has 32 bits of the chain's hash for each landmark. It is empty for a short prompt.
type Landmarks string

// LandmarksOf returns the landmarks of a chain whose blocks have blockSize bytes.
func LandmarksOf(chain []uint64, blockSize int) Landmarks {
	hashes := make([]byte, 0, MaxLandmarks*LandmarkBytes) // on the stack
	for n := 1; n <= MaxLandmarks && prefixBytes(n) <= int64(len(chain)*blockSize); n++ {
		block := (prefixBytes(n) - 1) / int64(blockSize)
		hashes = binary.LittleEndian.AppendUint32(hashes, uint32(chain[block]))
	}
	return Landmarks(hashes)
}

// prefixBytes is the length in bytes of CBR of the prefix that has n landmarks.
func prefixBytes(n int) int64 {
	if n == 0 {
		return 0
	}
	return int64(8+(n-1)%8) << (9 + (n-1)/8)
}

func (l Landmarks) count() int { return len(l) / LandmarkBytes }

// key names landmark i among those of all prompts.
func (l Landmarks) key(i int) uint64 {
	return uint64(i)<<32 | uint64(binary.LittleEndian.Uint32([]byte(l[i*LandmarkBytes:][:LandmarkBytes])))
}

// promptUnion is a set of prompts in which a common prefix counts once. The zero value is empty.
type promptUnion struct {
	// prompts has the number of prompts for each landmark's key.
	prompts map[uint64]int32
	// bytes is the size of the set in bytes of CBR. commonBytes is the part of it that several prompts have.
	bytes, commonBytes int64
}

// add puts a place's prompt into the set, or with the sign -1 takes it out. It returns by how many bytes of CBR
// the set has grown, which is negative if it has shrunk.
func (u *promptUnion) add(p *Place, sign int) (grown int64) {
	if u.prompts == nil {
		u.prompts = make(map[uint64]int32)
	}
	count := p.Landmarks.count()
	grown = max(p.PromptBytes-prefixBytes(count), 0)
	if count == 0 {
		grown = p.Bytes
	}
	for i := range count {
		key := p.Landmarks.key(i)
		before := u.prompts[key]
		after := before + int32(sign)
		if after == 0 {
			delete(u.prompts, key)
		} else {
			u.prompts[key] = after
		}
		switch step := prefixBytes(i+1) - prefixBytes(i); min(before, after) {
		case 0:
			grown += step
		case 1:
			u.commonBytes += int64(sign) * step
		}
	}
	grown *= int64(sign)
	u.bytes += grown
	return grown
}

// sharedBytes returns the length of the longest prefix of a prompt that the set has. except is a prompt in the
// set that does not count, or empty.
func (u *promptUnion) sharedBytes(prompt, except Landmarks) int64 {
	return prefixBytes(sort.Search(prompt.count(), func(i int) bool {
		key := prompt.key(i)
		if i < except.count() && except.key(i) == key {
			return u.prompts[key] <= 1
		}
		return u.prompts[key] == 0
	}))
}
