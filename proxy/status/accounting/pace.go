package accounting

import (
	"time"

	"kvca/proxy/status/window"
)

const (
	// minUsualTokens is how many tokens a minute needs to set Pace.Usual.
	minUsualTokens = 100
	// keepUsual is how long the quickest minute stays the usual one. After that, slower engines may
	// be permanent.
	keepUsual = 24 * time.Hour
)

// laterTokens are tokens after the first output of their streams, and the sum of those streams'
// times.
type laterTokens struct {
	tokens int64
	took   time.Duration
}

func (l *laterTokens) add(other laterTokens) {
	l.tokens += other.tokens
	l.took += other.took
}

func (l *laterTokens) mean() time.Duration { return l.took / time.Duration(max(l.tokens, 1)) }

// pace is what a pair's streams have shown recently. Its moments count from the book's start.
type pace struct {
	minute window.Ring[laterTokens]
	class  int // of the latest stream
	// besideLowerUntil is when the last minute will be free of lower priorities.
	besideLowerUntil time.Duration
	usual, usualAt   time.Duration
}

func (p *pace) add(l laterTokens, class int, now time.Duration) {
	p.minute.At(sliceOf(now)).add(l)
	p.class = class
}

func (p *pace) lastMinute(now time.Duration) (sum laterTokens) {
	for _, slice := range p.minute.ByAge(sliceOf(now)) {
		sum.add(*slice)
	}
	return sum
}

// learn records the last minute, and the highest class that its model has in flight.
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

// Pace is how quickly a tenant's streams of one model were generated in the last minute, at this
// node.
type Pace struct {
	Pair
	// TimePerToken is the mean over Tokens tokens.
	TimePerToken time.Duration
	Tokens       int64
	// Usual is the TimePerToken of the quickest minute without lower priorities, within about a
	// day. 0 is unknown.
	Usual time.Duration
	// BesideLower says that the model has had requests of a lower priority in the last minute.
	BesideLower bool
}
