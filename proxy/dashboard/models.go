package dashboard

import (
	"maps"

	"kvca/proxy/observe"
)

const (
	// maxModels bounds the models that a node counts apart, at 50 kB each. Further ones count under
	// the empty name, with the requests that have no model.
	maxModels     = 64
	minuteSeconds = 60
)

// modelRing holds one model's last minute and the second under way.
type modelRing struct {
	newest int64
	ring   [minuteSeconds + 1]bucket
}

// modelTraffic has the models with a request in the last minute, by name.
type modelTraffic map[string]*modelRing

// add counts a request that ended in the Unix second at.
func (t modelTraffic) add(at int64, r *observe.Record) {
	name := r.Model
	if len(t) >= maxModels && t[name] == nil {
		name = ""
	}
	m := t[name]
	if m == nil {
		m = new(modelRing)
		t[name] = m
	}
	m.newest = at
	b := &m.ring[at%int64(len(m.ring))]
	if b.at != at {
		*b = bucket{at: at}
	}
	b.add(r)
}

// dropIdle forgets the models without a request in the minute up to now.
func (t modelTraffic) dropIdle(now int64) {
	maps.DeleteFunc(t, func(_ string, m *modelRing) bool { return m.newest < now-minuteSeconds || m.newest > now })
}

// modelMinutes sums up each model's 60 seconds before now. It holds the lock for one model at a time.
func (l *History) modelMinutes(now int64) map[string]bucket {
	l.traffic.Lock()
	models := maps.Clone(l.traffic.models)
	l.traffic.Unlock()
	sums := make(map[string]bucket, len(models))
	for name, m := range models {
		var sum bucket
		l.traffic.Lock()
		for i := range m.ring {
			if b := &m.ring[i]; b.at >= now-minuteSeconds && b.at < now {
				sum.merge(b)
			}
		}
		l.traffic.Unlock()
		if sum.requests > 0 {
			sums[name] = sum
		}
	}
	return sums
}
