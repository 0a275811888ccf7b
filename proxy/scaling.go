package proxy

import (
	"context"
	"math"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/proxy/tenant"
	"kvca/router"
	"kvca/state/collect"
)

// noFleet is a fingerprint of backends that no peer has. So peers decline to schedule a waiter with
// it, and its own node does: a peer may see the first engine sooner than this node can use it.
const noFleet = math.MaxUint64

// awaitsEngine reports whether the model has no running engine, and a source that may bring one.
func (p *Proxy) awaitsEngine(model string) bool {
	if !p.pool.HasSource(model) {
		return false
	}
	members, _ := p.pool.Model(model)
	return !slices.ContainsFunc(members, func(b *router.Backend) bool { return isAvailable(b) || b.Standing() == router.Broken })
}

// enterQueue is tenant.Queue.Enter, except that a model which awaits an engine has no room. A request
// that is admitted while the last engine goes waits again, within the same deadline.
func (x *admission) enterQueue(ctx context.Context, w tenant.Waiter, room tenant.Room) (time.Duration, error) {
	p := x.p
	queue := p.services.Queue
	model := x.routing.request.Model
	if x.routing.request.Pin != nil || !p.pool.HasSource(model) {
		return queue.Enter(ctx, x.queuePool, w, room)
	}
	roomWithEngine := func() int {
		if p.awaitsEngine(model) {
			return 0
		}
		return room()
	}
	w.Deadline = time.Now().Add(queue.MaxWait())
	var total time.Duration
	for {
		if p.awaitsEngine(model) {
			w.Backends = noFleet
		}
		waited, err := queue.Enter(ctx, x.queuePool, w, roomWithEngine)
		total += waited
		if err != nil || !p.awaitsEngine(model) {
			return total, err
		}
		if waited > 0 {
			queue.Booked(x.queuePool)
		}
	}
}

// beginDemand counts the request for autoscalers, until it is closed. A request that a
// fallback model answers also counts for its own model, which would otherwise stay at zero.
func (x *admission) beginDemand() {
	x.demands[0] = x.p.pool.BeginDemand(x.routing.parsed.Model)
	if asked := x.routing.models.fallbackFor; asked != "" {
		x.demands[1] = x.p.pool.BeginDemand(asked)
	}
}

func (p *Proxy) demandCollector() prometheus.Collector {
	table := collect.One(p.pool.Demands)
	table.GaugeVec("kvca_model_demand_requests",
		"This node's requests for the model that wait or are being answered; at least 1 for a minute after any request, even a refused one. Scale engines by its sum over the nodes.", "model",
		func(demands map[string]int64, emit collect.Emit) {
			for model, requests := range demands {
				emit(model, float64(requests))
			}
		})
	return table
}
