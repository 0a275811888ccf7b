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

// longestHold is the most for which --session-wait may have held a request. Under auto that takes a timeout which the client or the operator names.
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

// queueWaits returns the waits that the queue may have allowed a request.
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

// longestTime bounds a request: its hold, a wait for each attempt at two models, the incidents, and the engines' work.
func (w *world) longestTime(r *request) time.Duration {
	limit := w.longestHold(r) + 6*slices.Max(w.queueWaits(r)) + time.Minute
	for _, i := range w.incidents {
		limit += i.to - i.from
	}
	return limit
}

// incidentOf returns a host's incident in a span, or nil: one of those kinds, or any if none is named.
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

// nodeChange returns an incident by which the cluster's members were changing, or nil.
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

// fits reports whether a healthy engine has the request's path, and room for its prompt.
func (e *engineSpec) fits(r *request) bool {
	const overhead = 100 // tokens of the template and a short answer
	hasPath := e.lacks != r.path && (r.api == nil || r.api.only == "" || r.api.only == "sglang" && e.sglang)
	tokens := len(r.body)/4 + overhead + r.maxTokens()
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
	return r.entryPoint == viaHTTP && r.api != nil && r.api.generates && !r.pinned
}

// retriedByEnvoy reports whether Envoy went on to another address, which it got earlier, without asking.
func (r *request) retriedByEnvoy() bool {
	return r.entryPoint == viaPicker && (len(r.visits) > 1 || len(r.lines) == 1 && r.lines[0].Attempts > 1)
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

// checkRetries wants no second visit at an engine that has refused the request. The legs of a split request have
// rules of their own.
func (w *world) checkRetries(r *request) {
	for i, v := range r.visits {
		if v.engine.role == "" && r.entryPoint == viaHTTP && !r.pinned && slices.Contains([]int{429, 502, 503, 504}, v.status) {
			again := slices.ContainsFunc(r.visits[i+1:], func(later *visit) bool { return later.engine == v.engine })
			w.expect(promiseRetry, !again, "%v", r)
		}
	}
}

// checkIdleFleet looks at the last seconds of a request's first wait, in which --session-wait and the tenant's limits have no part.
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

// stepsWith reports whether two engines are the same, or are paced as one because they take each step together.
func (e *engineHost) stepsWith(other *engineHost) bool {
	name := e.keys["lockstep"]
	return e == other || name != nil && name != "host" && name == other.keys["lockstep"]
}

// busyEngine returns what may have kept a request waiting throughout a span, or nil. That is a request on a healthy
// engine of its model. It is an incident only if the request may have had no healthy engine: on its side, in a role
// that it needs, or with its stored response.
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

// visited reports whether the request has reached an engine before a time.
func (r *request) visited(e *engineHost, before time.Duration) bool {
	return slices.ContainsFunc(r.visits, func(v *visit) bool { return v.engine == e && v.from < before })
}
