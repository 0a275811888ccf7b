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

// accessLine has the fields of an access log line that the checks read.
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

// checkHistory checks the recorded requests and the logs, after all nodes have stopped.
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

// metClosedPicker reports whether a request through Envoy raced with a node's shutdown. Either it
// arrived just as the node began to stop, or Envoy's stream to the picker was closed at
// --drain-timeout and the picker's last message was lost.
func (w *world) metClosedPicker(r *request) bool {
	if r.entryPoint != viaPicker {
		return false
	}
	if len(r.lines) == 0 {
		return w.hadIncident(r.gateway.name, span{r.from, r.from + onItsWay})
	}
	return r.status == 0 && r.lines[0].Code == "shutting_down"
}

// checkTransfers checks that the simulated engines saw no mismatched prefill and decode requests.
// One violation is expected: as the manual says, SGLang's prefill and decode engines reject a
// request that can't be disaggregated.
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

// readLogs attaches the lines of a node's access log to their requests, and checks the node's main
// log for errors.
func (w *world) readLogs(g *gateway) {
	lines := 0
	for text := range strings.Lines(g.accessLog.String()) {
		var line accessLine
		w.must(json.Unmarshal([]byte(text), &line))
		lines++
		if n, err := strconv.Atoi(strings.TrimPrefix(line.ID, "request-")); err == nil && strings.HasPrefix(line.ID, "request-") {
			r := w.requests[n]
			r.lines = append(r.lines, line)
			r.gateway = g // a connection meant for a stopped node may have reached the restarted node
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
	case len(r.lines) == 0 && r.left(): // the client may have disconnected before the node got the request
	case len(r.lines) != 1:
		w.fail(promiseOnce, "%v", r)
	case r.err == nil && r.status != http.StatusOK && r.status != r.lines[0].Status:
		w.fail(promiseOnce, "the statuses differ: %v", r)
	}
}

// checkOutcome compares what the client received with what the engines sent.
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
	case r.status == 0 && len(r.body) > 64<<10 && len(r.visits) == 0 && len(r.lines) == 1 && r.lines[0].Code != "": // rejected during its upload
	case !r.hasEnginesFailure() && r.gatewayCode() == "":
		w.fail(promiseAnswer, "%v", r)
	case slices.Contains(r.refusals, r.finalStatus()):
	case !w.calm: // in a calm seed, checkCalm accepts no failure
		w.checkExcuse(r)
	}
}

// finalStatus is the status that the client would have got without keep-alive comments.
func (r *request) finalStatus() int {
	if r.status != http.StatusOK || len(r.lines) != 1 {
		return r.status
	}
	if r.lines[0].Status == http.StatusOK && bytes.Contains(r.answer, []byte("longer than the")) { // SGLang rejects a long prompt inside the stream
		return http.StatusBadRequest
	}
	return r.lines[0].Status
}

var (
	errorEvent = anyOf(`data: \{"error"`, `event: error`, `event: response.failed`, `"status_code": ?[45]`)
	abortedEnd = anyOf(`"type": ?"abort"`, `"finish_reason": ?"abort"`)
	answerID   = regexp.MustCompile(`"id": ?"[^"]+"`)
)

// alternatives is a list of patterns that each begin with a literal. Package regexp matches such
// patterns much faster than one pattern with "|".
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

// hasWholeAnswer reports whether the client received a complete, successful response that an engine
// produced for this request. The gateway removes the KV transfer parameters from a decode engine's
// response, so such a response is matched by its ID.
func (r *request) hasWholeAnswer() bool {
	if r.status != http.StatusOK || r.err != nil || errorEvent.Match(r.answer) || abortedEnd.Match(r.answer) {
		return false
	}
	return slices.ContainsFunc(r.visits, func(v *visit) bool {
		edited := v.engine.role != "" && answerID.Match(v.answer) && bytes.Equal(answerID.Find(v.answer), answerID.Find(r.answer))
		return v.status == http.StatusOK && (edited || bytes.Equal(r.comparable(v, r.dueFrom(v)), r.comparable(v, r.answer)))
	})
}

// hasEnginesFailure reports whether the client's error came from an engine, or from a proxy in
// front of the engine, and not from the gateway.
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
		json.Unmarshal(v.answer, &refusal) // after keep-alive comments, only the error's message is forwarded
		quoted, _ := json.Marshal(refusal.Error.Message + refusal.Message + refusal.Detail)
		switch {
		case r.err != nil: // a non-streaming body can't carry an error event, so it is truncated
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
		return r.lines[0].Code // invalid_prompt stands for any rejection that a client must not retry
	}
	if r.err != nil && len(r.lines) == 1 && r.lines[0].Status == http.StatusOK && !bytes.Contains(r.answer, []byte("data:")) {
		return "stream_broken" // a truncated non-streaming response
	}
	return ""
}

// documentedErrors maps each error code in docs/errors.md to its HTTP statuses.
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

// checkVisits checks the headers and the body that engines received for a request, and when they
// received them.
func (w *world) checkVisits(r *request) {
	for _, v := range r.visits {
		var body struct {
			Model string
			Salt  string `json:"cache_salt"`
			Knob  any    `json:"engine_knob"`
		}
		json.Unmarshal(v.body, &body) // a malformed body has no forbidden field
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

// isSaltOf reports whether a cache salt is valid for the tenant. It must be the salt in the keys
// file, or else a salt that all nodes agree on and that no other tenant has used.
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

// checkControl checks that a request did not reach an engine after an operator aborted the request,
// or drained or removed the engine.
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
