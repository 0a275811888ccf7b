package backend

import (
	"sync/atomic"
	"time"

	"kvca/state"
)

// hintEvery is the shortest time between two probes that peers cause.
const hintEvery = time.Second

// inbox carries work from other goroutines to a backend's watcher. Senders never block.
type inbox struct {
	wake      chan struct{} // asks for a probe now
	relist    atomic.Bool   // asks for the model list at the next wake
	suspected atomic.Bool   // asks for a test request: see Pool.Suspect
	// listRequests has requests to read the model list. Each channel then gets a signal, and must
	// not block.
	listRequests chan chan<- struct{}
	observations chan *received // peers' probes that the watcher has yet to apply

	// nextPeerProbe is when a peer's hint may count again, as a time since the pool's start.
	nextPeerProbe atomic.Int64
}

func newInbox() *inbox {
	return &inbox{
		wake:         make(chan struct{}, 1),
		listRequests: make(chan chan<- struct{}, maxListRequests),
		observations: make(chan *received, maxObservations),
	}
}

// probeNow asks for a probe, unless one is already pending.
func (in *inbox) probeNow() { state.Wake(in.wake) }

// relistNow asks for a probe and a new reading of the model list.
func (in *inbox) relistNow() {
	in.relist.Store(true)
	in.probeNow()
}

// allowPeerProbe reports whether a peer's hint at the time now may cause a probe.
func (in *inbox) allowPeerProbe(now time.Duration) bool {
	next := in.nextPeerProbe.Load()
	return int64(now) >= next && in.nextPeerProbe.CompareAndSwap(next, int64(now+hintEvery))
}
