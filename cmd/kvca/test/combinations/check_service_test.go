package combinations

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/node/config"
	"kvca/router"
	"kvca/router/place"
)

const (
	// onItsWay is the longest time from routing a request to its arrival at an engine.
	onItsWay = 300 * time.Millisecond
	// spreadTime is the longest time until all nodes know what one node has learned.
	spreadTime = 2 * time.Second
	// recoveryTime is the longest time until a recovered engine gets requests again.
	recoveryTime = 15 * time.Second
)

// values returns, as strings, every value that an option has had during the run. It uses def where
// the option was not set.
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

// ever reports whether an option has had the given value at any time in the run.
func (w *world) ever(option string, value any) bool {
	return slices.Contains(w.values(option, ""), fmt.Sprint(value))
}

// longest returns the largest value that a duration option has had during the run.
func (w *world) longest(option, def string) (longest time.Duration) {
	for _, value := range w.values(option, def) {
		d, err := time.ParseDuration(value)
		w.must(err)
		longest = max(longest, d)
	}
	return longest
}

// longestHold returns the longest time that session admission may have queued a request. With
// --session-wait auto, a request is queued only if the client or the operator specifies a timeout.
func (w *world) longestHold(r *request) (longest time.Duration) {
	for _, value := range w.values("session-wait", "auto") {
		d, err := config.ParseSessionWait(value)
		w.must(err)
		if d == router.AutoSessionWait && (r.header.Get(timeoutHeader) != "" || w.longest("client-timeout", "0s") > 0) {
			d = place.MaxAutoWait
		}
		longest = max(longest, d)
	}
	return longest
}

// queueWaits returns the queue timeouts that may have applied to a request.
func (w *world) queueWaits(r *request) (waits []time.Duration) {
	if r.tenant != nil && r.tenant.QueueWait > 0 {
		return []time.Duration{time.Duration(r.tenant.QueueWait) * time.Second}
	}
	for _, value := range w.values("queue-wait", "auto") {
		if value == "auto" {
			waits = append(waits, 30*time.Second, 5*time.Minute)
			continue
		}
		d, err := time.ParseDuration(value)
		w.must(err)
		waits = append(waits, d)
	}
	return waits
}

// longestTime returns an upper bound on a request's duration. It adds session admission, a queue
// wait for each attempt at two models, all incidents, and the engines' work.
func (w *world) longestTime(r *request) time.Duration {
	limit := w.longestHold(r) + 6*slices.Max(w.queueWaits(r)) + time.Minute
	for _, i := range w.incidents {
		limit += i.to - i.from
	}
	return limit
}

// incidentOf returns an incident of the host that overlaps with s, or nil. If kinds are given, the
// incident must be of one of them.
func (w *world) incidentOf(host string, s span, kinds ...string) *incident {
	for _, i := range w.incidents {
		if i.host == host && i.overlaps(s) && (kinds == nil || slices.Contains(kinds, i.what)) {
			return i
		}
	}
	return nil
}

func (w *world) hadIncident(host string, s span, kinds ...string) bool {
	return w.incidentOf(host, s, kinds...) != nil
}

// nodeChange returns an incident in which a node stopped or started during s or shortly before, or
// nil.
func (w *world) nodeChange(s span) *incident {
	for _, i := range w.incidents {
		if strings.HasPrefix(i.host, "gw-") && i.widened(0, recoveryTime).overlaps(s) {
			return i
		}
	}
	return nil
}

func (w *world) nodeChanged(s span) bool { return w.nodeChange(s) != nil }

func (w *world) realModel(name string) string {
	if name == "famous" || name == reloadedAlias {
		return mainModel
	}
	return name
}

// modelsFor returns the request's model, and the fallbacks that it may use.
func (w *world) modelsFor(r *request) []string {
	models := []string{w.realModel(r.model)}
	fallbacks, _ := w.settings["fallback"].([]string)
	for _, entry := range fallbacks {
		if model, other, _ := strings.Cut(entry, "="); model == models[0] && mayUse(r.tenant, other) && w.mayCrossVocabulary(r, model, other) {
			models = append(models, other)
		}
	}
	return models
}

func (e *engineSpec) serves(model string) bool {
	return e.model == model || slices.Contains(e.adapters, model)
}

// fits reports whether the engine serves the request's path and has a long enough context for it.
func (e *engineSpec) fits(r *request) bool {
	const overhead = 100 // tokens of the chat template and a short response
	hasPath := e.lacks != r.path && (r.api == nil || r.api.only == "" || r.api.only == "sglang" && e.sglang)
	tokens := len(r.body)/4 + overhead + r.maxTokens()
	if r.pinned {
		tokens += 400
	}
	return hasPath && tokens < e.context
}

// canServe reports whether the model's engines, except those in without, can serve the request.
// Disaggregated SGLang needs both a prefill and a decode engine.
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
	if w.protocol != engine.SGLangRooms { // a prefill engine serves whole requests only while no decode engine is in service
		return roles[engine.RolePrefill] && !slices.ContainsFunc(w.fleet, func(e *engineHost) bool {
			return e.serves(model) && e.role == engine.RoleDecode && !slices.Contains(without, e)
		})
	}
	return w.maySplit(r) && roles[engine.RolePrefill] && roles[engine.RoleDecode]
}

func (w *world) maySplit(r *request) bool {
	return r.entryPoint == viaHTTP && r.api != nil && r.api.generates && !r.pinned
}

// retriedByEnvoy reports whether Envoy retried at a fallback address that the picker had returned
// earlier. Envoy does that without asking the picker again.
func (r *request) retriedByEnvoy() bool {
	return r.entryPoint == viaPicker && (len(r.visits) > 1 || len(r.lines) == 1 && r.lines[0].Attempts > 1)
}

// beside returns the other requests that were in flight at the same time as r.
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

// checkRetries checks that a request is not retried on an engine that has rejected it.
// Disaggregated prefill has its own retry rules, and is not checked.
func (w *world) checkRetries(r *request) {
	for i, v := range r.visits {
		if v.engine.role == "" && r.entryPoint == viaHTTP && !r.pinned && slices.Contains([]int{429, 502, 503, 504}, v.status) {
			again := slices.ContainsFunc(r.visits[i+1:], func(later *visit) bool { return later.engine == v.engine })
			w.expect(promiseRetry, !again, "%v", r)
		}
	}
}

// checkIdleFleet checks that some engine was busy during the last seconds of a request's first wait
// in the queue. It skips waits that --session-wait or the tenant's limits could explain.
func (w *world) checkIdleFleet(r *request) {
	end := r.to
	if len(r.visits) > 0 {
		end = r.visits[0].from
	}
	isQueued := len(r.lines) == 1 && r.lines[0].Queued >= (end-r.from-onItsWay).Seconds() && r.lines[0].Attempts <= len(r.visits)
	if isQueued && end-r.from > maxIdleTime+onItsWay && w.longestHold(r) == 0 && !w.wasAtConcurrencyLimit(r) {
		w.expect(promiseIdleFleet, w.busyEngine(r, span{end - maxIdleTime, end}.widened(onItsWay, -onItsWay)) != nil, "%v", r)
	}
}

// stepsWith reports whether two engines are the same, or run in lockstep and are therefore paced as
// one.
func (e *engineHost) stepsWith(other *engineHost) bool {
	name := e.keys["lockstep"]
	return e == other || name != nil && name != "host" && name == other.keys["lockstep"]
}

// busyEngine returns a reason why a request may have waited throughout s, or nil. The usual reason
// is another request on a healthy engine of its model. An engine's incident counts only if it may
// have left the request without a healthy engine: in its group, in a role that it needs, or with
// its stored response.
func (w *world) busyEngine(r *request, s span) fmt.Stringer {
	model := w.realModel(r.model)
	var healthy []*engineHost
	var trouble fmt.Stringer
	for _, e := range w.fleet {
		if !slices.ContainsFunc(w.modelsFor(r), e.serves) && (model != adapter || e.model != mainModel) {
			continue
		}
		if i := w.incidentOf(e.id, s.widened(recoveryTime, 0)); i != nil {
			trouble = i
		} else {
			healthy = append(healthy, e)
		}
	}
	for _, other := range w.requests {
		for _, v := range other.visits {
			if v.overlaps(s) && slices.ContainsFunc(healthy, v.engine.stepsWith) {
				return v
			}
		}
	}
	if i := w.nodeChange(s); i != nil {
		return i
	}
	canGo := slices.ContainsFunc(healthy, func(e *engineHost) bool { return e.serves(model) && e.fits(r) && !r.visited(e, s.from) })
	if !canGo || r.pinned || w.has("groups") || w.has("roles") || w.hasReserves() {
		return trouble
	}
	return nil
}

// visited reports whether the request reached the engine before the given time.
func (r *request) visited(e *engineHost, before time.Duration) bool {
	return slices.ContainsFunc(r.visits, func(v *visit) bool { return v.engine == e && v.from < before })
}
