// Package refresh lets clients' requests have something read anew from all engines, at a bounded rate.
package refresh

import (
	"sync"
	"time"
)

const (
	// burst is how many rounds may follow each other without a pause.
	burst = 5
	// minInterval is the mean time between two rounds in a small fleet.
	minInterval = time.Second
	// intervalPerEngine keeps a large fleet at 200 readings a second in all.
	intervalPerEngine = 5 * time.Millisecond
)

// Gate runs one round at a time, which all callers that wait for it share. The zero value is ready.
type Gate struct {
	mu      sync.Mutex
	paidTo  time.Time     // the rounds so far have used up the rate until then
	running chan struct{} // closed when the round ends; nil between rounds
	rounds  uint64        // that have begun
}

// Round is one reading of the fleet.
type Round struct {
	// Engines is how many it asks.
	Engines int
	// Routine says that it will probably find nothing new. It then leaves the burst to others.
	Routine bool
	// Read does the reading, within a deadline of its own. A round for which it returns true does not
	// count toward the rate, so clients must not be able to cause that result.
	Read func() (free bool)
}

// Run returns after a round that began later than the call, or without one if the rate allows none.
// It waits for two rounds at most.
func (g *Gate) Run(r Round) {
	g.mu.Lock()
	before := g.rounds
	g.awaitRound()
	if g.rounds != before {
		g.awaitRound()
		g.mu.Unlock()
		return
	}
	interval := max(minInterval, time.Duration(r.Engines)*intervalPerEngine)
	debt := max(time.Until(g.paidTo), 0)
	if debt > (burst-1)*interval || r.Routine && debt > 0 {
		g.mu.Unlock()
		return
	}
	g.rounds++
	g.running = make(chan struct{})
	g.mu.Unlock()

	var free bool
	defer func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		if !free {
			g.paidTo = time.Now().Add(max(time.Until(g.paidTo), 0) + interval)
		}
		close(g.running)
		g.running = nil
	}()
	free = r.Read()
}

// awaitRound releases g.mu until the running round, if any, has ended.
func (g *Gate) awaitRound() {
	if done := g.running; done != nil {
		g.mu.Unlock()
		<-done
		g.mu.Lock()
	}
}
