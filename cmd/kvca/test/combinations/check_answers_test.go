package combinations

import (
	"bytes"
	"encoding/json"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// accessLine is what the checks read of the access log.
type accessLine struct {
	ID       string `json:"request_id"`
	Status   int
	Code     string
	Model    string
	Queued   float64 // in seconds
	Attempts int
	Split    string
	Prompt   int64 `json:"prompt_tokens"`
	Output   int64 `json:"output_tokens"`

	Time            time.Time
	Duration        float64 // in seconds
	Tenant, User    string
	PromptEstimated bool `json:"prompt_estimated"`
	OutputEstimated bool `json:"output_estimated"`
}

// checkHistory runs when all nodes have stopped.
func (w *world) checkHistory() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, g := range w.gateways {
		w.readLogs(g)
	}
	for _, r := range w.requests {
		w.checkVisits(r)
		if r.gateway == nil || r.gateway.killed || w.metClosedPicker(r) {
			continue
		}
		w.checkLogged(r)
		w.checkOutcome(r)
		w.checkWhole(r)
		w.checkLength(r)
		w.checkExactUsage(r)
		w.checkLoggedUser(r)
		w.checkMovedOn(r)
		w.checkRetries(r)
		w.checkIdleFleet(r)
		if r.fresh {
			w.checkFresh(r)
		}
	}
	w.checkPayment()
	w.checkAccounts()
	w.checkReportsAgree()
	w.checkLimits()
	w.checkTransfers()
	w.checkUpdates()
	if w.calm {
		w.checkCalm()
	}
	w.countOutcomes()
}

// metClosedPicker reports whether Envoy had the request just as the node began to stop, or lost its stream
// together with the picker's last answer, at --drain-timeout.
func (w *world) metClosedPicker(r *request) bool {
	if r.entryPoint != viaPicker {
		return false
	}
	if len(r.lines) == 0 {
		return w.hadIncident(r.gateway.name, span{r.from, r.from + onItsWay})
	}
	return r.status == 0 && r.lines[0].Code == "shutting_down"
}

// checkTransfers asks the engines for legs that do not fit. SGLang's pairs refuse what can't be split, as the
// manual says.
func (w *world) checkTransfers() {
	if w.has("roles") {
		w.judge(promiseTransfer)
	}
	err := w.fabric.Check()
	if err == nil {
		return
	}
	sentWhole := slices.ContainsFunc(w.requests, func(r *request) bool { return len(r.visits) > 0 && !w.maySplit(r) })
	for violation := range strings.Lines(err.Error()) {
		if !sentWhole || !strings.Contains(violation, "without bootstrap room") {
			w.fail(promiseTransfer, "%s", violation)
		}
	}
}

// readLogs gives each request its lines of a node's access log, and looks for errors in the other log.
func (w *world) readLogs(g *gateway) {
	lines := 0
	for text := range strings.Lines(g.accessLog.String()) {
		var line accessLine
		w.must(json.Unmarshal([]byte(text), &line))
		lines++
		if n, err := strconv.Atoi(strings.TrimPrefix(line.ID, "request-")); err == nil && strings.HasPrefix(line.ID, "request-") {
			r := w.requests[n]
			r.lines = append(r.lines, line)
			r.gateway = g // a connection to a node that had stopped may have reached its next run
		}
	}
	if counted := g.sum("kvca_requests_total"); g.metrics != "" && int(counted) != lines {
		w.fail(promiseOnce, "%s has counted %v requests and logged %d", g.name, counted, lines)
	}
	w.judge(promiseNoPanic)
	for line := range strings.Lines(g.log.String()) {
		if strings.Contains(line, "level=ERROR") && !g.killed || strings.Contains(line, "panic") {
			w.fail(promiseNoPanic, "%s has logged %.2000s", g.name, line)
		}
	}
}

func (w *world) checkLogged(r *request) {
	w.judge(promiseOnce)
	switch {
	case len(r.lines) == 0 && r.left(): // perhaps before the node had it
	case len(r.lines) != 1:
		w.fail(promiseOnce, "%v", r)
	case r.err == nil && r.status != http.StatusOK && r.status != r.lines[0].Status:
		w.fail(promiseOnce, "the statuses differ: %v", r)
	}
}

// checkOutcome compares what the client got with what engines have sent.
func (w *world) checkOutcome(r *request) {
	if r.left() {
		return
	}
	w.judge(promiseInTime, promiseAnswer)
	w.checkInnocent(r)
	switch {
	case r.to-r.from >= patience || r.to-r.from > w.longestTime(r):
		w.fail(promiseInTime, "%v", r)
	case r.succeeded && r.refusals != nil:
		w.fail(promiseRights, "it was not refused: %v", r)
	case r.succeeded:
		w.judge(promiseService)
	case r.status == 0 && len(r.body) > 64<<10 && len(r.visits) == 0 && len(r.lines) == 1 && r.lines[0].Code != "": // refused during its upload
	case !r.hasEnginesFailure() && r.gatewayCode() == "":
		w.fail(promiseAnswer, "%v", r)
	case slices.Contains(r.refusals, r.finalStatus()):
	case !w.calm: // checkCalm excuses nothing
		w.checkExcuse(r)
	}
}

// finalStatus is the status that the client would have got without keep-alive comments.
func (r *request) finalStatus() int {
	if r.status != http.StatusOK || len(r.lines) != 1 {
		return r.status
	}
	if r.lines[0].Status == http.StatusOK && bytes.Contains(r.answer, []byte("longer than the")) { // SGLang refuses in a stream
		return http.StatusBadRequest
	}
	return r.lines[0].Status
}

var (
	errorEvent = anyOf(`data: \{"error"`, `event: error`, `event: response.failed`, `"status_code": ?[45]`)
	abortedEnd = anyOf(`"type": ?"abort"`, `"finish_reason": ?"abort"`)
	answerID   = regexp.MustCompile(`"id": ?"[^"]+"`)
)

// alternatives are patterns that each begin with plain text. Package regexp finds those much faster than one pattern with "|".
type alternatives []*regexp.Regexp

func anyOf(patterns ...string) (all alternatives) {
	for _, p := range patterns {
		all = append(all, regexp.MustCompile(p))
	}
	return all
}

// Match reports whether any of the patterns occurs in text.
func (a alternatives) Match(text []byte) bool {
	return slices.ContainsFunc(a, func(r *regexp.Regexp) bool { return r.Match(text) })
}

// hasWholeAnswer reports whether the client has the whole of a good answer that an engine gave to this request.
// The answer of a decode engine loses its transfer parameters on the way.
func (r *request) hasWholeAnswer() bool {
	if r.status != http.StatusOK || r.err != nil || errorEvent.Match(r.answer) || abortedEnd.Match(r.answer) {
		return false
	}
	return slices.ContainsFunc(r.visits, func(v *visit) bool {
		edited := v.engine.role != "" && answerID.Match(v.answer) && bytes.Equal(answerID.Find(v.answer), answerID.Find(r.answer))
		return v.status == http.StatusOK && (edited || bytes.Equal(r.comparable(v, r.dueFrom(v)), r.comparable(v, r.answer)))
	})
}

// hasEnginesFailure reports whether the client has got what an engine, or the Envoy before it, made of this request.
func (r *request) hasEnginesFailure() bool {
	if r.entryPoint == viaPicker && bytes.HasPrefix(r.answer, []byte("upstream connect error")) {
		return true
	}
	if r.hasProxysError() {
		return true
	}
	return slices.ContainsFunc(r.visits, func(v *visit) bool {
		var refusal struct {
			Error           struct{ Message string }
			Message, Detail string
		}
		json.Unmarshal(v.answer, &refusal) // behind comments only its text is passed on
		quoted, _ := json.Marshal(refusal.Error.Message + refusal.Message + refusal.Detail)
		switch {
		case r.err != nil: // a body that is no stream can't take an error event
			return !v.whole && bytes.HasPrefix(r.comparable(v, r.dueFrom(v)), r.comparable(v, r.answer))
		case v.status >= 400 && r.status == http.StatusOK:
			return len(quoted) > 2 && bytes.Contains(r.answer, quoted)
		}
		return bytes.Equal(r.comparable(v, r.dueFrom(v)), r.comparable(v, r.answer))
	})
}

var errorCode = regexp.MustCompile(`"code":"([a-z_]+)"`)

// gatewayCode returns the documented code of the gateway's own error, or "".
func (r *request) gatewayCode() string {
	for _, code := range slices.Backward(errorCode.FindAllSubmatch(r.answer, -1)) {
		statuses := documentedErrors()[string(code[1])]
		if slices.Contains(statuses, r.status) || len(statuses) > 0 && (r.status == http.StatusOK || string(code[1]) == "backend_refused") {
			return string(code[1])
		}
	}
	if r.api == responsesAPI && len(r.lines) == 1 && bytes.Contains(r.answer, []byte(`"code":"invalid_prompt"`)) {
		return r.lines[0].Code // it stands for any refusal that a client must not repeat
	}
	if r.err != nil && len(r.lines) == 1 && r.lines[0].Status == http.StatusOK && !bytes.Contains(r.answer, []byte("data:")) {
		return "stream_broken" // of an answer that is no stream
	}
	return ""
}

// documentedErrors has the statuses of each code in the manual.
var documentedErrors = sync.OnceValue(func() map[string][]int {
	page, err := os.ReadFile("../../../../docs/errors.md")
	if err != nil {
		panic(err)
	}
	codes := map[string][]int{}
	for _, row := range regexp.MustCompile("(?m)^\\| (\\d+) \\| `(\\w+)`").FindAllSubmatch(page, -1) {
		status, _ := strconv.Atoi(string(row[1]))
		codes[string(row[2])] = append(codes[string(row[2])], status)
	}
	return codes
})

// checkVisits looks at what engines have got of a request, and when.
func (w *world) checkVisits(r *request) {
	for _, v := range r.visits {
		var body struct {
			Model string
			Salt  string `json:"cache_salt"`
			Knob  any    `json:"engine_knob"`
		}
		json.Unmarshal(v.body, &body) // a malformed one has nothing forbidden
		t, isProvider := r.tenant, v.engine.keys["kind"] == "provider"
		w.judge(promiseRights)
		switch {
		case t != nil && v.header.Get("Authorization") != "":
			w.fail(promiseRights, "the engine got the tenant's key: %v", r)
		case isProvider && body.Salt+v.header.Get("X-Forwarded-For")+v.header.Get("X-Request-Id") != "":
			w.fail(promiseRights, "the provider got the salt %q and the headers %v: %v", body.Salt, v.header, r)
		case !isProvider && t != nil && r.api != nil && r.api.salted && r.refusals == nil && !w.isSaltOf(t, body.Salt):
			w.fail(promiseRights, "the salt is %q: %v", body.Salt, r)
		case body.Model != "" && !mayUse(t, body.Model):
			w.fail(promiseRights, "the model is %q: %v", body.Model, r)
		case body.Knob != nil && !w.ever("steering", "pass") && (t != nil || !w.ever("steering", "auto")):
			w.fail(promiseRights, "the engine got a steering field: %v", r)
		}
		w.checkControl(r, v)
	}
}

// isSaltOf reports whether a salt may be the tenant's: the salt in the keys file, or one that no
// other tenant has had and that all nodes agree on.
func (w *world) isSaltOf(t *tenantSpec, salt string) bool {
	if t.Salt != "" || salt == "" {
		return salt == t.Salt && (salt != "" || w.ever("share-caches", true))
	}
	owner, _ := w.salts.LoadOrStore(salt, t)
	first, _ := w.salts.LoadOrStore(t, salt)
	return owner == t && first == salt
}

func mayUse(t *tenantSpec, model string) bool {
	return t == nil || t.Models == nil || slices.Contains(t.Models, model)
}

// checkControl looks for a visit that an operator's command should have prevented.
func (w *world) checkControl(r *request, v *visit) {
	if r.api == nil || !r.api.computes || r.gateway == nil || r.gateway.killed || w.hadIncident(v.engine.id, span{r.from, v.from}, "frozen") {
		return
	}
	if r.retriedByEnvoy() {
		return
	}
	for _, abort := range w.aborts {
		if r.from < abort.from-onItsWay && r.to > abort.from {
			w.expect(promiseControl, v.from <= abort.to+onItsWay, "it reached an engine after the abort of %v: %v", abort, r)
		}
	}
	for _, i := range w.incidents {
		isOut := i.host == v.engine.id && (i.what == drained || i.what == removed)
		if isOut && !r.pinned && r.from > i.from+spreadTime && v.from < i.to && !w.nodeChanged(i.span) {
			w.fail(promiseControl, "it reached an engine that was %s from %v: %v", i.what, i.span, r)
		}
	}
}
