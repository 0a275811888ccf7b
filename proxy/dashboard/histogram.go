package dashboard

import (
	"math"
	"math/bits"
	"time"
)

// There are eight bins per doubling, from 128 us to 18 minutes, so a bin's middle is within a
// sixteenth of its values.
const (
	binBits    = 3
	lowestBits = 7 // of a microsecond count
	doublings  = 23
	binCount   = doublings << binBits
)

// histogram counts durations. Those out of range go into the first or last bin.
type histogram struct {
	count uint32
	bins  [binCount]uint32
}

func binOf(d time.Duration) int {
	us := uint64(max(d.Microseconds(), 1<<lowestBits))
	exp := bits.Len64(us) - 1
	return min((exp-lowestBits)<<binBits|int(us>>(exp-binBits))&(1<<binBits-1), binCount-1)
}

func middleOf(bin int) time.Duration {
	exp := bin>>binBits + lowestBits
	step := int64(1) << (exp - binBits)
	from := int64(1<<binBits|bin&(1<<binBits-1)) * step
	return time.Duration(from+step/2) * time.Microsecond
}

func (s *histogram) add(d time.Duration) {
	s.count++
	s.bins[binOf(d)]++
}

func (s *histogram) merge(o *histogram) {
	s.count += o.count
	for i, n := range o.bins {
		s.bins[i] += n
	}
}

// quantile returns the q-quantile, or 0 if the histogram is empty.
func (s *histogram) quantile(q float64) time.Duration {
	rank := max(uint32(math.Ceil(q*float64(s.count))), 1)
	for i, n := range s.bins {
		if n >= rank {
			return middleOf(i)
		}
		rank -= n
	}
	return 0
}
