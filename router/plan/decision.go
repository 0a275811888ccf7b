package plan

import (
	"encoding/json"

	"kvca/router/cost"
)

// Reason says which branch a decision took.
type Reason string

// The reasons, a closed set: metrics use them as a label.
const (
	// ReasonHit: the chosen backend holds the longest known prefix.
	ReasonHit Reason = "hit"
	// ReasonMiss: no eligible backend is expected to hold any of the prompt.
	ReasonMiss Reason = "miss"
	// ReasonLoadOverride: another eligible backend holds more, and costs more.
	ReasonLoadOverride Reason = "load_override"
	// ReasonNoChain: the prompt has no complete block; load decided.
	ReasonNoChain Reason = "no_chain"
	// ReasonPinned: the request continues a response that this backend keeps.
	ReasonPinned Reason = "pinned"
	// ReasonLastResort: no backend was eligible, so one was tried anyway.
	ReasonLastResort Reason = "last_resort"
	// ReasonPolicy: the policy does not look at the prompt.
	ReasonPolicy Reason = "policy"
)

// Decision is the record of one decision; its JSON form is part of the
// interface that scripts rely on.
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
	// BlockUnit is "cbr" where blocks are segments of the canonical bytes, "tokens"
	// where they are the engine's own, since the KV index answered.
	BlockUnit string `json:"block_unit"`
	// Index is what part the KV index had: "whole" where it was asked for the
	// whole prompt, "beginning" where only that was known in time, "fallback" where
	// it covers the model and was not asked, empty where it does not cover it.
	Index string `json:"index,omitempty"`
	// Fallback says why it was not asked.
	Fallback string `json:"fallback,omitempty"`
	// Session says how the chosen backend relates to the request's session: "kept" if it
	// served the last turn, "parent" if it serves the subagent's parent or siblings, "moved"
	// if another one did, "new" if none is known to. It is empty without a session.
	Session string `json:"session,omitempty"`
	// Prefill is the backend that computes the prompt of a split request.
	Prefill string `json:"prefill,omitempty"`
	// Rank is the backend's data-parallel rank that computes the request; nil if the gateway names none.
	Rank *int `json:"rank,omitempty"`
	// PrefixChange is where the request parts from its conversation's last turn, if that is in
	// its tools or system text. The proxy fills it in for explanations.
	PrefixChange string `json:"prefix_change,omitempty"`
	// PredictedTokens is how many of the prompt's tokens the index says the backend
	// holds.
	PredictedTokens int         `json:"predicted_cached_tokens,omitempty"`
	Candidates      []Candidate `json:"candidates"`
}

// The units of blocks, and the parts that the index may have.
const (
	unitCBR    = "cbr"
	unitTokens = "tokens"

	indexWhole     = "whole"
	indexBeginning = "beginning"
	indexFallback  = "fallback"
)

// Candidate is what a decision thought of one backend of the model.
type Candidate struct {
	Backend  string `json:"backend"`
	Eligible bool   `json:"eligible"`
	// Why says why it was not eligible, or what became of it.
	Why string `json:"why"`
	// Reason is the word of the backend's status for why it is unhealthy or avoided. For an unhealthy
	// one only explanations have it.
	Reason        string `json:"reason,omitempty"`
	MatchedBlocks int    `json:"matched_blocks"`
	// Index says where that is known from: "index", "unheard" of a backend that the
	// index covers and has heard nothing of, or "map".
	Index string `json:"index"`
	// Load is the backend's load in bytes of CBR, divided by its speed.
	Load float64 `json:"load"`
	// Cost is the load as the policy counts it plus what the novel blocks cost.
	Cost float64 `json:"cost"`
	// Terms add up to Cost. Only the cost policy has them.
	Terms CostTerms `json:"terms,omitzero"`
}

// CostTerms are the parts of a candidate's cost. Each is a weighted time, given as the bytes of CBR
// that the model prefills in that time.
type CostTerms struct {
	// Queue is the wait for other requests' prefill, and for a slot.
	Queue float64 `json:"queue,omitempty"`
	// Prefill is the request's own novel work, with the delay that it causes to others.
	Prefill float64 `json:"prefill,omitempty"`
	// Decode is by how much the request and the backend's other requests slow each other's answers.
	Decode float64 `json:"decode,omitempty"`
	// Session is what the placement costs the later turns of this and other sessions.
	Session float64 `json:"session,omitempty"`
	// Loading is for a model or an adapter that the backend has to load first.
	Loading float64 `json:"loading,omitempty"`
	// Zone is for a backend in another zone than the node's.
	Zone float64 `json:"zone,omitempty"`
}

// String is the decision's JSON form, for logs.
func (d *Decision) String() string {
	b, err := json.Marshal(d)
	if err != nil {
		return err.Error()
	}
	return string(b)
}

// publicTerms gives terms their names.
func publicTerms(t *cost.Terms) CostTerms {
	return CostTerms{
		Queue: t[cost.Queue], Prefill: t[cost.Prefill], Decode: t[cost.Decode],
		Session: t[cost.Sessions], Loading: t[cost.Loading], Zone: t[cost.Zone],
	}
}

func (t *CostTerms) sum() float64 {
	return t.Queue + t.Prefill + t.Decode + t.Session + t.Loading + t.Zone
}
