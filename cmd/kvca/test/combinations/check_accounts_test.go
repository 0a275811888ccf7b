package combinations

import (
	"cmp"
	"encoding/json"
	"fmt"
	"strings"
)

// reportedTokens returns the sum of the prompt and output tokens that an engine reported in a
// response. It decodes the JSON itself, so that it does not depend on the gateway's scanner.
func reportedTokens(answer []byte) int64 {
	type usage struct {
		Prompt      int64 `json:"prompt_tokens"`
		Completion  int64 `json:"completion_tokens"`
		Input       int64 `json:"input_tokens"`
		Output      int64 `json:"output_tokens"`
		CacheRead   int64 `json:"cache_read_input_tokens"`
		CacheWrite  int64 `json:"cache_creation_input_tokens"`
		TotalTokens int64 `json:"total_tokens"`
	}
	var prompt, output, total int64
	for line := range strings.Lines(string(answer)) {
		var event struct {
			Usage             usage
			MetaInfo          usage `json:"meta_info"`
			Message, Response struct{ Usage usage }
		}
		json.Unmarshal([]byte(strings.TrimPrefix(line, "data: ")), &event) // other lines report nothing
		u := cmp.Or(event.Usage, event.MetaInfo, event.Message.Usage, event.Response.Usage)
		prompt = max(prompt, u.Prompt+u.Input+u.CacheRead+u.CacheWrite)
		output = max(output, u.Completion+u.Output)
		total = max(total, u.TotalTokens)
	}
	return max(prompt+output, total)
}

// checkAccounts compares each tenant's tokens in the metrics with the usage that the engines
// reported. A complete response must be counted. One that did not reach its client may be counted.
func (w *world) checkAccounts() {
	type account struct {
		gateway *gateway
		tenant  string
	}
	least, most := make(map[account]int64), make(map[account]int64)
	for _, r := range w.requests {
		if r.gateway == nil || r.gateway.metrics == "" || r.api == nil || !r.api.computes {
			continue
		}
		a := account{r.gateway, "(none)"}
		if r.tenant != nil {
			a.tenant = cmp.Or(r.tenant.Name, "anonymous")
		}
		var reported int64
		for _, v := range r.visits {
			reported = max(reported, reportedTokens(v.answer))
		}
		most[a] += reported
		if r.succeeded && !w.abortedBeforeOutput(r) {
			least[a] += reportedTokens(r.answer)
		}
	}
	for a := range most {
		counted := a.gateway.sumOfTenant("kvca_tenant_prompt_tokens_total", a.tenant) + a.gateway.sumOfTenant("kvca_tenant_output_tokens_total", a.tenant)
		w.expect(promiseAccounts, counted >= least[a] && counted <= most[a],
			"%s has counted %d tokens for %s, and the engines have reported %d to %d", a.gateway.name, counted, a.tenant, least[a], most[a])
	}
}

// sumOfTenant adds up a metric over a tenant's models.
func (g *gateway) sumOfTenant(metric, tenant string) int64 {
	var own gateway
	for line := range strings.Lines(g.metrics) {
		if strings.HasPrefix(line, metric+"{") && strings.Contains(line, fmt.Sprintf("tenant=%q", tenant)) {
			own.metrics += line
		}
	}
	return int64(own.sum(metric))
}
