package combinations

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"
)

// restTime is how long a node may keep state after the last request. A paused session keeps its
// cache reservation for a while.
const restTime = 5 * time.Minute

// checkRest checks that all nodes and engines become idle within restTime, with no request,
// reservation or session left.
func (w *world) checkRest() {
	if w.has("weight-update") { // a restarted engine lacks the update, and stays out of service until the operator clears it
		for _, g := range w.running() {
			w.askAdmin(g, http.MethodPost, "/forget_weight_update?model="+mainModel, "")
		}
	}
	var held []string
	atRest := w.await(restTime, func() bool {
		held = nil
		for _, g := range w.running() {
			held = append(held, w.status(g).holdings(g.name, len(w.fleet))...)
		}
		for _, e := range w.fleet {
			var state struct{ Live int }
			if json.Unmarshal(e.order(http.MethodGet, "/sim/state", ""), &state); state.Live > 0 {
				held = append(held, fmt.Sprintf("%s works on %d requests", e.id, state.Live))
			}
		}
		return len(held) == 0
	})
	w.expect(promiseRest, atRest, "after %v: %s", restTime, strings.Join(held, "; "))
}

// holdings lists the counters in which the status differs from an idle node's.
func (s nodeStatus) holdings(node string, engines int) (held []string) {
	note := func(n int, what string) {
		if n != 0 {
			held = append(held, fmt.Sprintf("%s has %d %s", node, n, what))
		}
	}
	note(s.InFlight, "requests in flight")
	note(s.Reservations.Held, "reservations")
	note(s.BlockMap.Tentative, "tentative locations")
	note(s.Queue.Waiting, "waiters")
	for _, share := range s.Queue.Shares {
		note(share.Held, "leases of "+share.Tenant)
	}
	for _, b := range s.Backends {
		note(b.Active, "requests on "+b.ID)
		note(b.NovelBlocks, "novel blocks on "+b.ID)
		if b.Health == "healthy" {
			engines--
		}
	}
	note(engines, "backends that are not healthy")
	for _, l := range s.Limits {
		note(l.Here.Concurrent, "requests of "+l.Tenant)
	}
	for _, m := range s.Sessions.Models {
		note(m.Running+m.Waiting, "places in "+m.Model)
	}
	return held
}

// checkFreshRequests sends a new session through each node and entry point, for a random model, one
// at a time. None of these requests may wait or fail.
func (w *world) checkFreshRequests() {
	time.Sleep(recoveryTime)
	d := newDice(w.seed, "fresh")
	for _, g := range w.running() {
		for _, entryPoint := range w.entryPoints {
			r := w.newRequest(d)
			r.entryPoint, r.leaveAfter, r.fresh = entryPoint, 0, true
			r.tenant = w.unlimitedTenant()
			r.header.Set("X-Session-Id", fmt.Sprint("fresh-", r.number))
			r.setPrompt(d, chatAPI, []string{d.words(6000)}, nil)
			w.sendTo(g, r, false)
			w.checkRest()
		}
	}
}

// unlimitedTenant returns a tenant that may use all models and has no limits, or nil if there is no
// such tenant.
func (s *scenario) unlimitedTenant() *tenantSpec {
	for _, t := range s.tenants {
		if t.Limits == (limits{}) && t.Models == nil {
			return t
		}
	}
	return nil
}

// freshWait is the most seconds that a request may be queued on an idle fleet. It allows for asking
// another node for admission.
const freshWait = 0.1

func (w *world) checkFresh(r *request) {
	if len(r.lines) == 1 {
		w.expect(promiseFresh, r.lines[0].Queued <= freshWait, "it has waited: %v", r)
	}
}

// readMetrics saves each node's final metrics, and checks that the gauges that status does not show
// are back at zero.
func (w *world) readMetrics() {
	time.Sleep(time.Second) // a request is counted just after it stops being in flight
	for _, g := range w.running() {
		_, text := w.askAdmin(g, http.MethodGet, "/metrics", "")
		g.metrics = string(text)
		for _, gauge := range []string{"kvca_tenant_in_flight", "kvca_tenant_waiting", "kvca_websockets", "kvca_backend_own_requests", "kvca_cluster_peer_reservations", "kvca_queue_waiting"} {
			if n := g.sum(gauge); n != 0 {
				w.fail(promiseRest, "%s has %s at %v", g.name, gauge, n)
			}
		}
		if most := slices.Max(append(g.samples("kvca_model_demand_requests"), 0)); most > 1 {
			w.fail(promiseRest, "%s has a demand of %v", g.name, most)
		}
	}
}

// samples returns the values of the metrics' lines that begin with prefix.
func (g *gateway) samples(prefix string) (values []float64) {
	for line := range strings.Lines(g.metrics) {
		if strings.HasPrefix(line, prefix) {
			value, _ := strconv.ParseFloat(strings.TrimSpace(line[strings.LastIndexByte(line, ' '):]), 64)
			values = append(values, value)
		}
	}
	return values
}

func (g *gateway) sum(prefix string) (sum float64) {
	for _, value := range g.samples(prefix) {
		sum += value
	}
	return sum
}
