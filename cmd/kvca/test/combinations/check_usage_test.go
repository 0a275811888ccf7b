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

// dueFrom returns what the client should get of an engine's answer: all but a usage that it has not asked for.
func (r *request) dueFrom(v *visit) []byte {
	if bytes.Contains(r.body, []byte(`"include_usage"`)) {
		return v.answer
	}
	return usageEvent.ReplaceAll(v.answer, nil)
}

var countsObject = regexp.MustCompile(`"(usage|meta_info)": ?\{(?:[^{}]|\{[^{}]*\})*\}`)

// comparable returns an answer without its counts if the gateway hides other tenants' cached tokens in them. It does where salts have no
// effect: at a provider, and at /v1/messages of the simulated version of vLLM.
func (r *request) comparable(v *visit, answer []byte) []byte {
	if v.engine.keys["kind"] != "provider" && r.path != "/v1/messages" {
		return answer
	}
	return idSignature.ReplaceAll(countsObject.ReplaceAll(answer, nil), nil)
}

// idSignature ends the ID that a tenant gets for a provider's response.
var idSignature = regexp.MustCompile(`-kvca[0-9a-f]{16}`)

// checkExactUsage wants the counts of a whole answer in the log, whether or not its client has asked for them.
func (w *world) checkExactUsage(r *request) {
	v := w.answering(r)
	if v == nil || len(r.lines) != 1 || len(r.visits) != 1 || len(w.incidents) > 0 || w.ever("keep-stream-options", true) {
		return
	}
	line := r.lines[0]
	w.expect(promiseExactUsage, line.Prompt+line.Output == reportedTokens(v.answer) && !line.PromptEstimated && !line.OutputEstimated, "%v", r)
}

// tokenSums are a tenant's reported prompts and outputs, and its estimates.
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

// usageReading is the last minute of the running nodes, as status has shown it.
type usageReading struct {
	at      time.Duration
	nodes   []*gateway
	Lacks   []string
	Tenants []struct {
		Name string
		tokenSums
	}
}

// readUsage keeps the usage in status, once the traffic has ended.
func (w *world) readUsage() {
	time.Sleep(time.Second) // a request is counted just after its client has left
	status := struct{ Usage usageReading }{usageReading{at: w.now(), nodes: w.running()}}
	_, answer := w.askAdmin(status.Usage.nodes[0], http.MethodGet, "/cluster/status", "")
	w.must(json.Unmarshal(answer, &status))
	w.locked(func() { w.usage = status.Usage })
}

// sumLogs adds up, by tenant, the lines of the requests that have ended at some nodes within a span.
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

// checkReportsAgree compares the access logs with the metrics and with status, cancelled and broken requests included.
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
	least := w.sumLogs(span{u.at - 49*time.Second, u.at - onItsWay}, u.nodes...) // a node's minute has 50 to 60 s
	for tenant, most := range w.sumLogs(span{u.at - 61*time.Second, u.at + onItsWay}, u.nodes...) {
		w.expect(promiseOneUsage, least[tenant].atMost(shown[tenant]) && shown[tenant].atMost(most),
			"for %s, status has %+v, and the logs %+v to %+v", tenant, shown[tenant], least[tenant], most)
	}
}
