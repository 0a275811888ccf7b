package combinations

import (
	"encoding/json"
	"net/http"
	"regexp"
	"slices"
	"time"
)

// sendHopeless sends more requests than all other clients together. None of them can succeed,
// although the fleet is healthy.
func (w *world) sendHopeless(d dice) {
	spoil := oneOf(d,
		func(r *request) { r.body, r.refusals = []byte(`{"model":"unheard-of"}`), []int{http.StatusNotFound} },
		func(r *request) { r.body, r.refusals = r.body[:len(r.body)/2], []int{http.StatusBadRequest} },
		func(r *request) { r.leaveAfter = 50 * time.Millisecond },
	)
	w.repeat(d, 200*time.Millisecond, func(d dice) {
		r := w.newRequest(d)
		r.setPrompt(d, chatAPI, []string{d.words(20)}, map[string]any{"max_tokens": 64})
		spoil(r)
		w.send(d, r)
	})
}

// checkSummary checks that no node's status summary says "well" if most requests of the last minute
// got no complete response.
func (w *world) checkSummary() {
	const fewest = 10 // a few requests with a wrong key must not raise an alarm
	unanswered, all := w.countLastMinute()
	if unanswered < fewest || 2*unanswered <= all {
		return
	}
	for _, g := range w.running() {
		var s struct{ Summary struct{ Level, Text string } }
		_, answer := w.askAdmin(g, http.MethodGet, "/cluster/status", "")
		w.must(json.Unmarshal(answer, &s))
		w.expect(promiseSummary, s.Summary.Level != "well", "%d of %d requests got no whole answer, and %s says: %s", unanswered, all, g.name, s.Summary.Text)
	}
}

// countLastMinute counts the requests that ended on the running nodes in the last minute. A node's
// window is 50 to 60 s long, so unanswered counts only the failures that are certainly inside it.
func (w *world) countLastMinute() (unanswered, all int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, r := range w.requests {
		age := w.now() - r.to
		if r.gateway == nil || r.gateway.stopping || age > 61*time.Second {
			continue
		}
		all++
		if !r.succeeded && age > time.Second && age < 49*time.Second {
			unanswered++
		}
	}
	return unanswered, all
}

// findingsOnTraffic are the kinds of findings that the load or the settings of a calm seed may
// cause. All other kinds report a faulty engine or node.
var findingsOnTraffic = []string{"thrashing", "unfair_queue", "user_yields", "slow_tokens", "time_per_token_missed", "changing_prompt", "block_map_full", "group_share_missed"}

var loggedFinding = regexp.MustCompile(`msg=finding kind=(\w+).*`)

// checkNoBlame checks that no node has reported a faulty engine or node. It reads the logs, which
// list every finding that a node has had.
func (w *world) checkNoBlame() {
	w.judge(promiseNoBlame)
	for _, g := range w.gateways {
		for _, match := range loggedFinding.FindAllStringSubmatch(g.log.String(), -1) {
			w.expect(promiseNoBlame, slices.Contains(findingsOnTraffic, match[1]), "%s: %s", g.name, match[0])
		}
	}
}
