// Package query is the input of a decision: the request, its time, and the forecast of its answer.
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

// Work says what an engine has to do for a request.
type Work uint8

// The kinds of work.
const (
	// WorkAnswer computes the prompt and generates tokens.
	WorkAnswer Work = iota
	// WorkPrompt computes the prompt and generates nothing, as embeddings do.
	WorkPrompt
	// WorkNone does not run the model, as counting tokens does.
	WorkNone
)

// Request is what a decision needs to know of a request. Chain must stay as it
// is until the ticket is closed.
type Request struct {
	// Model is the name that its backends know it by.
	Model string
	// Adapter is session.AdapterKey of Model if that is a LoRA adapter, and else 0.
	Adapter session.Key
	// Phase says whether it begins a conversation (Bootstrap) or continues one (FollowUp), by the roles of its messages. Route makes a
	// request without a complete block a bootstrap one.
	Phase cbr.Phase
	// Chain holds the hashes of the complete blocks, empty for endpoints
	// whose prompts are not cached.
	Chain []uint64
	// Marks are the ends of its last messages, in order; the last one is learned
	// with the chain.
	Marks []chain.Mark
	// Bytes is the length of the CBR, the canonical byte representation of its prompt, or of the body where there is none.
	Bytes int64
	// Media says that the prompt has media, whose tokens the CBR has at a fixed rate: what the
	// engine counts then says nothing of how long the model's tokens are.
	Media bool
	// SkipsCache marks a request that computes its whole prompt whatever is
	// cached (prompt logprobs): all of it is novel, and it teaches nothing.
	SkipsCache bool
	// Work is what the engine has to do for the request. Estimates learn only from requests whose work
	// measures them.
	Work Work
	// Unstreamed says that the answer comes in one piece, so that its begin is its end and not the end
	// of the prefill.
	Unstreamed bool
	// FirstTokenTimeout is for how long the client is sure to wait for the first token, from the request's arrival. It is 0 if that is
	// unknown. Under AutoSessionWait, only a request with place.MinAutoTimeout or more is queued.
	FirstTokenTimeout time.Duration
	// PartialPrompt says that the engine adds text which the body lacks, such as the history of a stored
	// response. Its token counts then say nothing of Bytes.
	PartialPrompt bool
	// AddedBytes is set if that text is a stored history. It is the length of the request's own messages in bytes of CBR, and at least 1.
	// No decision reads it.
	AddedBytes int64
	// ReplacedBytes is how much of its system text is new, where that has changed since an earlier request. No decision reads it.
	ReplacedBytes int64
	// HasNewHead says that this node has not seen its tools or system text lately. No decision reads it.
	HasNewHead bool
	// EndsToolLoop says that the chat template may render earlier turns differently than last time; see
	// cbr.Request.
	EndsToolLoop bool
	// NarrowsTools says the same for the request's choice of tools.
	NarrowsTools bool
	// SystemTextEnd is set for a request that cbr.Request.AddsSystemText. It is where the engine may move that text: the
	// end of the tools and the leading system text, in bytes of CBR, and at least 1.
	SystemTextEnd int64
	// MaxOutputTokens is the client's limit on the length of the answer, 0 for none.
	MaxOutputTokens int64
	// Sequences is how many inputs or choices it has; 0 stands for one.
	Sequences int64
	// Index is what the KV index holds of the prompt, nil where it was not asked.
	Index *IndexAnswer
	// Fallback says why the index was not asked though it covers the model; empty
	// where it was, or where it does not. It is one of a closed set.
	Fallback string
	// LoadOnly ignores the block map: load decides where the KV index has no answer.
	LoadOnly bool
	// Session is the session that the request belongs to.
	Session Session
	// Conversation names the request's conversation whatever its length, 0 for none. On caches of
	// slots it stands in for a missing Session.
	Conversation session.Key
	// PreviousResponse is the key that Ticket.NameResponse got for the stored response which the request goes
	// on from, 0 for none.
	PreviousResponse session.Key
	// Place is the result of Router.AskPlace, nil if that was not called.
	Place *place.Place
	// Pin is the backend that alone can answer (it keeps the response that this
	// one continues), nil for none.
	Pin *fleet.Backend
	// Tried holds the backends that failed this request before. With any, the request is a retry.
	Tried []*fleet.Backend
	// Excluded holds the backends that the caller keeps the request from for any other reason.
	Excluded map[*fleet.Backend]Exclusion
	// Reloads holds the backends that would load the model again for this request, as Ollama does for another context. With each
	// stands for how long no request has used what it has loaded.
	Reloads map[*fleet.Backend]time.Duration
	// Rejects keeps a retry from the last resorts of this level and worse. The zero value accepts all.
	Rejects fleet.Eligibility
	// AnyRank leaves the choice of a data-parallel rank to the engine.
	AnyRank bool
	// Detail asks for the decision's candidates, which cost time to list. Route lists only the eligible ones.
	Detail bool
	// MaySplit says that the caller can send the request as a prefill leg and a decode leg.
	MaySplit bool
	// NeedsSlot keeps the request from backends without a free slot, if Router.SetMaxActive has set a limit, and else from those whose
	// shared context it would overflow.
	NeedsSlot bool
	// Grant has the backends on which a scheduler has found room for it. If it is nil, Route grants what this node sees.
	Grant admission.Grant
	// WasQueued says that it comes from the gateway's queue.
	WasQueued bool
	// Waited is for how long it has been in the gateway. That time is no part of its session's pause.
	Waited time.Duration
	// MayWait says that the caller would let it wait for the full backend that has its prompt; see FullError.
	MayWait bool
	// OthersWait says that a request which is no less important would take the slot that this one leaves. It is for callers
	// with a queue of their own.
	OthersWait bool
	// Priority decides, under AutoMaxActive, how much of an engine the request leaves free for higher priorities.
	Priority room.Priority
	// Tenant names whose answers tell the length of this one under AutoMaxActive. It may be empty.
	Tenant string
	// TimePerToken is its tenant's goal under AutoMaxActive, beside lower priorities. 0 is a little under twice the time without them, and
	// at least 25 ms.
	TimePerToken time.Duration
}

// IsHoldable reports whether --session-wait auto may hold the request: it is an agent's, and its client will wait.
func (r *Request) IsHoldable() bool {
	return r.Session.Agent && r.FirstTokenTimeout >= place.MinAutoTimeout
}

// HasTried reports whether the request has failed on b.
func (r *Request) HasTried(b *fleet.Backend) bool { return slices.Contains(r.Tried, b) }

// FindsModelLoaded reports whether b can serve the request without loading its model.
func (r *Request) FindsModelLoaded(b *fleet.Backend) bool {
	_, reloads := r.Reloads[b]
	return !reloads && b.HasLoaded(r.Model)
}

// PassesOver reports whether the request has tried b, or excludes it. It is the one filter that all backends pass: healthy
// ones, last resorts and prefill engines.
func (r *Request) PassesOver(b *fleet.Backend) bool {
	return r.HasTried(b) || len(r.Excluded) > 0 && r.Excludes(b)
}

// Excludes reports whether the request's caller keeps it from b.
func (r *Request) Excludes(b *fleet.Backend) bool {
	_, excluded := r.Excluded[b]
	return excluded
}

// Exclusion says why a request is kept from a backend. A decision shows it in the members of
// Candidate that have the same names.
type Exclusion struct {
	// Why is a short text for people.
	Why string
	// Reason is the word of the backend's status, or "" if status does not show the cause.
	Reason string
}

// Exclude keeps the request from b. Of several reasons the first one stays.
func (r *Request) Exclude(b *fleet.Backend, why Exclusion) {
	if r.Excluded == nil {
		r.Excluded = make(map[*fleet.Backend]Exclusion)
	}
	if !r.Excludes(b) {
		r.Excluded[b] = why
	}
}

// IndexAnswer is what the KV index knows of a request's prompt.
type IndexAnswer struct {
	// Held is what each source holds. It must stay as it is until Route returns.
	Held *kvindex.Result
	// Tokens is the length of what was looked up: the whole prompt, or where Whole is
	// false a beginning of it, since the rest was not known in time.
	Tokens int
	Whole  bool
}

// Eligibility says whether b can take the request. A pinned backend is a last resort even while it
// drains, because no other one can answer. For speed, a decision asks only PassesOver of an available backend.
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

// BestEligibility is the best eligibility among members, Ineligible for none.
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

// Query is a request at the moment of one decision.
type Query struct {
	Request
	Now        time.Duration
	Estimates  *fleet.Model // of its model
	PrefillLeg bool         // it stands for the prefill leg of another one
}

// BecomePrefillLeg turns the query into that of its prefill leg.
func (q *Query) BecomePrefillLeg() {
	q.Chain = slices.Clip(q.Chain) // both tickets append their mark, perhaps at once
	q.Session = q.Session.ofPrefillLeg()
	q.Pin = nil
	q.Detail = false
	q.PrefillLeg = true
	q.Work = WorkPrompt
	q.MaxOutputTokens = 0
	q.Unstreamed = false // its answer begins as the prefill ends
}

// Class returns the kind of prompt by which the lengths of answers are learned.
func (q *Query) Class() estimate.PromptClass {
	return estimate.ClassOf(q.Bytes, q.Phase == cbr.FollowUp)
}

// InSession reports whether the request counts as a turn of a session.
func (q *Query) InSession() bool {
	return q.Session.Key != 0 && !q.SkipsCache && !q.LoadOnly && (q.Session.Agent || q.Phase == cbr.FollowUp)
}

// SlotKey names the prompts that continue each other in one slot; 0 for none.
func (q *Query) SlotKey() session.Key { return cmp.Or(q.Session.Key, q.Conversation) }

// IsPaced reports whether the request is a stream that could be kept quick.
func (q *Query) IsPaced() bool {
	return q.Work == WorkAnswer && !q.Unstreamed && q.Sequences <= 1 && q.Priority != room.Last
}

// MaxOutputTokens is more than any answer has. A greater count is a fault of the engine.
const MaxOutputTokens = 1 << 18

// answerLimit is the most tokens that an answer can have, 0 for any number. A request without an answer takes one step.
func (q *Query) answerLimit() int64 {
	if q.Work != WorkAnswer {
		return 1
	}
	return min(q.MaxOutputTokens, MaxOutputTokens)
}

// ExpectedAnswer returns how many tokens the request's answer is expected to have, and what the request adds to each
// step halfway through it, in bytes of CBR.
func (q *Query) ExpectedAnswer() (tokens, contextBytes float64) {
	if q.Work != WorkAnswer {
		return 0, 0
	}
	m := q.Estimates
	tokens = m.Answers.Expected(estimate.Query{Class: q.Class(), Limit: q.MaxOutputTokens, StepSeconds: m.StepSeconds(), Now: q.Now})
	return tokens, float64(q.Bytes) + tokens*m.BytesPerToken()/2
}

// Session says which session a request belongs to. The zero value is none.
type Session struct {
	// Key names the session, or the subagent within one.
	Key session.Key
	// Parent names the session that started this subagent, 0 for none.
	Parent session.Key
	// Agent says that more turns are expected: the client named the session or offers
	// tools. Other conversations count as sessions from their second turn on.
	Agent bool
	// Opaque says that the prompt can't be read, so that only the session's last turn tells where it is cached.
	Opaque bool
}

// ofPrefillLeg returns the session as prefill engines have it. They keep its prompt too, so it lives on one of them
// as it does on a decode engine.
func (s Session) ofPrefillLeg() Session {
	return Session{Key: PrefillKey(s.Key), Parent: PrefillKey(s.Parent), Agent: s.Agent}
}

// PrefillKey is the key of a session on prefill engines, and 0 for none.
func PrefillKey(key session.Key) session.Key {
	if key == 0 {
		return 0
	}
	return key ^ prefillSalt
}

var prefillSalt = session.NameKey("prefill")

// MinSessionBytes is the least CBR of a conversation that gets a Session although its
// client names none. Shorter prompts are cheap to compute anywhere.
const MinSessionBytes = session.FullBytes
