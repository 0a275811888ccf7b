package backendstats

import (
	"maps"
	"slices"
	"time"
)

// lagMemory is for how long a peer's lag counts while that peer reports nothing. Its lag may be why it does not.
const lagMemory = time.Minute

// Lag says by how much the work of a node is late that can't keep up. The zero value is a node that can.
type Lag struct {
	// Queue is that of its queues, and Timers that of all its work.
	Queue  time.Duration `json:"queue_ns,omitempty"`
	Timers time.Duration `json:"timers_ns,omitempty"`
}

type reportedLag struct {
	Lag
	at time.Time
}

// setLags takes the lags of the peers that have reported, and the names of the other peers. The caller holds the lock.
func (t *Tracker) setLags(reported map[string]Lag, missing []string) {
	maps.DeleteFunc(t.lags, func(node string, l reportedLag) bool {
		return !slices.Contains(missing, node) || time.Since(l.at) > lagMemory
	})
	for node, l := range reported {
		if l != (Lag{}) {
			t.lags[node] = reportedLag{l, time.Now()}
		}
	}
}

// Lags returns the nodes that can't keep up: the peers, and this node if its own lag is not zero.
func (t *Tracker) Lags(node string, own Lag) map[string]Lag {
	t.mu.Lock()
	defer t.mu.Unlock()
	lags := make(map[string]Lag)
	for peer, l := range t.lags {
		lags[peer] = l.Lag
	}
	if own != (Lag{}) {
		lags[node] = own
	}
	return lags
}
