package combinations

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"kvca/bench/engine"
)

const (
	// onItsWay is how long a request may take from its routing to an engine.
	onItsWay = 300 * time.Millisecond
	// spreadTime is by when all nodes know what one has been told.
	spreadTime = 2 * time.Second
	// recoveryTime is by when an engine that is well again gets requests.
	recoveryTime = 15 * time.Second
)

// values returns what an option has been set to over the run, as texts. def stands in where it was not set.
func (w *world) values(option, def string) (values []string) {
	for _, settings := range w.allSettings {
		value := def
		if set, ok := settings[option]; ok {
			value = fmt.Sprint(set)
		}
		values = append(values, value)
	}
	return values
}

// ever reports whether a feature has given an option that value.
func (w *world) ever(option string, value any) bool {
	return slices.Contains(w.values(option, ""), fmt.Sprint(value))
}

// longest is the greatest value that a duration has had.
func (w *world) longest(option, def string) (longest time.Duration) {
	for _, value := range w.values(option, def) {
		d, err := time.ParseDuration(value)
		w.must(err)
		longest = max(longest, d)
	}
	return longest
}

// longestTime bounds a request: its hold, a wait for each attempt at two models, the incidents, and the engines' work.
func (w *world) longestTime() time.Duration {
	limit := w.longest("session-wait", "0s") + 6*w.longest("queue-wait", "30s") + time.Minute
	for _, i := range w.incidents {
		limit += i.to - i.from
	}
	return limit
}

// hadIncident reports whether a host had an incident in a span: one of those kinds, or any if none is named.
func (w *world) hadIncident(host string, s span, kinds ...string) bool {
	return slices.ContainsFunc(w.incidents, func(i *incident) bool {
		return i.host == host && i.overlaps(s) && (kinds == nil || slices.Contains(kinds, i.what))
	})
}

// nodeChanged reports whether the cluster's members were changing.
func (w *world) nodeChanged(s span) bool {
	return slices.ContainsFunc(w.incidents, func(i *incident) bool {
		return strings.HasPrefix(i.host, "gw-") && i.widened(0, recoveryTime).overlaps(s)
	})
}

func (w *world) realModel(name string) string {
	if name == "famous" || name == reloadedAlias {
		return mainModel
	}
	return name
}

// excuse returns what the manual gives as a reason for the request's failure, or "" if it has none.
func (w *world) excuse(r *request) string {
	code := r.gatewayCode()
	aborted := w.hadIncident("", r.widened(onItsWay, 0), aborting)
	switch {
	case code == "request_aborted" || aborted && r.hasEnginesFailure() && strings.Contains(string(r.answer), `"abort"`):
		return reasonIf(aborted, "an abort")
	case code == "rate_limit_exceeded":
		return reasonIf(w.wasNearLimit(r), "the tenant's limit")
	case code == "model_not_allowed" || code == "model_not_found" && !mayUse(r.tenant, w.realModel(r.model)):
		return reasonIf(!mayUse(r.tenant, w.realModel(r.model)) || r.refusals != nil, "the tenant's models")
	case code == "no_backend" && slices.Contains(r.refusals, http.StatusNotFound) && w.tenantLostAllEngines(r):
		return "an unknown name may be that of a model whose engines are down"
	case code == "field_not_allowed":
		return reasonIf(r.steers && w.ever("steering", "refuse"), "--steering")
	case code == "gateway_busy":
		return reasonIf(w.has("small-limits") && w.bytesBeside(r) > 64<<10, "--body-budget")
	case code == "queue_full":
		return reasonIf(w.mayFillQueue(r), "the queue's bounds")
	case code == "queue_timeout":
		return reasonIf(r.to-r.from >= w.longest("queue-wait", "30s") && !w.hadIdleEngines(r), "--queue-wait")
	case w.retryFailedInQueue(r):
		return "the queue's bounds hold for a retry"
	case w.hadIncident(r.gateway.name, r.span) && (code == "shutting_down" || code == "stream_broken"):
		return "--drain-timeout"
	}
	return w.enginesExcuse(r)
}

// tenantLostAllEngines reports whether each engine with a model that the request's tenant may use had an incident.
func (w *world) tenantLostAllEngines(r *request) bool {
	return !slices.ContainsFunc(w.fleet, func(e *engineHost) bool {
		return mayUse(r.tenant, e.model) && !w.hadIncident(e.id, r.widened(recoveryTime, 0))
	})
}

// mayFillQueue reports whether enough other requests were there to fill the queue. None of them need run: an engine's
// last metrics may count a request that has just ended.
func (w *world) mayFillQueue(r *request) bool {
	others := len(w.beside(r))
	return w.ever("queue-size", 2) && others >= 2 || w.ever("queue-size", 8) && others >= 8 ||
		w.has("small-limits") && w.bytesBeside(r) > 128<<10
}

// retryFailedInQueue reports whether an engine has refused the request, and the queue was then full or had no slot
// in time. The client gets the engine's refusal, and not the queue's error.
func (w *world) retryFailedInQueue(r *request) bool {
	if len(r.visits) == 0 || len(r.lines) != 1 || !r.hasEnginesFailure() {
		return false
	}
	wait := w.longest("queue-wait", "30s")
	timedOut := r.to-r.visits[len(r.visits)-1].to >= wait && r.lines[0].Queued >= wait.Seconds()
	return timedOut && !w.hadIdleEngines(r) || w.mayFillQueue(r)
}

func reasonIf(holds bool, reason string) string {
	if holds {
		return reason
	}
	return ""
}

// enginesExcuse is excuse for the failures that engines cause.
func (w *world) enginesExcuse(r *request) string {
	models := w.modelsFor(r)
	var troubled, unfit []*engineHost
	for _, e := range w.fleet {
		if !slices.ContainsFunc(models, e.serves) {
			continue
		}
		if w.hadIncident(e.id, r.widened(recoveryTime, 0)) {
			troubled = append(troubled, e)
		} else if !e.fits(r) {
			unfit = append(unfit, e)
		}
	}
	faulty := len(troubled) + len(unfit)
	switch {
	case r.pinned && (faulty > 0 || w.has("roles") || len(models) > 1):
		return "only one engine has the stored response"
	case len(troubled) > 0 && r.failedForGood():
		return "the engine had begun its work"
	case faulty > 0 && r.door == pickerDoor:
		return "Envoy does not retry"
	case faulty > 0 && len(models) > 1 && r.tenant != nil && r.tenant.PerModel != nil && w.wasNearLimit(r):
		return "the tenant's limit for the fallback model"
	case faulty > 1, faulty > 0 && r.brokenConnections() > 1:
		return "attempts are limited"
	case faulty > 0 && r.gateway.metrics == "", faulty > 0 && r.gateway.sum("kvca_retries_denied_total") > 0:
		return "retries are limited"
	case !w.canServe(r, models[0], nil):
		return "a fallback model is for engines that are down, not for those that refuse the request"
	case !slices.ContainsFunc(models, func(model string) bool { return w.canServe(r, model, troubled) }):
		return "no engine could serve it"
	}
	return ""
}

// modelsFor returns the request's model, and the fallback that it may use.
func (w *world) modelsFor(r *request) []string {
	models := []string{w.realModel(r.model)}
	fallbacks, _ := w.settings["fallback"].([]string)
	for _, entry := range fallbacks {
		if model, other, _ := strings.Cut(entry, "="); model == models[0] && mayUse(r.tenant, other) {
			models = append(models, other)
		}
	}
	return models
}

func (e *engineSpec) serves(model string) bool {
	return e.model == model || slices.Contains(e.adapters, model)
}

// fits reports whether a healthy engine has the request's path, and room for its prompt.
func (e *engineSpec) fits(r *request) bool {
	const overhead = 100 // tokens of the template and the answer
	hasPath := e.lacks != r.path && (r.api == nil || r.api.only == "" || r.api.only == "sglang" && e.sglang)
	tokens := len(r.body)/4 + overhead
	if r.pinned {
		tokens += 400
	}
	return hasPath && tokens < e.context
}

// canServe reports whether the model's engines, without some, can serve the request. SGLang's need a pair.
func (w *world) canServe(r *request, model string, without []*engineHost) bool {
	roles := map[engine.Role]bool{}
	for _, e := range w.fleet {
		if e.serves(model) && e.fits(r) && !slices.Contains(without, e) {
			roles[e.role] = true
		}
	}
	if roles[""] || w.protocol != engine.SGLangRooms && roles[engine.RoleDecode] {
		return true
	}
	if w.protocol != engine.SGLangRooms { // a prefill engine answers only while no other is in service
		return roles[engine.RolePrefill] && !slices.ContainsFunc(w.fleet, func(e *engineHost) bool {
			return e.serves(model) && e.role == engine.RoleDecode && !slices.Contains(without, e)
		})
	}
	return w.maySplit(r) && roles[engine.RolePrefill] && roles[engine.RoleDecode]
}

func (w *world) maySplit(r *request) bool {
	return r.door == httpDoor && r.api != nil && r.api.generates && !r.pinned
}

// failedForGood reports whether an engine has failed the request in a way that is not retried.
func (r *request) failedForGood() bool {
	return slices.ContainsFunc(r.visits, func(v *visit) bool {
		disguised := v.status == http.StatusBadRequest && r.finalStatus() == http.StatusInternalServerError // by SGLang
		return disguised || v.status == http.StatusInternalServerError || v.status == http.StatusOK && len(v.answer) > 0 && (!v.whole || errorEvent.Match(v.answer))
	})
}

// brokenConnections counts the engines' connections that ended without an answer.
func (r *request) brokenConnections() (n int) {
	for _, v := range r.visits {
		if len(v.answer) == 0 && !v.whole {
			n++
		}
	}
	return n
}

// retriedByEnvoy reports whether Envoy went on to another address, which it got earlier, without asking.
func (r *request) retriedByEnvoy() bool {
	return r.door == pickerDoor && (len(r.visits) > 1 || len(r.lines) == 1 && r.lines[0].Attempts > 1)
}

// beside returns the other requests that were under way at the same time.
func (w *world) beside(r *request) (others []*request) {
	for _, other := range w.requests {
		if other != r && other.gateway != nil && other.widened(0, onItsWay).overlaps(r.span) {
			others = append(others, other)
		}
	}
	return others
}

func (w *world) bytesBeside(r *request) int {
	bytes := len(r.body)
	for _, other := range w.beside(r) {
		bytes += len(other.body)
	}
	return bytes
}

// hadIdleEngines reports whether all engines of the request's model were well, and idle for seconds, at the
// end of its wait.
func (w *world) hadIdleEngines(r *request) bool {
	wait := span{r.to - 3*time.Second, r.to}
	models := w.modelsFor(r)
	for _, e := range w.fleet {
		if slices.ContainsFunc(models, e.serves) && w.hadIncident(e.id, wait.widened(recoveryTime, 0)) {
			return false
		}
	}
	for _, other := range w.requests {
		if slices.ContainsFunc(other.visits, func(v *visit) bool { return v.overlaps(wait) && slices.ContainsFunc(models, v.engine.serves) }) {
			return false
		}
	}
	return !w.nodeChanged(wait)
}
