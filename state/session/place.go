package session

import (
	"encoding/binary"
	"sort"
	"time"

	"kvca/state"
)

// Place is the space in a backend's cache that one session has reserved or is queued for.
type Place struct {
	// ID is random, and stays the same from turn to turn.
	ID uint64
	// Model is the key of the model. Conversation is the key by which the next turn finds the place. Session is the key
	// by which the client can end the session, or 0.
	Model, Conversation, Session Key
	Owner                        Owner

	// Turn counts the session's turns. Turn and Stage together order the records of one place.
	Turn  uint32
	Stage Stage
	// Stay is the number of consecutive turns for which the session has claimed its place. It is 0 for a question.
	Stay uint32
	// Opens is true for an opening. The field is not sent to peers.
	Opens bool
	// Unheld is true if the turn cannot be queued, so it gets its place even if the caches are full.
	Unheld bool

	Probe     Probe
	Landmarks Landmarks
	// Cache is the cache that contains the place. It has no meaning while the turn is queued.
	Cache
	// Generation is the backend's generation in this node's block map when the turn began on that backend.
	Generation uint64
	// PromptBytes is the length of the prompt. Bytes is the part of it that no other resident shared when the turn
	// began.
	PromptBytes, Bytes int64

	// At is when the current stage began. Since is when the session was last admitted.
	At, Since time.Duration
	// Lag is the time that the session has spent in the queue, minus answerWorth for each later response. Each node
	// computes it from the records that it receives.
	Lag time.Duration
	// Keep is how long a paused session keeps its place. For a queued turn, it is instead the time from At until the
	// deadline for the first token, or 0 if there is no deadline.
	Keep time.Duration
	// Evidence is whether the last turn of a paused session hit the cache.
	Evidence Evidence
}

// Stage is the progress of a session's latest turn. The values are part of the peer protocol.
type Stage uint8

// A turn passes through the stages in this order, and may skip some of them.
const (
	// Waiting means that the turn is queued in a gateway.
	Waiting Stage = iota
	// Running means that the turn is being routed, or that a backend is serving it.
	Running
	// Paused means that the response is complete, and the session may send another turn.
	Paused
	// Ended means that the session will not return, or has nothing in a cache.
	Ended
)

// Probe is one block of a prompt. A later prompt that contains the same block is treated as its next turn.
type Probe struct {
	Index int
	Hash  uint64
}

// ProbeOf returns the probe of a chain, which must not be empty. The probe lies before the last eighth of the chain,
// because clients often rewrite their latest messages.
func ProbeOf(chain []uint64) Probe {
	index := (len(chain) - 1) * 7 / 8
	return Probe{index, chain[index]}
}

// Owner is the tenant of a session, with the settings that determine the tenant's share of the caches.
type Owner struct {
	Tenant Key
	// Class is the priority class, from 0 (highest) to 9 (lowest). Weight is the tenant's relative share within its
	// priority class, and must be positive.
	Class  uint8
	Weight float64
}

// Cache identifies one KV cache by its backend and its data-parallel rank, from 0 to MaxRanks-1.
type Cache struct {
	Backend state.BackendNumber
	Rank    int
}

// Evidence is whether a session that kept its place found its previous prompt in the cache. The values are part of the
// peer protocol.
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

// IsQuestion reports whether the request is not expected to have a next turn soon.
func (p *Place) IsQuestion() bool { return p.Stay == 0 }

// isOpening reports whether the turn is an opening. A peer's record lacks Opens, so it is inferred from Turn and Stay.
func (p *Place) isOpening() bool { return p.Opens || p.Turn == 0 && !p.IsQuestion() }

// IsResident reports whether the session is running, or is paused and its place has not expired.
func (p *Place) IsResident(now time.Duration) bool {
	return p.Stage == Running || p.Stage == Paused && now < p.At+p.Keep
}

// Usage is the number and total size of a set of places.
type Usage struct {
	Sessions int
	Bytes    int64
}

// With returns the usage after adding one session of the given size.
func (u Usage) With(bytes int64) Usage { return Usage{u.Sessions + 1, u.Bytes + bytes} }

func (u *Usage) add(p *Place, sign int) {
	u.Sessions += sign
	u.Bytes += int64(sign) * p.Bytes
}

// CacheUsage is the space that the residents of one cache use. A shared prefix counts once.
type CacheUsage struct {
	Usage
	// Running is the number of residents with a running turn. IdleSince is when a running turn last ended.
	Running   int
	IdleSince time.Duration
	// RunningBytes is the part of Bytes that the prompts of the running turns use.
	RunningBytes int64
	// Capacity is learned from the residents' hits and misses.
	Capacity Capacity
}

const (
	// MaxLandmarks is the maximum number of landmarks of a prompt. The last landmark is at 15 MiB.
	MaxLandmarks = 96
	// LandmarkBytes is the size of one landmark in Landmarks.
	LandmarkBytes = 4
)

// Landmarks is a compact fingerprint of a prompt, from which the length of a shared prefix can be estimated.
//
// A landmark is 32 bits of the chain's hash at a fixed offset. The offsets start at 4 KiB, with eight for each
// doubling: 4, 4.5, 5, ... 8, 9, 10 KiB and so on. Two prompts share a prefix up to their last equal landmark, which
// underestimates the true length by at most 11 %. A prompt shorter than 4 KiB has no landmarks.
type Landmarks string

// LandmarksOf returns the landmarks of a chain whose blocks have blockSize bytes.
func LandmarksOf(chain []uint64, blockSize int) Landmarks {
	hashes := make([]byte, 0, MaxLandmarks*LandmarkBytes) // stays on the stack
	for n := 1; n <= MaxLandmarks && prefixBytes(n) <= int64(len(chain)*blockSize); n++ {
		block := (prefixBytes(n) - 1) / int64(blockSize)
		hashes = binary.LittleEndian.AppendUint32(hashes, uint32(chain[block]))
	}
	return Landmarks(hashes)
}

// prefixBytes returns the offset of the nth landmark, which is the length of the prefix that n landmarks cover.
func prefixBytes(n int) int64 {
	if n == 0 {
		return 0
	}
	return int64(8+(n-1)%8) << (9 + (n-1)/8)
}

func (l Landmarks) count() int { return len(l) / LandmarkBytes }

// key returns a map key for landmark i, which combines its index and its hash.
func (l Landmarks) key(i int) uint64 {
	return uint64(i)<<32 | uint64(binary.LittleEndian.Uint32([]byte(l[i*LandmarkBytes:][:LandmarkBytes])))
}

// promptUnion measures the total size of a set of prompts, counting a shared prefix once. The zero value is empty.
type promptUnion struct {
	// prompts is a reference count for each landmark key.
	prompts map[uint64]int32
	// bytes is the size of the set. commonBytes is the part of it that two or more prompts share.
	bytes, commonBytes int64
}

// add adds a place's prompt to the set if sign is 1, and removes it if sign is -1. It returns the change in the set's
// size in bytes.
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

// sharedBytes returns the length of the longest prefix of prompt that is in the set. except is a member of the set to
// ignore, or is empty.
func (u *promptUnion) sharedBytes(prompt, except Landmarks) int64 {
	return prefixBytes(sort.Search(prompt.count(), func(i int) bool {
		key := prompt.key(i)
		if i < except.count() && except.key(i) == key {
			return u.prompts[key] <= 1
		}
		return u.prompts[key] == 0
	}))
}
