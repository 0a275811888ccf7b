package combinations

import (
	"bytes"
	"cmp"
	"encoding/json"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"time"
)

var usageEvent = regexp.MustCompile(`(?m)^data: .*"choices": ?\[\].*\n\n`)

// dueFrom returns what the client should receive of an engine's response: everything except a usage
// event that the client did not ask for.
func (r *request) dueFrom(v *visit) []byte {
	if bytes.Contains(r.body, []byte(`"include_usage"`)) {
		return v.answer
	}
	return usageEvent.ReplaceAll(v.answer, nil)
}

var countsObject = regexp.MustCompile(`"(usage|meta_info)": ?\{(?:[^{}]|\{[^{}]*\})*\}`)

// comparable removes the usage counts from a response if the gateway rewrites them to hide cache
// hits on other tenants' prompts. The gateway does that where cache salts have no effect: at a
// provider, and at /v1/messages of the simulated version of vLLM.
func (r *request) comparable(v *visit, answer []byte) []byte {
	if v.engine.keys["kind"] != "provider" && r.path != "/v1/messages" {
		return answer
	}
	return idSignature.ReplaceAll(countsObject.ReplaceAll(answer, nil), nil)
}

// idSignature matches the suffix that the gateway appends to the ID of a provider's response.
var idSignature = regexp.MustCompile(`-kvca[0-9a-f]{16}`)

// checkExactUsage checks that the access log has the engine's token counts for a complete response,
// whether or not the client asked for usage.
func (w *world) checkExactUsage(r *request) {
	v := w.answering(r)
	if v == nil || len(r.lines) != 1 || len(r.visits) != 1 || len(w.incidents) > 0 || w.ever("keep-stream-options", true) {
		return
	}
	line := r.lines[0]
	w.expect(promiseExactUsage, line.Prompt+line.Output == reportedTokens(v.answer) && !line.PromptEstimated && !line.OutputEstimated, "%v", r)
}

// tokenSums has a tenant's reported prompt and output tokens, and its estimated tokens.
type tokenSums struct {
	Prompt    int64 `json:"prompt_tokens"`
	Output    int64 `json:"output_tokens"`
	Estimated int64 `json:"estimated_tokens"`
}

func (s *tokenSums) add(line accessLine) {
	prompt, output := &s.Prompt, &s.Output
	if line.PromptEstimated {
		prompt = &s.Estimated
	}
	if line.OutputEstimated {
		output = &s.Estimated
	}
	*prompt += line.Prompt
	*output += line.Output
}

func (s tokenSums) atMost(o tokenSums) bool {
	return s.Prompt <= o.Prompt && s.Output <= o.Output && s.Estimated <= o.Estimated
}

// usageReading is the running nodes' usage in the last minute, as status showed it.
type usageReading struct {
	at      time.Duration
	nodes   []*gateway
	Lacks   []string
	Tenants []struct {
		Name string
		tokenSums
	}
}

// readUsage saves the usage that status shows after the traffic has ended.
func (w *world) readUsage() {
	time.Sleep(time.Second) // a request is counted just after its client has disconnected
	status := struct{ Usage usageReading }{usageReading{at: w.now(), nodes: w.running()}}
	_, answer := w.askAdmin(status.Usage.nodes[0], http.MethodGet, "/cluster/status", "")
	w.must(json.Unmarshal(answer, &status))
	w.locked(func() { w.usage = status.Usage })
}

// sumLogs adds up, by tenant, the logged tokens of the requests that ended on the given nodes
// within the given period.
func (w *world) sumLogs(ended span, nodes ...*gateway) map[string]tokenSums {
	sums := make(map[string]tokenSums)
	for _, g := range nodes {
		for text := range strings.Lines(g.accessLog.String()) {
			var line accessLine
			w.must(json.Unmarshal([]byte(text), &line))
			end := line.Time.Sub(w.began) + time.Duration(line.Duration*float64(time.Second))
			if tenant := cmp.Or(line.Tenant, "(none)"); ended.overlaps(span{end, end}) {
				sum := sums[tenant]
				sum.add(line)
				sums[tenant] = sum
			}
		}
	}
	return sums
}

// checkReportsAgree checks that the access logs, the metrics and status have the same token counts,
// including those for cancelled and failed requests.
func (w *world) checkReportsAgree() {
	for _, g := range slices.DeleteFunc(slices.Clone(w.gateways), func(g *gateway) bool { return g.metrics == "" }) {
		for tenant, logged := range w.sumLogs(span{0, forever}, g) {
			metric := func(part string) int64 { return g.sumOfTenant("kvca_tenant_"+part+"tokens_total", tenant) }
			counted := tokenSums{metric("prompt_"), metric("output_"), metric("estimated_")}
			w.expect(promiseOneUsage, counted == logged && metric("") == logged.Prompt+logged.Output+logged.Estimated,
				"for %s, %s has logged %+v, and counted %+v of %d", tenant, g.name, logged, counted, metric(""))
		}
	}
	u, shown := &w.usage, make(map[string]tokenSums)
	if slices.ContainsFunc(u.nodes, func(g *gateway) bool { return slices.Contains(u.Lacks, g.name) }) {
		return
	}
	for _, row := range u.Tenants {
		shown[row.Name] = row.tokenSums
	}
	least := w.sumLogs(span{u.at - 49*time.Second, u.at - onItsWay}, u.nodes...) // a node's window is 50 to 60 s long
	for tenant, most := range w.sumLogs(span{u.at - 61*time.Second, u.at + onItsWay}, u.nodes...) {
		w.expect(promiseOneUsage, least[tenant].atMost(shown[tenant]) && shown[tenant].atMost(most),
			"for %s, status has %+v, and the logs %+v to %+v", tenant, shown[tenant], least[tenant], most)
	}
}
