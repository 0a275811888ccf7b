package trace

import (
	"cmp"
	"time"

	"go.opentelemetry.io/otel/attribute"

	"kvca/proxy/observe"
	"kvca/router"
)

// operations maps endpoints to the GenAI conventions' operation names.
var operations = map[string]string{
	"/v1/chat/completions": "chat",
	"/v1/responses":        "chat",
	"/v1/messages":         "chat",
	"/v1/completions":      "text_completion",
	"/v1/embeddings":       "embeddings",
}

func spanName(r *observe.Record) string {
	operation := operations[r.Endpoint]
	switch {
	case operation == "":
		return r.Method + " " + r.Endpoint
	case r.Model == "":
		return operation
	default:
		return operation + " " + r.Model
	}
}

func (s *Span) attributes(r *observe.Record) []attribute.KeyValue {
	a := make(attributes, 0, 40)
	a.text("http.request.method", r.Method)
	a.text("http.route", r.Endpoint)
	a.number("http.response.status_code", int64(r.Status))
	a.text("kvca.request_id", r.ID)
	a.text("kvca.tenant", r.Tenant)
	a.number("kvca.attempts", int64(r.Attempts))
	a.seconds("kvca.queued", r.Queued)
	a.seconds("kvca.gateway", r.Gateway)
	a.text("kvca.split", r.Split)
	a.genAI(r)
	if r.Decision != nil {
		a.decision(r.Decision)
		a = appendAddress(a, s.t.address(r.Decision.Backend))
	}
	return a
}

// attributes collects span attributes and skips unknown values.
type attributes []attribute.KeyValue

// genAI adds the GenAI attributes. The provider is the gateway, since the conventions have no names
// for engines.
func (a *attributes) genAI(r *observe.Record) {
	operation := operations[r.Endpoint]
	if operation == "" {
		return
	}
	a.text("gen_ai.operation.name", operation)
	a.text("gen_ai.provider.name", "kvca")
	a.text("gen_ai.request.model", cmp.Or(r.Alias, r.Model))
	if r.Status/100 == 2 {
		a.text("gen_ai.response.model", r.Model)
	}
	if r.Streamed {
		*a = append(*a, attribute.Bool("gen_ai.request.stream", true))
		a.seconds("gen_ai.response.time_to_first_chunk", r.FirstByte)
	}
	prompt, output := r.ReportedTokens() // the convention has no mark for an estimate
	a.known("gen_ai.usage.input_tokens", prompt)
	a.known("gen_ai.usage.output_tokens", output)
	a.known("gen_ai.usage.cache_read.input_tokens", r.CachedTokens)
}

func (a *attributes) decision(d *router.Decision) {
	a.text("kvca.phase", d.Phase)
	a.text("kvca.policy", d.Policy)
	a.text("kvca.reason", string(d.Reason))
	a.number("kvca.chain_blocks", int64(d.ChainBlocks))
	a.number("kvca.matched_blocks", int64(d.MatchedBlocks))
	a.number("kvca.novel_blocks", int64(d.NovelBlocks))
	a.text("kvca.block_unit", d.BlockUnit)
	a.text("kvca.backend", d.Backend)
	a.text("kvca.prefill_backend", d.Prefill)
	a.text("kvca.owner", d.Owner)
	*a = append(*a, attribute.Bool("kvca.degraded", d.Degraded))
	a.text("kvca.index", d.Index)
	a.text("kvca.fallback", d.Fallback)
	if d.PredictedTokens > 0 {
		a.number("kvca.predicted_cached_tokens", int64(d.PredictedTokens))
	}
}

func (a *attributes) text(key, v string) {
	if v != "" {
		*a = append(*a, attribute.String(key, v))
	}
}

func (a *attributes) number(key string, v int64) { *a = append(*a, attribute.Int64(key, v)) }

func (a *attributes) known(key string, v int64) {
	if v >= 0 {
		a.number(key, v)
	}
}

func (a *attributes) seconds(key string, d time.Duration) {
	if d > 0 {
		*a = append(*a, attribute.Float64(key, d.Seconds()))
	}
}
