package quota

import "time"

// bucket is a token bucket whose level can be negative.
type bucket struct {
	level float64
	at    time.Duration // the time of the last refill
}

// maxDebt caps a key's debt, in seconds of its limit: a day. That covers a million tokens at 12 a second,
// and keeps an engine's absurd count from blocking the key for ever.
const maxDebt = 24 * 60 * 60.0

func (b *bucket) fill(now time.Duration, rate, room float64) {
	if now > b.at {
		b.level += rate * (now - b.at).Seconds()
		b.at = now
	}
	b.level = min(b.level, room)
}

// take takes n, which may be more than there is, or negative.
func (b *bucket) take(n, rate, room float64) {
	b.level = min(max(b.level-n, -maxDebt*rate), room)
}

// debt returns how far the level is below zero. A bucket without a rate has none.
func (b *bucket) debt(rate float64) int64 {
	if rate <= 0 {
		return 0
	}
	return int64(min(max(-b.level, 0), float64(maxTokens)))
}

// full reports whether the bucket is full, or has no rate and so limits nothing.
func (b *bucket) full(rate, room float64) bool { return rate <= 0 || b.level >= room }

// until returns how long it takes to fill up to level.
func (b *bucket) until(level, rate float64) time.Duration {
	if b.level >= level || rate <= 0 {
		return 0
	}
	return seconds((level - b.level) / rate)
}

// meter measures a rate over the last quarter of a second or so. Counting is cheap:
// the rate is renewed once a window.
type meter struct {
	rate  float64 // a second
	count float64 // since at
	at    time.Duration
}

const (
	meterWindow = 50 * time.Millisecond
	meterSpan   = 250 * time.Millisecond
)

func (m *meter) add(now time.Duration, n float64) {
	m.roll(now)
	m.count += n
}

// roll updates the moving average, weighting the window by its length.
func (m *meter) roll(now time.Duration) {
	passed := now - m.at
	if passed < meterWindow {
		return
	}
	weight := passed.Seconds() / (passed + meterSpan).Seconds()
	if passed > 4*meterSpan {
		weight = 1
	}
	m.rate += weight * (m.count/passed.Seconds() - m.rate)
	m.count, m.at = 0, now
}
