package combinations

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"kvca/bench/sim/engine"
)

// excuse is a documented reason why a request may fail. The zero value means that there is none.
type excuse struct {
	reason string
	// cause is the incident, visit or setting of this run that gave the reason. The history prints
	// it with the request.
	cause any
}

func excuseIf(holds bool, reason string, cause any) excuse {
	if holds {
		return excuse{reason, cause}
	}
	return excuse{}
}

// checkExcuse checks that a failed request of a rough seed has a documented reason to fail.
func (w *world) checkExcuse(r *request) {
	r.excused = w.findExcuse(r)
	p := promiseService
	models := w.modelsFor(r)
	if _, troubled := w.faultsFor(r, models); len(models) > 1 && !w.canServe(r, models[0], troubled) {
		p = promiseFallback
	}
	w.expect(p, r.excused.reason != "", "%v", r)
	if r.excused.reason != "" {
		w.tally.Excused[r.excused.reason]++
	}
}

func (w *world) findExcuse(r *request) excuse {
	code := r.gatewayCode()
	abort := w.incidentOf("", r.widened(onItsWay, 0), aborting)
	stop := w.incidentOf(r.gateway.name, r.span)
	isAllowed := mayUse(r.tenant, w.realModel(r.model))
	// An aborted request is not retried, however its engine ends it.
	endsByAbort := strings.Contains(string(r.answer), `"abort"`) || w.hadIncident("", span{r.to - onItsWay, r.to}, aborting)
	switch {
	case code == "response_not_found" && w.has("provider") && r.model == spareModel && w.nodeChanged(span{0, r.to}):
		return excuseIf(true, "a node's start", "it does not know who owns a provider's earlier responses")
	case code == "request_aborted" || abort != nil && r.hasEnginesFailure() && endsByAbort:
		return excuseIf(abort != nil, "an abort", abort)
	case code == "rate_limit_exceeded":
		return excuseIf(w.wasNearLimit(r), "the tenant's limit", r.tenant)
	case code == "model_not_allowed" || code == "model_not_found" && !isAllowed:
		return excuseIf(!isAllowed || r.refusals != nil, "the tenant's models", r.tenant)
	case code == "no_backend" && slices.Contains(r.refusals, http.StatusNotFound) && w.tenantLostAllEngines(r):
		return excuse{"an unknown name may belong to a model whose engines are down", w.incidents}
	case code == "field_not_allowed":
		return excuseIf(r.steers && (w.ever("steering", "refuse") || r.tenant != nil && w.ever("steering", "auto")), "--steering", steeringField)
	case code == "gateway_busy":
		return excuseIf(w.has("small-limits") && w.bytesBeside(r) > 64<<10, "--body-budget", fmt.Sprint(w.bytesBeside(r), " bytes under way"))
	case code == "request_crashed_engines":
		return excuseIf(w.looksLikeCrasher(r), "three engines were killed under it", w.incidents)
	case code == "queue_full":
		return w.fullQueueExcuse(r)
	case code == "queue_timeout":
		return w.queueWaitExcuse(r, r.from)
	case stop != nil && (code == "shutting_down" || code == "stream_broken"):
		return excuse{"--drain-timeout", stop}
	}
	if e := w.enginesExcuse(r); e.reason != "" {
		return e
	}
	return w.retryQueueExcuse(r)
}

// tenantLostAllEngines reports whether every engine that the request's tenant may use had an
// incident.
func (w *world) tenantLostAllEngines(r *request) bool {
	return !slices.ContainsFunc(w.fleet, func(e *engineHost) bool {
		return mayUse(r.tenant, e.model) && !w.hadIncident(e.id, r.widened(recoveryTime, 0))
	})
}

// fullQueueExcuse applies if there were enough other requests to fill the queue. None of them has
// to be running, because an engine's last metrics may count a request that has just ended.
func (w *world) fullQueueExcuse(r *request) excuse {
	others := len(w.beside(r))
	mayBeFull := w.ever("queue-size", 2) && others >= 2 || w.ever("queue-size", 8) && others >= 8 ||
		w.has("small-limits") && w.bytesBeside(r) > 128<<10
	return excuseIf(mayBeFull, "the queue's bounds", fmt.Sprint(others, " other requests under way"))
}

// queueWaitExcuse applies if the request waited for a full --queue-wait after since, and the
// engines were busy at the end of that wait.
func (w *world) queueWaitExcuse(r *request, since time.Duration) excuse {
	busy := w.busyEngine(r, span{r.to - maxIdleTime, r.to})
	return excuseIf(r.to-since >= slices.Min(w.queueWaits(r)) && busy != nil, "--queue-wait", busy)
}

// retryQueueExcuse applies if an engine rejected the request, and the retry found the queue full or
// timed out in it. The client then gets the engine's error, and not the queue's. If the proxy in
// front of a dead engine rejected the request, there is no visit.
func (w *world) retryQueueExcuse(r *request) excuse {
	if r.attempts() == 0 || len(r.lines) != 1 || !r.hasEnginesFailure() || r.failedForGood() != nil {
		return excuse{}
	}
	refused := r.from
	if len(r.visits) > 0 {
		refused = r.visits[len(r.visits)-1].to
	}
	e := w.queueWaitExcuse(r, refused)
	if e.reason == "" || r.lines[0].Queued < slices.Min(w.queueWaits(r)).Seconds() {
		e = w.fullQueueExcuse(r)
	}
	return excuseIf(e.reason != "", e.reason+", for a retry", e.cause)
}

// maxAttempts is the maximum number of a model's backends that a request tries.
const maxAttempts = 3

// enginesExcuse returns the excuse for a failure that engines caused, if there is one.
func (w *world) enginesExcuse(r *request) excuse {
	models := w.modelsFor(r)
	faults, troubled := w.faultsFor(r, models)
	met := r.faultsMet(faults)
	begun := r.failedForGood()
	switch {
	case r.pinned && (len(faults) > 0 || w.has("roles") || len(models) > 1):
		return excuse{"only one engine has the stored response", faults}
	case begun != nil && (slices.Contains(troubled, begun.engine) || begun.engine.role != "" && len(troubled) > 0):
		return excuse{"the engine had begun its work", faults}
	case slices.Contains(r.refusals, http.StatusBadRequest) && len(models) > 1 && !w.canServe(r, models[0], troubled):
		return excuse{"only the request's own model may find fault with it", faults}
	case !w.canServe(r, models[0], nil):
		return excuse{"no engine of the model has the path or the context", faults}
	case !slices.ContainsFunc(models, func(model string) bool { return w.canServe(r, model, troubled) }):
		return excuse{"no healthy engine could serve it", faults}
	case len(faults) > 0 && len(models) > 1 && r.tenant != nil && r.tenant.PerModel != nil && w.wasNearLimit(r):
		return excuse{"the tenant's limit for the fallback model", faults}
	case len(met) == 0:
		return excuse{}
	case r.failedEngines() > 0 && r.hasEnginesFailure() && !w.canServe(r, r.visits[len(r.visits)-1].engine.model, troubled):
		return excuse{"an engine's own error moves a request only within its model", met}
	case r.entryPoint == viaPicker:
		return excuse{"Envoy does not retry", met}
	case r.attempts() >= maxAttempts && len(faults) > 1, r.failedEngines()+w.frozenUnder(r) > 1:
		return excuse{"attempts are limited", met}
	}
	return excuseIf(w.mayLackRetry(r), "retries are limited", met)
}

// fault is a reason why an engine may fail a request. If incident is nil, the engine does not serve
// the request's path or its context is too short.
type fault struct {
	engine   *engineHost
	incident *incident
}

func (f fault) String() string {
	if f.incident == nil {
		return f.engine.id + " lacks the path or the context"
	}
	return f.incident.String()
}

// faultsFor returns the faults of the models' engines, and the engines that had an incident.
func (w *world) faultsFor(r *request, models []string) (faults []fault, troubled []*engineHost) {
	for _, e := range w.fleet {
		if !slices.ContainsFunc(models, e.serves) {
			continue
		}
		i := w.incidentOf(e.id, r.widened(recoveryTime, 0))
		if update := w.incidentOf(e.id, span{0, r.to}, updating); i == nil && update != nil {
			i = w.incidentOf(e.id, span{update.from, r.to}, "killed", "terminate") // the restarted engine has lost the new weights, and stays out of service
		}
		if i != nil {
			troubled = append(troubled, e)
		}
		if i != nil || !e.fits(r) {
			faults = append(faults, fault{e, i})
		}
	}
	return faults, troubled
}

// faultsMet returns the faults of the engines that the request was sent to. An attempt on a dead or
// frozen engine leaves no visit.
func (r *request) faultsMet(faults []fault) []fault {
	hasLostAttempt := r.attempts() > len(r.visits) || len(r.lines) == 1 && r.lines[0].Split != ""
	return slices.DeleteFunc(slices.Clone(faults), func(f fault) bool {
		return !r.visited(f.engine, forever) && (!hasLostAttempt || f.incident == nil)
	})
}

func (r *request) attempts() int {
	if len(r.lines) != 1 {
		return len(r.visits)
	}
	return max(r.lines[0].Attempts, len(r.visits))
}

// mayLackRetry reports whether the node's retry budget may have denied the request a retry. Each
// denial in the node's metrics excuses one request. A stopped node has left no metrics, so it must
// instead have had other retries shortly before.
func (w *world) mayLackRetry(r *request) bool {
	excused, retries := 0, 0
	for _, other := range w.requests {
		if other.gateway != r.gateway {
			continue
		}
		if other.excused.reason == "retries are limited" {
			excused++
		}
		if other.attempts() > 1 && other.overlaps(r.widened(10*time.Second, 0)) {
			retries++
		}
	}
	if r.gateway.metrics == "" {
		return retries >= 5
	}
	return float64(excused) < r.gateway.sum("kvca_retries_denied_total")
}

// failedForGood returns the visit in which an engine failed the request in a way that is not
// retried, or nil. Such a failure comes after a stream's first output, or at any time in a request
// with disaggregated prefill.
func (r *request) failedForGood() *visit {
	for _, v := range slices.Backward(r.visits) {
		if r.failedAt(v) && (r.hadOutputFrom(v) || v.engine.role != "") {
			return v
		}
	}
	return nil
}

// failedAt reports whether the engine failed during the visit, with an internal error or a broken
// connection.
func (r *request) failedAt(v *visit) bool {
	disguised := v.status == http.StatusBadRequest && r.finalStatus() == http.StatusInternalServerError // SGLang reports some internal errors as 400
	isCut := r.api != nil && r.api.generates && v.engine.role != engine.RolePrefill && !isWhole(v.answer)
	return !v.whole || disguised || v.status == http.StatusInternalServerError ||
		v.status == http.StatusOK && (isCut || errorEvent.Match(v.answer) || abortedEnd.Match(v.answer))
}

// frozenUnder counts the attempts that may have gone to a frozen engine, where they leave no visit.
func (w *world) frozenUnder(r *request) (n int) {
	for _, e := range w.fleet {
		if !r.visited(e, forever) && w.hadIncident(e.id, r.span, "frozen") {
			n++
		}
	}
	return min(n, r.attempts()-len(r.visits))
}

// failedEngines counts the visits in which the engine failed. After two, the request may be what
// crashes the engines, so it gets no third attempt.
func (r *request) failedEngines() (n int) {
	for _, v := range r.visits {
		if r.failedAt(v) {
			n++
		}
	}
	return n
}
