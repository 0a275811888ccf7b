// Package query defines the input of a routing decision: the request, the time of the decision, and a forecast of the
// response's length.
//
// Sizes are in bytes of CBR, the canonical byte representation of a prompt. A session is a conversation or agent run,
// and a turn is one of its requests. Under disaggregated prefill, a request is sent as two legs: a prefill leg that
// computes the prompt, and a decode leg that generates the response. Package router explains the other terms.
package query

import (
	"cmp"
	"slices"
	"time"

	"kvca/router/estimate"
	"kvca/router/fleet"
	"kvca/router/place"
	"kvca/router/queue/admission"
	"kvca/router/queue/room"
	"kvca/state/cbr"
	"kvca/state/chain"
	"kvca/state/kvindex"
	"kvca/state/session"
)

// Work is the kind of computation that a request needs from an engine.
type Work uint8

// The kinds of work.
const (
	// WorkAnswer prefills the prompt and generates tokens.
	WorkAnswer Work = iota
	// WorkPrompt only prefills the prompt, as for embeddings.
	WorkPrompt
	// WorkNone does not run the model, as for counting tokens.
	WorkNone
)

// Request has everything that a decision needs to know about a request. Chain must not be modified until the ticket is
// closed.
type Request struct {
	// Model is the name under which the backends serve the model.
	Model string
	// Adapter is the session.AdapterKey of Model if the model is a LoRA adapter, and 0 otherwise.
	Adapter session.Key
	// Phase is whether the request starts a conversation (Bootstrap) or continues one (FollowUp), judged by the roles
	// of its messages. Route treats a request that is shorter than one block as Bootstrap.
	Phase cbr.Phase
	// Chain has the hashes of the prompt's complete blocks. It is empty for endpoints whose prompts are not cached.
	Chain []uint64
	// Marks are the hashes at the ends of the last few messages, in order. The last mark is recorded in the block map
	// together with the chain.
	Marks []chain.Mark
	// Bytes is the length of the CBR, or of the body if the request has no CBR.
	Bytes int64
	// Media is true if the prompt contains media. The CBR counts media at a fixed size, so the engine's token count for
	// this request cannot be used to learn the model's bytes per token.
	Media bool
	// SkipsCache is true if the engine computes the whole prompt regardless of its cache, as it does for prompt
	// logprobs. The whole prompt then counts as uncached, and nothing is learned from the response.
	SkipsCache bool
	// Work is the kind of computation that the request needs. Each estimate learns only from the kinds that it applies
	// to.
	Work Work
	// Unstreamed is true for a non-streaming request. Its response begins when generation ends, and not when the
	// prefill ends.
	Unstreamed bool
	// FirstTokenTimeout is how long the client is known to wait for the first token, measured from the request's
	// arrival, or 0 if unknown. --session-wait auto queues a request only if this is at least place.MinAutoTimeout.
	FirstTokenTimeout time.Duration
	// PartialPrompt is true if the engine adds text that is not in the body, such as the history of a stored response.
	// The engine's token counts then do not correspond to Bytes.
	PartialPrompt bool
	// AddedBytes is set if the engine adds a stored history. It is the length of the request's own messages, and at
	// least 1. Routing does not use it.
	AddedBytes int64
	// ReplacedBytes is the length of the new part of the system prompt, if the system prompt has changed since an
	// earlier request. Routing does not use it.
	ReplacedBytes int64
	// HasNewHead is true if this node has not seen the request's tools or system prompt recently. Routing does not use
	// it.
	HasNewHead bool
	// EndsToolLoop is true if the chat template may render earlier turns differently than it did for the previous
	// request. See cbr.Request.
	EndsToolLoop bool
	// NarrowsTools is true if the request's tool choice may make the chat template render the prompt differently.
	NarrowsTools bool
	// SystemTextEnd is set if cbr.Request.AddsSystemText is true. It is the offset to which the engine may move the
	// added text: the end of the tools and the leading system prompt. It is at least 1.
	SystemTextEnd int64
	// MaxOutputTokens is the client's limit on the length of the response, or 0 for no limit.
	MaxOutputTokens int64
	// Sequences is the number of inputs or choices. 0 means 1.
	Sequences int64
	// Index is the result of looking up the prompt in the KV index, or nil if there was no lookup.
	Index *IndexAnswer
	// Fallback is the reason, from a closed set, why the KV index was not used although it covers the model. It is
	// empty in all other cases.
	Fallback string
	// LoadOnly makes routing ignore the block map, so load alone decides if the KV index has no result.
	LoadOnly bool
	// Session is the session that the request belongs to.
	Session Session
	// Conversation identifies the request's conversation, however short it is, or is 0. On engines that cache one
	// prompt per slot, it replaces a missing Session.
	Conversation session.Key
	// PreviousResponse is the key that was passed to Ticket.NameResponse for the stored response that this request
	// continues, or 0.
	PreviousResponse session.Key
	// Place is the request's cache reservation from Router.AskPlace or Router.SkipPlace, or nil.
	Place *place.Place
	// Pin is the only backend that can serve the request, because it stores the response that the request continues. It
	// is nil for most requests.
	Pin *fleet.Backend
	// Tried lists the backends on which this request has already failed. If it is not empty, the request is a retry.
	Tried []*fleet.Backend
	// Excluded has the backends that the caller rules out for any other reason.
	Excluded map[*fleet.Backend]Exclusion
	// Reloads has the backends that would have to reload the model for this request, as Ollama does for a different
	// context length. The value is how long the currently loaded model has been unused.
	Reloads map[*fleet.Backend]time.Duration
	// Rejects makes a retry skip last-resort backends of this level or worse. The zero value accepts all levels.
	Rejects fleet.Eligibility
	// AnyRank leaves the choice of a data-parallel rank to the engine.
	AnyRank bool
	// Detail adds the candidates to the decision, which costs extra time. Route lists only the eligible candidates.
	Detail bool
	// MaySplit is true if the caller supports disaggregated prefill for this request.
	MaySplit bool
	// NeedsSlot restricts the request to backends with a free slot, if Router.SetMaxActive has set a limit. Without a
	// limit, it only avoids backends whose shared context the request would overflow.
	NeedsSlot bool
	// Grant lists the backends on which a scheduler has found capacity for the request. If it is nil, Route checks
	// capacity from this node's own view.
	Grant admission.Grant
	// WasQueued is true if the request comes from the gateway's queue.
	WasQueued bool
	// Waited is how long the request has been in the gateway. This time does not count as part of its session's pause.
	Waited time.Duration
	// MayWait is true if the caller is willing to queue the request for a full backend that has its prompt cached. See
	// router.FullError.
	MayWait bool
	// Priority determines, under AutoMaxActive, how much of an engine the request leaves free for higher priorities.
	Priority room.Priority
	// Tenant selects the earlier responses from which this response's length is forecast under AutoMaxActive. It may be
	// empty.
	Tenant string
	// TimePerToken is the tenant's target time per output token under AutoMaxActive, while the engine also serves lower
	// priorities. 0 means slightly less than twice the time without lower priorities, and at least 25 ms.
	TimePerToken time.Duration
}

// IsHoldable reports whether --session-wait auto may queue the request, which requires an agent whose client will wait.
func (r *Request) IsHoldable() bool {
	return r.Session.Agent && r.FirstTokenTimeout >= place.MinAutoTimeout
}

// HasTried reports whether the request has already failed on b.
func (r *Request) HasTried(b *fleet.Backend) bool { return slices.Contains(r.Tried, b) }

// FindsModelLoaded reports whether b can serve the request without loading its model.
func (r *Request) FindsModelLoaded(b *fleet.Backend) bool {
	_, reloads := r.Reloads[b]
	return !reloads && b.HasLoaded(r.Model)
}

// PassesOver reports whether the request has already tried b or excludes it. This is the only filter that applies to
// all backends: healthy backends, last resorts and prefill engines.
func (r *Request) PassesOver(b *fleet.Backend) bool {
	return r.HasTried(b) || len(r.Excluded) > 0 && r.Excludes(b)
}

// Excludes reports whether the caller has ruled out b for this request.
func (r *Request) Excludes(b *fleet.Backend) bool {
	_, excluded := r.Excluded[b]
	return excluded
}

// Exclusion is the reason why a backend is ruled out. A decision shows it in the plan.Candidate fields of the same
// names.
type Exclusion struct {
	// Why is a short human-readable text.
	Why string
	// Reason is the code that the backend's status gives for the cause, or "" if the status does not show it.
	Reason string
}

// Exclude rules out b for this request. If b is excluded more than once, the first reason is kept.
func (r *Request) Exclude(b *fleet.Backend, why Exclusion) {
	if r.Excluded == nil {
		r.Excluded = make(map[*fleet.Backend]Exclusion)
	}
	if !r.Excludes(b) {
		r.Excluded[b] = why
	}
}

// IndexAnswer is the result of looking up a prompt in the KV index.
type IndexAnswer struct {
	// Held is what each backend has cached. It must not be modified until Route returns.
	Held *kvindex.Result
	// Tokens is the number of tokens that were looked up. If Whole is false, they are only the start of the prompt,
	// because the rest was not tokenized in time.
	Tokens int
	Whole  bool
}

// Eligibility returns whether b can take the request, or at which level of last resort. A pinned backend stays a last
// resort while it drains, because no other backend can serve the request.
//
// For speed, a decision skips this method for available backends and calls only PassesOver.
func (r *Request) Eligibility(b *fleet.Backend) fleet.Eligibility {
	e := b.Eligibility()
	if b == r.Pin && !b.IsBarred() {
		e = min(e, fleet.LastResortHolding)
	}
	if e >= cmp.Or(r.Rejects, fleet.Ineligible) || r.PassesOver(b) {
		return fleet.Ineligible
	}
	return e
}

// BestEligibility returns the best eligibility among members, or Ineligible if there are none.
func (r *Request) BestEligibility(members []*fleet.Backend) fleet.Eligibility {
	best := fleet.Ineligible
	for _, b := range members {
		best = min(best, r.Eligibility(b))
		if best == fleet.Eligible {
			break
		}
	}
	return best
}

// Query is a request at the time of one decision.
type Query struct {
	Request
	Now        time.Duration
	Estimates  *fleet.Model // what has been learned about the request's model
	PrefillLeg bool         // true if this is the prefill leg of another query
}

// BecomePrefillLeg converts the query to the query for its prefill leg.
func (q *Query) BecomePrefillLeg() {
	q.Chain = slices.Clip(q.Chain) // both legs' tickets append a mark, possibly concurrently
	q.Session = q.Session.ofPrefillLeg()
	q.Pin = nil
	q.Detail = false
	q.PrefillLeg = true
	q.Work = WorkPrompt
	q.MaxOutputTokens = 0
	q.Unstreamed = false // the leg's response begins when the prefill ends
}

// Class returns the category of prompts under which response lengths are learned.
func (q *Query) Class() estimate.PromptClass {
	return estimate.ClassOf(q.Bytes, q.Phase == cbr.FollowUp)
}

// InSession reports whether the request counts as a turn of a session.
func (q *Query) InSession() bool {
	return q.Session.Key != 0 && !q.SkipsCache && !q.LoadOnly && (q.Session.Agent || q.Phase == cbr.FollowUp)
}

// SlotKey returns the key of the prompts that continue each other in one engine slot, or 0 if there is none.
func (q *Query) SlotKey() session.Key { return cmp.Or(q.Session.Key, q.Conversation) }

// IsPaced reports whether the request is a stream whose time per token the gateway can protect.
func (q *Query) IsPaced() bool {
	return q.Work == WorkAnswer && !q.Unstreamed && q.Sequences <= 1 && q.Priority != room.Last
}

// MaxOutputTokens exceeds the length of any real response. A higher token count is an engine error.
const MaxOutputTokens = 1 << 18

// answerLimit returns the maximum number of output tokens, or 0 for no limit. A request that generates nothing counts
// as 1, because it takes one engine step.
func (q *Query) answerLimit() int64 {
	if q.Work != WorkAnswer {
		return 1
	}
	return min(q.MaxOutputTokens, MaxOutputTokens)
}

// ExpectedAnswer returns the expected number of output tokens, and the request's context length in bytes halfway
// through the response, which is what it adds to an average decode step.
func (q *Query) ExpectedAnswer() (tokens, contextBytes float64) {
	if q.Work != WorkAnswer {
		return 0, 0
	}
	m := q.Estimates
	tokens = m.Answers.Expected(estimate.Query{Class: q.Class(), Limit: q.MaxOutputTokens, StepSeconds: m.StepSeconds(), Now: q.Now})
	return tokens, float64(q.Bytes) + tokens*m.BytesPerToken()/2
}

// Session identifies the session that a request belongs to. The zero value means no session.
type Session struct {
	// Key identifies the session, or a subagent within a session.
	Key session.Key
	// Parent identifies the session that started this subagent, or is 0.
	Parent session.Key
	// Agent is true if more turns are expected, because the client sent a session ID or tools. Other conversations
	// count as sessions from their second turn on.
	Agent bool
	// Opaque is true if the gateway cannot read the prompt, so only the session's previous backend indicates where it
	// is cached.
	Opaque bool
}

// ofPrefillLeg returns the session under the keys that it has on prefill engines. A prefill engine caches the prompt
// too, so the session has an affinity to one prefill engine as well as to one decode engine.
func (s Session) ofPrefillLeg() Session {
	return Session{Key: PrefillKey(s.Key), Parent: PrefillKey(s.Parent), Agent: s.Agent}
}

// PrefillKey returns the key that a session has on prefill engines. It returns 0 for the key 0.
func PrefillKey(key session.Key) session.Key {
	if key == 0 {
		return 0
	}
	return key ^ prefillSalt
}

var prefillSalt = session.NameKey("prefill")

// MinSessionBytes is the prompt length from which a conversation gets a Session although its client sent no session ID.
// Shorter prompts are cheap to prefill on any backend.
const MinSessionBytes = session.FullBytes
