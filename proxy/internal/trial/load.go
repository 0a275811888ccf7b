package trial

import (
	"maps"
	"time"
)

// loadIntegral adds up a backend's load over time. It is exact for one node. The requests of peers come and go between
// two readings, for which it draws a straight line.
type loadIntegral struct {
	at   time.Time
	load float64
	area float64 // in requests times seconds
}

// LoadReading is the state of a backend's load at one moment. The zero value is none.
type LoadReading struct {
	backend *loadIntegral
	loadIntegral
}

// ReadLoad notes that a backend's load has just gone from before to after. Call it whenever a request of this node
// arrives there or leaves, and wherever else a reading is needed.
func (r *Recorder) ReadLoad(backend string, before, after float64, now time.Time) LoadReading {
	r.mu.Lock()
	defer r.mu.Unlock()
	l := r.loads[backend]
	if l == nil {
		if r.loads == nil {
			r.loads = make(map[string]*loadIntegral)
		}
		l = &loadIntegral{at: now}
		r.loads[backend] = l
	}
	if now.After(l.at) {
		l.area += (l.load + before) / 2 * now.Sub(l.at).Seconds()
		l.at = now
	}
	l.load = after
	return LoadReading{l, *l}
}

// ForgetBackends drops the loads of the backends that are gone.
func (r *Recorder) ForgetBackends(isGone func(id string) bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.loads, func(id string, _ *loadIntegral) bool { return isGone(id) })
}

// Since returns the time since an earlier reading, and the mean load during it. Both are 0 unless the two readings are
// of one backend.
func (end LoadReading) Since(start LoadReading) (d time.Duration, load float64) {
	if start.backend == nil || start.backend != end.backend {
		return 0, 0
	}
	if d = end.at.Sub(start.at); d <= 0 {
		return 0, start.load
	}
	return d, (end.area - start.area) / d.Seconds()
}
