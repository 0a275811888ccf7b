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
	// recordFrom is the forecast from which places are recorded, as a share of the caches.
	recordFrom = 0.9
	// leastHeadroom is the share of the caches that agents may ask for between two estimates, however near recordFrom the last one was.
	leastHeadroom = 0.02
	// trendTime is how far back the estimates show a trend.
	trendTime = 30 * time.Second
	// usualPause is the time within which an agent that is in use comes back, unless its cache takes longer to refill.
	usualPause = 30 * time.Second
)

// forecast says how full one model's caches will soon be, at next to no cost for a request. It is safe for concurrent use.
//
// Places tell that exactly, but each is sent to all peers three times a turn. So a fleet with room records none, and estimates its fill from
// what the nodes share anyway: the lengths of recent sessions, and the prefill that is booked. The forecast adds the trend. Caches that have
// gone from empty to 45 % within seconds count as 90 % full, since the rest of such a burst comes before the peers have heard of it.
type forecast struct {
	mu sync.Mutex
	// The next estimate is due at dueAt, or once agents have sent further prompts of headroom bytes.
	dueAt    time.Duration
	headroom int64
	// usual follows the estimates within trendTime, the last of them at usualAt.
	usual   float64
	usualAt time.Duration
	// overcount is by how much the estimate has lately exceeded the recorded places. It counts a prefix once for each session that has it,
	// and knows nothing of sessions that have ended. The two are next compared at compareAt.
	overcount float64
	compareAt time.Duration
	residents []session.Residents // scratch
}

// isDue counts an agent's prompt of so many bytes of CBR, and reports whether to call update.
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

// update returns the forecast for f, as a share of its caches. runningBytes are the prompts of this node's turns that are under way.
func (v *forecast) update(t *tables.Tables, f *holding.Fleet, runningBytes int64) float64 {
	v.mu.Lock()
	defer v.mu.Unlock()
	if f.Bytes() == 0 {
		v.headroom = math.MaxInt64
		return 0
	}
	nodes := float64(t.Loads.NodeCount())
	// The shared tables lack a turn that waits in the queue, and forget one whose answer takes long.
	estimate := max(v.estimate(t, f), float64(runningBytes)*nodes/f.Bytes())
	v.overcount = min(v.overcount, estimate)
	step := 1 - math.Exp(-min(f.Now-v.usualAt, reviewEvery).Seconds()/trendTime.Seconds())
	v.usual = min(v.usual+step*(estimate-v.usual), estimate)
	v.usualAt = f.Now
	newShare := (estimate - v.usual) / max(estimate, leastHeadroom)
	fill := (estimate - v.overcount) * (1 + newShare)
	v.headroom = int64(max((recordFrom-fill)/2, leastHeadroom) * f.Bytes() / nodes)
	return fill
}

// estimate returns about the most that the sessions in use take of f's caches, as a share of them. The caller holds v.mu.
func (v *forecast) estimate(t *tables.Tables, f *holding.Fleet) float64 {
	v.residents = t.Sessions.ResidentsWithin(v.residents, 0, max(f.Refill(), usualPause), f.Now)
	return f.FillBy(func(c *holding.Cache) (u session.Usage) {
		if c.Name.Rank > 0 { // the first one stands for its backend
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

// beginRecording tells that places are recorded from now on. At first they lack the sessions that pause.
func (v *forecast) beginRecording(now time.Duration) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.compareAt = now + usualPause
}

// correct compares the estimate with the recorded places of f, about once a second.
func (v *forecast) correct(t *tables.Tables, f *holding.Fleet) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if f.Bytes() > 0 && f.Now >= v.compareAt {
		v.compareAt = f.Now + reviewEvery
		v.overcount = max(v.estimate(t, f)-f.Fill(), 0)
	}
}
