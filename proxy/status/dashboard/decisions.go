package dashboard

import (
	"strings"
	"time"

	"kvca/proxy/status/observe"
	"kvca/router/plan"
)

// Limits of the decision history.
const (
	keptDecisions  = 200
	keptCandidates = 64
)

// Decision is a routing decision and its request's outcome.
type Decision struct {
	// Seq counts decisions since the node's start, from 1.
	Seq uint64 `json:"seq"`
	// Time is when the request came.
	Time      time.Time `json:"time"`
	RequestID string    `json:"request_id"`
	Trace     string    `json:"trace,omitempty"`
	Endpoint  string    `json:"endpoint"`
	Model     string    `json:"model"`
	Alias     string    `json:"alias,omitempty"`
	Tenant    string    `json:"tenant,omitempty"`
	Status    int       `json:"status"`
	Code      string    `json:"code,omitempty"`
	Attempts  int       `json:"attempts"`
	Streamed  bool      `json:"streamed"`
	BodyBytes int64     `json:"body_bytes"`
	// Times are in milliseconds, 0 if the stage was not reached.
	TTFT     float64 `json:"ttft_ms"`
	Duration float64 `json:"duration_ms"`
	Gateway  float64 `json:"gateway_ms"`
	Queued   float64 `json:"queued_ms"`
	// Token counts are the engine's, -1 if not reported.
	PromptTokens int64 `json:"prompt_tokens"`
	CachedTokens int64 `json:"cached_tokens"`
	OutputTokens int64 `json:"output_tokens"`
	// Decision has candidates only if details were requested.
	Decision plan.Decision `json:"decision"`
	// Listed is how many candidates are kept, and LeftOut is how many more there were.
	Listed  int `json:"candidates_listed"`
	LeftOut int `json:"candidates_left_out"`
}

// decisionRing holds the latest decisions.
type decisionRing struct {
	newest uint64
	ring   [keptDecisions]Decision
}

func milliseconds(d time.Duration) float64 {
	return float64(d.Microseconds()) / 1000
}

// add stores a copy of r, which must have a decision.
func (d *decisionRing) add(r *observe.Record) {
	d.newest++
	k := &d.ring[d.newest%keptDecisions]
	room := k.Decision.Candidates[:0]
	*k = Decision{
		Seq: d.newest, Time: r.Began, Trace: r.Trace, Endpoint: r.Endpoint, Model: r.Model, Alias: r.Alias, Tenant: r.Tenant,
		RequestID: strings.Clone(r.ID), // it may be a part of the request's header
		Status:    r.Status, Code: r.Code, Attempts: r.Attempts, Streamed: r.Streamed, BodyBytes: r.BodyBytes,
		TTFT: milliseconds(r.FirstByte), Duration: milliseconds(r.Duration), Gateway: milliseconds(r.Gateway), Queued: milliseconds(r.Queued),
		CachedTokens: r.CachedTokens, Decision: *r.Decision,
	}
	k.PromptTokens, k.OutputTokens = r.ReportedTokens()
	k.Decision.Candidates = keepCandidates(room, r.Decision)
	k.Listed = len(k.Decision.Candidates)
	k.LeftOut = len(r.Decision.Candidates) - k.Listed
}

// keepCandidates copies the first keptCandidates into room, always including the chosen one.
func keepCandidates(room []plan.Candidate, d *plan.Decision) []plan.Candidate {
	all := d.Candidates
	room = append(room, all[:min(len(all), keptCandidates)]...)
	for i := len(room); i < len(all); i++ {
		if all[i].Backend == d.Backend {
			room[keptCandidates-1] = all[i]
		}
	}
	return room
}

// get copies a decision into k, with its candidates if detail is set. It returns false if the
// decision is no longer kept.
func (d *decisionRing) get(seq uint64, detail bool, k *Decision) bool {
	if seq == 0 || seq > d.newest || seq+keptDecisions <= d.newest {
		return false
	}
	*k = d.ring[seq%keptDecisions]
	kept := k.Decision.Candidates
	k.Decision.Candidates = []plan.Candidate{}
	if detail {
		k.Decision.Candidates = append(k.Decision.Candidates, kept...)
	}
	return true
}
