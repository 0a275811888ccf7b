// Package lag tells a node that can't keep up from one that was late once. It has no clock.
package lag

import (
	"sync"
	"time"
)

const (
	// Tolerated is how late work may be done. Later work takes half of the time in which a chat should have its first token.
	Tolerated = 250 * time.Millisecond
	// A node can't keep up if work was later than that in lateSeconds of the last windowSeconds.
	lateSeconds   = 5
	windowSeconds = 10
)

// Meter follows how late one kind of work is done. Its methods may be called from any goroutine, and the zero value has seen no work.
type Meter struct {
	mu sync.Mutex
	// seconds has the last seconds with late work, each at its number modulo windowSeconds.
	seconds [windowSeconds]lateSecond
}

// lateSecond is a second of Unix time, and the longest delay of the work that was late in it.
type lateSecond struct {
	number int64
	delay  time.Duration
}

// Add counts work that was due at one time and done at another.
func (m *Meter) Add(due, done time.Time) {
	delay := done.Sub(due)
	if delay <= Tolerated {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	// A single pause, as of a virtual machine that moves, counts for less than lateSeconds.
	for number := max(due.Add(Tolerated).Unix(), done.Unix()-lateSeconds/2); number <= done.Unix(); number++ {
		s := &m.seconds[uint64(number)%windowSeconds]
		if s.number != number {
			*s = lateSecond{number: number}
		}
		s.delay = max(s.delay, delay)
	}
}

// Lasting returns the longest recent delay if work keeps being late, and else 0.
func (m *Meter) Lasting(now time.Time) (longest time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	late := 0
	for _, s := range m.seconds {
		if s.delay > 0 && now.Unix()-s.number < windowSeconds {
			late++
			longest = max(longest, s.delay)
		}
	}
	if late < lateSeconds {
		return 0
	}
	return longest
}
