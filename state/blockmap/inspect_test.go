package blockmap

import (
	"math/bits"
	"time"
)

// NextDeadline returns when RemoveExpired next has work: 0 if there are void locations, and
// otherwise the earliest deadline. It returns false if the map is empty.
func (m *Map) NextDeadline() (time.Duration, bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.firstDead != 0 {
		return 0, true
	}
	_, i := m.nextToExpire()
	if i == 0 {
		return 0, false
	}
	// A deadline has only 32 bits, so interpret it relative to the clock.
	ahead := int32(m.entries.at(i).deadline - uint32(m.clock))
	return time.Duration(max(int64(m.clock)+int64(ahead), 0)) << tickBits, true
}

// All selects every bucket.
func (b *Buckets) All() {
	for i := range b {
		b[i] = 1<<64 - 1
	}
}

func (b *Buckets) Empty() bool { return *b == Buckets{} }

func (b *Buckets) Count() (n int) {
	for _, word := range b {
		n += bits.OnesCount64(word)
	}
	return n
}
