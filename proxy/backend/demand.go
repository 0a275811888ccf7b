package backend

import (
	"sync/atomic"
	"time"
)

// Demand counts this node's requests for one model. It lasts as long as the model is known.
type Demand struct {
	open      atomic.Int64
	heldUntil atomic.Int64 // Unix nanoseconds
}

// demandHold is how long a model's demand stays at 1 or more after a request has ended. It outlasts
// the time between scrapes, which would otherwise miss short and rejected requests.
const demandHold = time.Minute

// BeginDemand counts a request for the model until End is called on the result, which is nil for an
// unknown model.
func (p *Pool) BeginDemand(model string) *Demand {
	set, known := p.directory.models.Load(model)
	if !known {
		return nil
	}
	d := &set.(*backendSet).demand
	d.open.Add(1)
	return d
}

// End ends one request. It does nothing on a nil Demand.
func (d *Demand) End() {
	if d != nil {
		d.heldUntil.Store(time.Now().Add(demandHold).UnixNano())
		d.open.Add(-1)
	}
}

// Demands returns the open requests of each known model, and at least 1 for a model that had a
// request within the last minute.
func (p *Pool) Demands() map[string]int64 {
	now := time.Now().UnixNano()
	demands := make(map[string]int64)
	for name, set := range p.directory.models.Range {
		d := &set.(*backendSet).demand
		requests := d.open.Load()
		if now < d.heldUntil.Load() {
			requests = max(requests, 1)
		}
		demands[name.(string)] = requests
	}
	return demands
}
