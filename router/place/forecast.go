package place

import (
	"math"
	"sync"
	"time"

	"kvca/router/holding"
	"kvca/router/tables"
	"kvca/state/session"
)

const (
	// recordFrom is the forecast fill, as a fraction of the caches, at which recording of places begins.
	recordFrom = 0.9
	// leastHeadroom is the minimum for forecast.headroom on all nodes together, as a fraction of the caches. It limits
	// how often the estimate is computed when the fill is close to recordFrom.
	leastHeadroom = 0.02
	// trendTime is the time constant of the moving average against which growth is measured.
	trendTime = 30 * time.Second
	// usualPause is the time within which an active agent is assumed to send its next turn. The caches' refill time is
	// used instead if it is longer.
	usualPause = 30 * time.Second
)

// forecast predicts how full one model's caches will soon be, at almost no cost per request. It is safe for concurrent
// use.
//
// Recorded places would give the exact fill, but each place is sent to all peers three times per turn. So a fleet with
// spare cache records no places, and estimates its fill from data that the nodes share anyway: the lengths of recent
// sessions and the reserved prefill load. The forecast then extrapolates recent growth. For example, caches that went
// from empty to 45 % within seconds count as 90 % full, because the rest of such a burst would arrive before the peers
// learn of it.
type forecast struct {
	mu sync.Mutex
	// The next estimate is due at dueAt, or earlier once agents have sent another headroom bytes of prompts.
	dueAt    time.Duration
	headroom int64
	// usual is an exponential moving average of the estimates, capped at the latest estimate. usualAt is when it was
	// last updated.
	usual   float64
	usualAt time.Duration
	// overcount is how far the estimate exceeded the recorded places at the last comparison. The estimate tends to be
	// too high, because it counts a shared prefix once per session and includes sessions that have ended. The next
	// comparison is due at compareAt.
	overcount float64
	compareAt time.Duration
	residents []session.Residents // reused buffer
}

// isDue counts an agent's prompt of the given length, and reports whether the caller should call update.
func (v *forecast) isDue(bytes int64, now time.Duration) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.headroom -= bytes
	if v.headroom > 0 && now < v.dueAt {
		return false
	}
	v.dueAt = now + reviewEvery
	return true
}

// update returns the forecast fill of f, as a fraction of its caches. runningBytes is the total prompt length of the
// turns in flight on this node.
func (v *forecast) update(t *tables.Tables, f *holding.Fleet, runningBytes int64) float64 {
	v.mu.Lock()
	defer v.mu.Unlock()
	if f.Bytes() == 0 {
		v.headroom = math.MaxInt64
		return 0
	}
	nodes := float64(t.Loads.NodeCount())
	// The shared tables omit turns that are queued, and forget turns with slow responses. So this node's turns in
	// flight, extrapolated to all nodes, are a lower bound.
	estimate := max(v.estimate(t, f), float64(runningBytes)*nodes/f.Bytes())
	v.overcount = min(v.overcount, estimate)
	step := 1 - math.Exp(-min(f.Now-v.usualAt, reviewEvery).Seconds()/trendTime.Seconds())
	v.usual = min(v.usual+step*(estimate-v.usual), estimate)
	v.usualAt = f.Now
	newShare := (estimate - v.usual) / max(estimate, leastHeadroom)
	// Extrapolate the growth, so that a first burst of agents is noticed before it evicts anything.
	fill := (estimate - v.overcount) * (1 + newShare)
	v.headroom = int64(max((recordFrom-fill)/2, leastHeadroom) * f.Bytes() / nodes)
	return fill
}

// estimate returns an approximate upper bound for the fraction of f's caches that active sessions use. The caller holds
// v.mu.
func (v *forecast) estimate(t *tables.Tables, f *holding.Fleet) float64 {
	v.residents = t.Sessions.ResidentsWithin(v.residents, 0, max(f.Refill(), usualPause), f.Now)
	return f.FillBy(func(c *holding.Cache) (u session.Usage) {
		if c.Name.Rank > 0 { // the whole backend is counted under rank 0
			return u
		}
		load := t.Loads.Load(c.Name.Backend)
		u = session.Usage{Sessions: int(load.Active), Bytes: load.Novel}
		if int(c.Name.Backend) < len(v.residents) {
			u.Sessions += int(v.residents[c.Name.Backend].Sessions)
			u.Bytes += int64(v.residents[c.Name.Backend].Bytes)
		}
		return u
	})
}

// beginRecording delays the first comparison after recording begins, because the recorded places at first lack the
// sessions that are paused.
func (v *forecast) beginRecording(now time.Duration) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.compareAt = now + usualPause
}

// correct updates overcount from the recorded places of f, at most once per reviewEvery.
func (v *forecast) correct(t *tables.Tables, f *holding.Fleet) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if f.Bytes() > 0 && f.Now >= v.compareAt {
		v.compareAt = f.Now + reviewEvery
		v.overcount = max(v.estimate(t, f)-f.Fill(), 0)
	}
}
