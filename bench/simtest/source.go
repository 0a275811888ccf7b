package simtest

import (
	"math/rand/v2"
	"sync"
	"time"
)

// Source is a seeded generator for goroutines that share it in a bubble. A number depends on the seed, the virtual
// time, and how many were drawn at that time. So one draw more or less changes no number of a later moment, as it
// would in a plain sequence.
type Source struct {
	seed uint64

	mu     sync.Mutex
	moment time.Time
	pcg    rand.PCG
}

// NewSource returns a Source, which is safe for concurrent use.
func NewSource(seed uint64) *Source { return &Source{seed: seed} }

// Uint64 implements rand.Source.
func (s *Source) Uint64() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	if now := time.Now(); !now.Equal(s.moment) {
		s.moment = now
		s.pcg.Seed(uint64(now.UnixNano()), s.seed)
	}
	return s.pcg.Uint64()
}

// MomentSource gives one number for each moment of virtual time, however often it is asked. So it does not matter
// in which order the timers fire that are due together. It suits jitter, and not ids. Its value is the seed.
type MomentSource uint64

// Uint64 implements rand.Source.
func (seed MomentSource) Uint64() uint64 {
	return rand.NewPCG(uint64(time.Now().UnixNano()), uint64(seed)).Uint64()
}
