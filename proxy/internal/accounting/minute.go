package accounting

import (
	"math"
	"time"
)

const (
	// The last minute is the slice under way and the five before it.
	sliceLength = 10 * time.Second
	sliceCount  = 6
	// maxModels bounds the models of a slice. Further ones count as Others.
	maxModels = 1000

	// First tokens are counted in six bins for each doubling, from 1 ms to 35 minutes. A bin's middle is within 6 % of its values.
	binsPerDoubling = 6
	binCount        = 21 * binsPerDoubling
)

// tally is the last minute of a tenant or a model, or a slice of it. Its JSON form goes to peers.
type tally struct {
	Counts Counts `json:"counts"`
	// FirstTokens counts streams by the bin of their time to the first token.
	FirstTokens map[uint8]int64 `json:"first_tokens,omitempty"`
	flight
}

func (t *tally) add(other *tally) {
	t.Counts.add(&other.Counts)
	t.flight.add(other.flight)
	for bin, n := range other.FirstTokens {
		t.addFirstTokens(bin, n)
	}
}

func (t *tally) addFirstTokens(bin uint8, n int64) {
	if t.FirstTokens == nil {
		t.FirstTokens = make(map[uint8]int64)
	}
	t.FirstTokens[bin] += n
}

func binOf(d time.Duration) uint8 {
	ms := max(float64(d)/float64(time.Millisecond), 1)
	return uint8(min(math.Log2(ms)*binsPerDoubling, binCount-1))
}

// firstTokenMS returns a quantile of the time to the first token, in milliseconds. It is nil without streams.
func (t *tally) firstTokenMS(quantile float64) *float64 {
	var streams int64
	for _, n := range t.FirstTokens {
		streams += n
	}
	if streams == 0 {
		return nil
	}
	bin := uint8(0)
	for rank := int64(math.Ceil(quantile * float64(streams))); bin < binCount-1 && rank > t.FirstTokens[bin]; bin++ {
		rank -= t.FirstTokens[bin]
	}
	return new(math.Round(math.Exp2((float64(bin) + .5) / binsPerDoubling)))
}

// tallies are by the name of a tenant or a model.
type tallies map[string]*tally

// of returns the tally of a name, or that of Others if there are already most.
func (t tallies) of(name string, most int) *tally {
	if known := t[name]; known != nil {
		return known
	}
	if len(t) >= most && name != Others {
		return t.of(Others, most)
	}
	t[name] = new(tally)
	return t[name]
}

// period has the same requests twice: by tenant and by model.
type period struct {
	Tenants tallies `json:"tenants"`
	Models  tallies `json:"models"`
	// Unanswered is nil in the report of a peer up to 0.6.0.
	Unanswered outcomes `json:"unanswered"`
}

func newPeriod() period { return period{make(tallies), make(tallies), make(outcomes)} }

// of returns the two tallies in which a pair is counted.
func (p period) of(pair Pair) [2]*tally {
	return [2]*tally{p.Tenants.of(pair.Tenant, MaxTenants), p.Models.of(pair.Model, maxModels)}
}

func (p period) add(other period) {
	for _, o := range other.Unanswered {
		p.Unanswered.add(o)
	}
	for name, t := range other.Tenants {
		p.Tenants.of(name, MaxTenants).add(t)
	}
	for name, t := range other.Models {
		p.Models.of(name, maxModels).add(t)
	}
}

// minute is a ring of slices. Its times count from the book's start.
type minute struct {
	slices [sliceCount]period
	number [sliceCount]int64
}

// sliceAt returns the slice in which something that happens at that time is counted.
func (m *minute) sliceAt(at time.Duration) period {
	number := int64(max(at, 0) / sliceLength)
	i := number % sliceCount
	if m.number[i] < number || m.slices[i].Tenants == nil {
		m.number[i] = number
		m.slices[i] = newPeriod()
	}
	return m.slices[i]
}

// count counts a request.
func (m *minute) count(at time.Duration, pair Pair, counts *Counts, r Request) {
	slice := m.sliceAt(at)
	slice.Unanswered.add(r.outcome())
	firstToken := r.firstToken()
	for _, t := range slice.of(pair) {
		t.Counts.add(counts)
		if firstToken > 0 {
			t.addFirstTokens(binOf(firstToken), 1)
		}
	}
}

// lastMinute returns this node's last minute, with the requests in flight. It holds the lock for one slice at a time.
func (b *Book) lastMinute() period {
	b.countStreams()
	sum, oldest := newPeriod(), int64(time.Since(b.started)/sliceLength)-sliceCount+1
	for i := range sliceCount {
		b.mu.Lock()
		if b.minute.number[i] >= oldest {
			sum.add(b.minute.slices[i])
		}
		b.mu.Unlock()
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.eachFlight(func(pair Pair, f flight) {
		for _, t := range sum.of(pair) {
			t.flight.add(f)
		}
	})
	return sum
}
