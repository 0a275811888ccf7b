package accounting

import (
	"slices"
	"sync/atomic"
	"time"

	"kvca/proxy/internal/tokentime"
)

const (
	// minUsualTokens is how many tokens a minute needs to set Pace.Usual.
	minUsualTokens = 100
	// keepUsual is how long the quickest minute stays the usual one. After that, slower engines may have come to stay.
	keepUsual = 24 * time.Hour
)

// stream is the output of an Entry.
type stream struct {
	// tokens and took are those of the last call of NoteLater.
	tokens, took atomic.Int64
	// counted is the part of them that is in the book. Book.mu guards it.
	counted laterTokens
}

// NoteLater takes all that a stream has had so far. The number of tokens may fall, but what the book has counted stays.
func (e *Entry) NoteLater(l tokentime.Later) {
	if e.book == nil || e.isFlex() {
		return
	}
	e.stream.took.Store(int64(l.Took))
	e.stream.tokens.Store(l.Tokens)
}

// countStreams counts what all running streams have written since they were last counted.
func (b *Book) countStreams() {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, e := range b.open {
		b.countStream(e)
	}
}

// countStream is countStreams for one entry. b.mu is held.
func (b *Book) countStream(e *Entry) {
	s := &e.stream
	tokens := s.tokens.Load()
	if tokens == 0 {
		return
	}
	now := time.Since(b.started)
	added := laterTokens{max(tokens-s.counted.tokens, 0), max(time.Duration(s.took.Load())-s.counted.took, 0)}
	s.counted.add(added)

	pair := b.boundTenant(e.pair)
	counts := Counts{LaterTokens: added.tokens, LaterTokenMicros: added.took.Microseconds()}
	a := b.accountOf(pair)
	a.add(&counts)
	a.used = b.started.Add(now)
	a.pace.add(added, e.class, now)
	for _, t := range b.minute.sliceAt(now).of(pair) {
		t.Counts.add(&counts)
	}
}

// laterTokens are tokens behind the first output of their streams, and the sum of those streams' times.
type laterTokens struct {
	tokens int64
	took   time.Duration
}

func (l *laterTokens) add(other laterTokens) {
	l.tokens += other.tokens
	l.took += other.took
}

func (l *laterTokens) mean() time.Duration { return l.took / time.Duration(max(l.tokens, 1)) }

// pace is what a pair's streams have shown of late. Its moments count from the book's start.
type pace struct {
	slices [sliceCount]laterTokens
	number [sliceCount]int64
	class  int // of the latest stream
	// besideLowerUntil is when the last minute will be free of lower priorities.
	besideLowerUntil time.Duration
	usual, usualAt   time.Duration
}

func (p *pace) add(l laterTokens, class int, now time.Duration) {
	number := int64(now / sliceLength)
	i := number % sliceCount
	if p.number[i] != number {
		p.number[i] = number
		p.slices[i] = laterTokens{}
	}
	p.slices[i].add(l)
	p.class = class
}

func (p *pace) lastMinute(now time.Duration) (sum laterTokens) {
	for i, slice := range p.slices {
		if p.number[i] > int64(now/sliceLength)-sliceCount {
			sum.add(slice)
		}
	}
	return sum
}

// learn takes the last minute, and the highest class that its model has in flight.
func (p *pace) learn(minute laterTokens, lastClass int, now time.Duration) {
	if lastClass > p.class {
		p.besideLowerUntil = now + sliceCount*sliceLength
	}
	if now < p.besideLowerUntil || minute.tokens < minUsualTokens {
		return
	}
	if p.usual == 0 || minute.mean() <= p.usual || now-p.usualAt > keepUsual {
		p.usual = minute.mean()
		p.usualAt = now
	}
}

// Pace is how quickly a tenant's streams of one model were written in the last minute, at this node.
type Pace struct {
	Pair
	// TimePerToken is the mean of so many Tokens.
	TimePerToken time.Duration
	Tokens       int64
	// Usual is the TimePerToken of the quickest minute without lower priorities, within about a day. 0 is unknown.
	Usual time.Duration
	// BesideLower says that the model has had requests of a lower priority in the last minute.
	BesideLower bool
}

// SamplePaces returns the pairs that have streamed in the last minute, sorted, and learns their usual times. Call it every
// few seconds, so that long streams count in the right minute.
func (b *Book) SamplePaces() (paces []Pace) {
	b.mu.Lock()
	lastClass := make(map[string]int) // by model
	for _, e := range b.open {
		b.countStream(e)
		lastClass[e.pair.Model] = max(lastClass[e.pair.Model], e.class)
	}
	now := time.Since(b.started)
	for pair, a := range b.accounts {
		p := &a.pace
		minute := p.lastMinute(now)
		if minute.tokens == 0 || pair.Tenant == Others || pair.Model == Others {
			continue
		}
		p.learn(minute, lastClass[pair.Model], now)
		paces = append(paces, Pace{Pair: pair, TimePerToken: minute.mean(), Tokens: minute.tokens, Usual: p.usual, BesideLower: now < p.besideLowerUntil})
	}
	b.mu.Unlock()
	slices.SortFunc(paces, func(a, b Pace) int { return comparePairs(a.Pair, b.Pair) })
	return paces
}
