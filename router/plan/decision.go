package plan

import (
	"encoding/json"

	"kvca/router/cost"
)

// Reason summarizes why a decision chose its backend.
type Reason string

// The reasons are a closed set, because metrics use them as label values.
const (
	// ReasonHit means that the chosen backend has the longest cached prefix.
	ReasonHit Reason = "hit"
	// ReasonMiss means that no eligible backend is expected to have any of the prompt cached.
	ReasonMiss Reason = "miss"
	// ReasonLoadOverride means that another eligible backend has a longer prefix cached, but costs more.
	ReasonLoadOverride Reason = "load_override"
	// ReasonNoChain means that the prompt is shorter than one block, so only load was considered.
	ReasonNoChain Reason = "no_chain"
	// ReasonPinned means that the request continues a response that is stored on this backend.
	ReasonPinned Reason = "pinned"
	// ReasonLastResort means that no backend was eligible, and one was tried anyway.
	ReasonLastResort Reason = "last_resort"
	// ReasonPolicy means that the policy ignores the prompt.
	ReasonPolicy Reason = "policy"
)

// Decision is the record of one routing decision. Its JSON form is a public interface that scripts rely on.
type Decision struct {
	Phase         string `json:"phase"`
	Policy        string `json:"policy"`
	Reason        Reason `json:"reason"`
	ChainBlocks   int    `json:"chain_blocks"`
	MatchedBlocks int    `json:"matched_blocks"`
	NovelBlocks   int    `json:"novel_blocks"`
	Backend       string `json:"backend"`
	Owner         string `json:"owner"`
	Degraded      bool   `json:"degraded"`
	// BlockUnit is "cbr" if the block counts refer to blocks of the CBR. It is "tokens" if they come from the KV index,
	// and refer to the engine's own blocks.
	BlockUnit string `json:"block_unit"`
	// Index is how the KV index was used: "whole" if the whole prompt was looked up, "beginning" if only the start of
	// the prompt was tokenized in time, and "fallback" if the index covers the model but was not used. It is empty if
	// the index does not cover the model.
	Index string `json:"index,omitempty"`
	// Fallback is the reason why the KV index was not used.
	Fallback string `json:"fallback,omitempty"`
	// Session is how the chosen backend relates to the request's session: "kept" if it served the previous turn,
	// "parent" if it serves the subagent's parent or siblings, "moved" if another backend served the session, and "new"
	// if no backend is known to have served it. It is empty if the request has no session.
	Session string `json:"session,omitempty"`
	// Prefill is the backend that computes the prompt under disaggregated prefill.
	Prefill string `json:"prefill,omitempty"`
	// Rank is the data-parallel rank that serves the request, or nil if the gateway leaves the choice to the engine.
	Rank *int `json:"rank,omitempty"`
	// PrefixChange is where the prompt first differs from the conversation's previous turn, if the difference is in the
	// tools or the system prompt. The proxy sets it for explanations.
	PrefixChange string `json:"prefix_change,omitempty"`
	// PredictedTokens is the number of prompt tokens that the backend has cached according to the KV index.
	PredictedTokens int         `json:"predicted_cached_tokens,omitempty"`
	Candidates      []Candidate `json:"candidates"`
}

// The values of Decision.BlockUnit and Decision.Index.
const (
	unitCBR    = "cbr"
	unitTokens = "tokens"

	indexWhole     = "whole"
	indexBeginning = "beginning"
	indexFallback  = "fallback"
)

// Candidate is how a decision evaluated one backend of the model.
type Candidate struct {
	Backend  string `json:"backend"`
	Eligible bool   `json:"eligible"`
	// Why is the reason why the backend was not eligible, or else whether it was chosen.
	Why string `json:"why"`
	// Reason is the code that the backend's status gives for being unhealthy or avoided. For an unhealthy backend, it
	// is set only in explanations.
	Reason        string `json:"reason,omitempty"`
	MatchedBlocks int    `json:"matched_blocks"`
	// Index is the origin of MatchedBlocks: "index" for the KV index, "unheard" if the index covers the backend but has
	// received no events from it, and "map" for the block map.
	Index string `json:"index"`
	// Load is the backend's load in bytes of CBR, divided by its speed.
	Load float64 `json:"load"`
	// Cost is the load as the policy weighs it, plus the cost of the novel blocks.
	Cost float64 `json:"cost"`
	// Terms add up to Cost. Only the cost policy sets them.
	Terms CostTerms `json:"terms,omitzero"`
}

// CostTerms are the parts of a candidate's cost. Each is a weighted time, expressed as the bytes of CBR that the model
// prefills in that time.
type CostTerms struct {
	// Queue is the wait for other requests' prefill and for a free slot.
	Queue float64 `json:"queue,omitempty"`
	// Prefill is the request's own prefill, including the delay that it causes for other requests.
	Prefill float64 `json:"prefill,omitempty"`
	// Decode is how much the request and the backend's other requests slow each other's generation.
	Decode float64 `json:"decode,omitempty"`
	// Session is the cost of this choice for later turns of this session and of other sessions.
	Session float64 `json:"session,omitempty"`
	// Loading is the cost of first loading the model or LoRA adapter.
	Loading float64 `json:"loading,omitempty"`
	// Zone is the penalty for a backend outside this node's zone.
	Zone float64 `json:"zone,omitempty"`
}

// String returns the decision as JSON, for logs.
func (d *Decision) String() string {
	b, err := json.Marshal(d)
	if err != nil {
		return err.Error()
	}
	return string(b)
}

// publicTerms converts the cost policy's array of terms to named fields.
func publicTerms(t *cost.Terms) CostTerms {
	return CostTerms{
		Queue: t[cost.Queue], Prefill: t[cost.Prefill], Decode: t[cost.Decode],
		Session: t[cost.Sessions], Loading: t[cost.Loading], Zone: t[cost.Zone],
	}
}

func (t *CostTerms) sum() float64 {
	return t.Queue + t.Prefill + t.Decode + t.Session + t.Loading + t.Zone
}
