package bodyfilter

import (
	"maps"
	"net/http"
	"slices"
	"strings"
)

// Steering says what happens to the fields and headers by which an untrusted client controls an
// engine, bypassing the gateway.
type Steering struct {
	// Mode is a value of --steering. "" is SteeringAuto.
	Mode string
	// Fields are the operator's further fields. A trailing * matches any ending.
	Fields []string
}

// The values of Steering.Mode.
const (
	// SteeringAuto keeps a tenant within its own request. It is SteeringPass if no other client
	// needs protection.
	SteeringAuto = "auto"
	// SteeringPass leaves everything to the engine.
	SteeringPass = "pass"
	// SteeringStrip removes what leaves the response as it is, and rejects the rest.
	SteeringStrip = "strip"
	// SteeringRefuse rejects all steering fields.
	SteeringRefuse = "refuse"
)

// The top-level fields that steer an engine, by what their removal would do.
var (
	// placementFields say where and when a request is computed. The response is the same without
	// them.
	placementFields = []string{
		"kv_transfer_params", "ec_transfer_params", "bootstrap_*", "decode_tp_size", "kv_hints",
		"encoder_urls", "encoder_handoff", "mm_hashes", "http_worker_ipc",
		"routed_dp_rank", "data_parallel_rank", "disagg_prefill_dp_rank", "id_slot", "priority",
	}
	// privilegedFields use what the engine keeps for others, or run code in it. The response would
	// be wrong without them.
	privilegedFields = []string{"session_params", "lora_id", "custom_logit_processor", "logits_processors"}
	// extensionFields are maps that hold sampling parameters along with fields of both kinds above.
	extensionFields = []string{"vllm_xargs", "nvext"}
	// answerFields shape only the request's own response.
	answerFields = []string{"input_ids", "chat_template", "lora_path", "lora"}
)

// keepAliveField tells Ollama when to unload the model, for all its clients. Many clients send it
// unasked, so it is never rejected.
const keepAliveField = "keep_alive"

// ExtensionRules are the rules for a map of extensions. They pass the sampling parameters that
// vLLM's own processors, NIM and Dynamo read there. Any other field may be meant for a connector or
// a router.
var ExtensionRules = &Rules{
	Pass: []string{
		"ngram_size", "window_size", "whitelist_token_ids",
		"guided_*", "top_k", "repetition_penalty", "ignore_eos", "greed_sampling", "use_raw_prompt", "max_thinking_tokens",
	},
	Refuse: []string{"*"},
}

// SteeringFields lists the built-in fields that Steering acts on.
func SteeringFields() []string {
	return slices.Concat(placementFields, privilegedFields, extensionFields, answerFields, []string{keepAliveField})
}

// PlacementFields lists the built-in fields that say where and when an engine computes a request,
// and leave the response as it is.
func PlacementFields() []string { return slices.Concat(placementFields, []string{keepAliveField}) }

// Restricts reports whether Rules and StripHeaders apply to an untrusted client. ownsFleet says
// that the client belongs to the only tenant, which may use all models.
func (s Steering) Restricts(isTenant, ownsFleet bool) bool {
	switch s.Mode {
	case SteeringStrip, SteeringRefuse:
		return true
	case SteeringPass:
		return false
	}
	return isTenant && (!ownsFleet || len(s.Fields) > 0)
}

// Rules returns the rules for a restricted client's body. They remove no built-in field that shapes
// the response.
func (s Steering) Rules() Rules {
	r := Rules{Strip: PlacementFields()}
	switch s.Mode {
	case SteeringRefuse:
		r.Refuse = slices.Concat(placementFields, privilegedFields, extensionFields, answerFields, s.Fields)
	case SteeringStrip:
		r.Refuse = slices.Concat(privilegedFields, answerFields)
		r.Strip = append(r.Strip, s.Fields...)
	default:
		r.Refuse = slices.Concat(privilegedFields, s.Fields)
	}
	for _, name := range extensionFields {
		r.Within = append(r.Within, Within{name, ExtensionRules})
	}
	// At vLLM's token API, vllm_xargs is called extra_args.
	r.Within = append(r.Within, Within{"sampling_params", &Rules{Within: []Within{{"extra_args", ExtensionRules}}}})
	return r
}

// steeringHeaders do the same as those fields, to an engine or to its sidecar.
var steeringHeaders = []string{
	"X-Data-Parallel-*", "X-Dp-Rank",
	"X-Prefill*", "X-Encoder-*", "X-Kv-Cache-Source-*", "X-Llm-D-*",
	"X-Worker-Instance-Id", "X-Dynamo-*", "X-Epp-*",
	"X-Override-*", "X-Vllm-*", "X-Sgl-Supernode-Peer",
}

// StripHeaders removes the headers by which a client controls an engine, bypassing the gateway. A
// trailing * matches any ending:
//
//   - which rank computes (vLLM, llm-d, Dynamo): X-Data-Parallel-*, X-Dp-Rank
//   - which engine computes which part, and whose cache is fetched (llm-d): X-Prefill*,
//     X-Encoder-*, X-Kv-Cache-Source-*, X-Llm-D-*
//   - which worker, and which tokens (Dynamo): X-Worker-Instance-Id, X-Dynamo-*, X-Epp-*
//   - priority, id, rank and transfers (SGLang, vLLM): X-Override-*, X-Vllm-*, X-Sgl-Supernode-Peer
func StripHeaders(h http.Header) {
	maps.DeleteFunc(h, func(name string, _ []string) bool { return steers(name) })
}

// HasRoutingHeaders reports whether the client routes by itself: h has a header that StripHeaders
// removes. Headers that end in -Priority don't count, since they only order requests inside an
// engine.
func HasRoutingHeaders(h http.Header) bool {
	for name := range h {
		if steers(name) && !strings.HasSuffix(name, "-Priority") {
			return true
		}
	}
	return false
}

func steers(name string) bool {
	return strings.HasPrefix(name, "X-") && slices.ContainsFunc(steeringHeaders, func(rule string) bool { return matchesText(rule, name) })
}
