package combinations

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"time"

	"kvca/bench/sim/engine"
)

// estimate returns an upper bound on the tokens that the gateway books for the request, or charges
// if no engine reports usage.
func (r *request) estimate() int64 { return int64(len(r.body))/4 + 100 }

// longestExpectedAnswer is an upper bound on the output tokens that the gateway books for any
// request of these clients.
const longestExpectedAnswer = 300

// cost returns the maximum number of tokens that the request may be charged.
func (r *request) cost() int64 {
	worked := slices.ContainsFunc(r.visits, func(v *visit) bool { return v.status == http.StatusOK && len(v.answer) > 0 })
	switch {
	case len(r.lines) == 1 && r.lines[0].Prompt > 0 && !r.lines[0].PromptEstimated && worked:
		return r.lines[0].Prompt + r.lines[0].Output
	case worked && r.pinned:
		return r.estimate() + 500 // plus the stored prompt
	case worked:
		return 2 * r.estimate() // a query may be scored against two documents
	case len(r.lines) == 1 && r.lines[0].Attempts > 0 && (r.left() || r.entryPoint == viaPicker && r.err != nil):
		return r.estimate()
	}
	return 0
}

func (w *world) checkPayment() {
	for _, t := range w.tenants {
		for _, g := range w.gateways {
			var most int64
			for _, r := range w.requests {
				if r.tenant == t && r.gateway == g {
					most += r.cost()
				}
			}
			if paid := g.sum(fmt.Sprintf("kvca_tenant_tokens_total{tenant=%q}", t.Name)); t.Name != "" && paid > 0 {
				w.expect(promisePayment, int64(paid) <= most, "%s has paid %v tokens at %s, and engines have worked on %d at most", t.Name, paid, g.name, most)
			}
		}
	}
}

// wasNearLimit reports whether the tenant's traffic can explain a rate limit error. Each node of a
// cluster has only a part of the tenant's budget, so a node may reject a request early.
func (w *world) wasNearLimit(r *request) bool {
	t := r.tenant
	if t == nil {
		return false
	}
	if w.nodes > 1 && w.nodeChanged(r.span) {
		return t.Limits != limits{} || t.PerModel != nil || t.PerUser != limits{}
	}
	return w.wasAtConcurrencyLimit(r) || w.wasNearRate(r, t.Limits.Requests, func(*request) float64 { return 1 }) ||
		w.wasNearRate(r, t.Limits.Tokens, func(other *request) float64 {
			if other.to+spreadTime > r.from { // the other request's estimate may still be booked
				return float64(max(other.estimate()+longestExpectedAnswer, other.cost()))
			}
			return float64(other.cost())
		})
}

// wasAtConcurrencyLimit reports whether the tenant had enough concurrent requests to explain why
// this one waited or was rejected.
func (w *world) wasAtConcurrencyLimit(r *request) bool {
	t := r.tenant
	if t == nil {
		return false
	}
	concurrent := 0
	for _, other := range w.beside(r) {
		if other.tenant == t {
			concurrent++
		}
	}
	isReached := func(l limits) bool { return l.Concurrent > 0 && concurrent >= l.Concurrent }
	return w.wasNearOwnLimit(r) || isReached(t.Limits) || isReached(t.PerModel[mainModel]) || isReached(t.PerModel[spareModel])
}

// wasNearRate reports whether the tenant used at least half of a node's part of the rate in some
// time window before the request was rejected.
func (w *world) wasNearRate(r *request, rate float64, use func(*request) float64) bool {
	if rate == 0 {
		return false
	}
	for window := time.Second; window < 2*(r.to+time.Second); window *= 2 {
		used := 0.0
		for _, other := range w.requests {
			if other != r && other.tenant == r.tenant && other.gateway != nil && other.overlaps(span{r.from - window, r.to}) {
				used += use(other)
			}
		}
		if used >= rate*window.Seconds()/float64(2*w.nodes) {
			return true
		}
	}
	return false
}

// answering returns the engine visit that produced a successful request's response, or nil.
func (w *world) answering(r *request) *visit {
	if !r.succeeded || r.api == nil || !r.api.computes {
		return nil
	}
	for _, v := range slices.Backward(r.visits) {
		if v.engine.role != engine.RolePrefill || len(r.visits) == 1 {
			return v
		}
	}
	return nil
}

// peak returns the peak number of concurrent responses that match the filter counts, and the time
// of that peak. It ignores requests that overlap with a node change.
func (w *world) peak(counts func(*request, *visit) bool) (most int, at time.Duration) {
	var visits []*visit
	for _, r := range w.requests {
		if v := w.answering(r); v != nil && counts(r, v) && !w.nodeChanged(r.span) {
			visits = append(visits, v)
		}
	}
	for _, v := range visits {
		n := 0
		for _, other := range visits {
			if other.from <= v.from && v.from < other.to-onItsWay/10 {
				n++
			}
		}
		if n > most {
			most, at = n, v.from
		}
	}
	return most, at
}

func (w *world) checkLimits() {
	for _, t := range w.tenants {
		w.checkModest(t)
		w.checkPerUser(t)
		w.checkConcurrency(t, "", t.Limits.Concurrent)
		for model, l := range t.PerModel {
			w.checkConcurrency(t, model, l.Concurrent)
		}
		w.checkRate(promiseRequestRate, t, t.Limits.Requests, func(*request) float64 { return 1 })
		w.checkRate(promiseTokenRate, t, t.Limits.Tokens, (*request).leastTokens)
	}
	for _, model := range []string{mainModel, spareModel} {
		for _, group := range []any{anyGroup, nil, trialGroup} {
			w.checkSlots(side{model, group})
			w.checkReserves(side{model, group})
		}
	}
}

// checkConcurrency checks a tenant's concurrency limit for one model, or for all models if model is
// "".
func (w *world) checkConcurrency(t *tenantSpec, model string, limit int) {
	most, at := w.peak(func(r *request, _ *visit) bool {
		return r.tenant == t && (model == "" || len(r.lines) == 1 && r.lines[0].Model == model)
	})
	if limit > 0 && most > 0 {
		w.expect(promiseConcurrency, most <= limit, "%s had %d requests for %q at %v, want %d at most", t.Name, most, model, at, limit)
	}
}

// leastTokens returns a lower bound on what a served request counts toward its tenant's token
// limit.
func (r *request) leastTokens() float64 {
	if r.api == nil || !r.api.computes {
		return 0
	}
	return max(float64(len(r.body))/4-100, 0) * cmp.Or(r.tenant.Limits.CachedWeight, 1)
}

// abortedBeforeOutput reports whether an operator aborted the request before it had any output.
// Such a request costs no tokens.
func (w *world) abortedBeforeOutput(r *request) bool {
	return r.api != nil && r.api.generates && !answerText.Match(r.answer) && w.hadIncident("", r.widened(onItsWay, 0), aborting)
}

// checkRate checks a rate limit over every run of consecutive requests that the tenant was served.
// It allows the rate plus 5 %, one burst (two after a node change), one extra request per node,
// because each node may overdraw its part of the limit, and one spare request.
func (w *world) checkRate(p promise, t *tenantSpec, rate float64, use func(*request) float64) {
	served := slices.DeleteFunc(slices.Clone(w.requests), func(r *request) bool {
		return r.tenant != t || !r.succeeded || w.nodeChanged(r.span) || w.abortedBeforeOutput(r)
	})
	if rate == 0 || len(served) == 0 {
		return
	}
	slices.SortFunc(served, func(a, b *request) int { return cmp.Compare(a.from, b.from) })
	var largest float64
	for _, r := range served {
		largest = max(largest, use(r))
	}
	worstUse, worstLimit, worst := 0.0, 1.0, span{}
	for i, first := range served {
		used := 0.0
		for _, last := range served[i:] {
			used += use(last)
			burst := 1.05 * rate * t.Limits.burst()
			if w.nodeChanged(span{first.from, last.from}) {
				burst *= 2
			}
			limit := 1.05*rate*(last.from-first.from).Seconds() + burst + float64(w.nodes+1)*largest
			if used/limit > worstUse/worstLimit {
				worstUse, worstLimit, worst = used, limit, span{first.from, last.from}
			}
		}
	}
	w.expectAtMost(p, worstUse, worstLimit, "what %s was served from %v, at %v a second", t.Name, worst, rate)
}

// side is a set of engines that share their slots: the engines of one model and one group. The
// group is trialGroup for the canary group, nil for the engines outside it, and anyGroup for both.
type side struct {
	model string
	group any
}

const anyGroup = "*"

func (s side) has(e *engineHost) bool {
	return e.model == s.model && (s.group == anyGroup || e.keys["group"] == s.group)
}

// tookOver reports whether a visit may have used a slot of the other group. That happens if an
// engine of the other group failed between the request's admission and its routing.
func (w *world) tookOver(s side, v *visit) bool {
	return slices.ContainsFunc(w.fleet, func(e *engineHost) bool {
		return e.model == s.model && !s.has(e) && w.hadIncident(e.id, span{v.from, v.from}.widened(recoveryTime, time.Millisecond))
	})
}

// checkSlots checks the peak number of concurrent responses on a set of engines against
// --max-active.
func (w *world) checkSlots(s side) {
	maxActive := 0
	for _, value := range w.values("max-active", "0") {
		n, _ := strconv.Atoi(value)
		if n == 0 {
			return
		}
		maxActive = max(maxActive, n)
	}
	slots := 0
	for _, e := range w.fleet {
		weight, _ := e.keys["weight"].(int)
		if s.has(e) {
			slots += maxActive * max(weight, 1)
		}
		if s.has(e) && e.adapters != nil { // count it twice: adapter requests may fill it even if the other engines already use all the group's slots
			slots += maxActive * max(weight, 1)
		}
	}
	most, at := w.peak(func(r *request, v *visit) bool {
		// Requests on an engine with an incident don't use the other engines' slots. A request that
		// must go to the engine with its previous_response_id needs a slot only on that engine.
		return s.has(v.engine) && !w.tookOver(s, v) && !w.hadIncident(v.engine.id, v.span) && !r.retriedByEnvoy() && !r.pinned
	})
	if most > 0 {
		w.expect(promisePeak, most <= slots*w.nodes, "%v had %d requests at %v on %d slots", s, most, at, slots)
	}
}
