package cost

import (
	"kvca/router/estimate"
	"kvca/state/session"
)

// Weights are the tunable constants of the rules. policy.CostConfig documents them, except for ActiveBytes, which is
// the minimum load of one active request in bytes of prefill.
type Weights struct {
	ActiveBytes, NovelFactor, Busy, Interference, FanHalf, Evict, Slow float64
	CrossZone, Resume, Resident, Occupied, SlotWait                    float64
	// Without is the name of a rule to leave out, or empty.
	Without string
}

// Input has everything that the costs depend on. Lengths are in bytes of CBR.
type Input struct {
	Weights Weights
	Model   estimate.Snapshot
	Request Request
	Prefix  Prefix
	Session Session
	// Candidates are the eligible backends. There must be at least one.
	Candidates []Candidate

	// Each of the following slices is either empty or has one entry per candidate.

	// Residents sums up the other sessions on each candidate. It is required if Session.Starts or Session.Continues is
	// true.
	Residents []session.Residents
	// Evicted is set under session admission. It is the number of bytes that the request would evict from the cache
	// reservations of other sessions, plus a penalty for a late first token.
	Evicted []float64
	// Loads is required if a candidate may have to load the model or the LoRA adapter.
	Loads []Load
	// SlotCaches is required if a candidate caches one prompt per slot.
	SlotCaches []SlotCache
}

// Request describes the request to be priced.
type Request struct {
	Bytes int64
	// OutputTokens is the expected length of the response. Context is the request's context length in bytes halfway
	// through the response, which is what it adds to an average decode step. Both are 0 for a request that generates no
	// tokens.
	OutputTokens, Context float64
	// SampleTokens is set if the request is one of several samples of a prompt: it starts a conversation, and another
	// request with the same prompt is still waiting for its prefill. The value is the expected length of the response.
	// It is 0 for all other requests.
	SampleTokens float64
	// FollowUp is true if the prompt contains an earlier response.
	FollowUp bool
}

// Prefix describes how much of the prompt is cached or shared.
type Prefix struct {
	// Longest is the length of the longest prefix that any candidate has cached.
	Longest int64
	// Shared is the length of the shared prefix, and Sharers is the number of different continuations that have
	// followed it.
	Shared  int64
	Sharers int
	// IdleSeconds is the time since the longest known prefix was last used, or 0 if it is unknown.
	IdleSeconds float64
	// NeedsCheckpoint is true if the model can resume a prompt only from a checkpoint of its state, as with linear
	// attention. An engine saves a checkpoint at the end of a shared prefix only when a second prompt branches off
	// there, so it prefills that prefix twice.
	NeedsCheckpoint bool
}

// Session describes the request's session.
type Session struct {
	// Agent is true if more turns are expected.
	Agent bool
	// Starts is true if the request is the first turn of a session that has no known parent.
	Starts bool
	// Continues is true if the request is a later turn of a session whose last turn ran on Home.
	Continues bool
	// Home is the index of the candidate that served the session's last turn, or else its parent's last turn. It is -1
	// if there is no such candidate.
	Home int
	// Expired is the length of the prefix that Home may still have cached although the block map has dropped it.
	Expired int64
	// LastBytes is the length of the last turn's prompt, or 0 if it is unknown.
	LastBytes int64
	// HomeBytes is the capacity of Home's KV cache, or 0 if it is unknown. It is set only if Continues is true, Expired
	// is 0, and Home has one cache for all requests instead of one prompt per slot.
	HomeBytes int64
	// LostSlot is true if another prompt has probably overwritten the conversation in its slot on the candidate with
	// the index SlotHome.
	LostSlot bool
	SlotHome int
}

// FullUsage is the KV cache utilization at which an engine starts to queue requests for lack of memory.
const FullUsage = 0.9

// Candidate is one eligible backend.
type Candidate struct {
	// Slowness is the inverse of the backend's relative speed.
	Slowness float64
	// Held is the length of the prompt's prefix that the backend does not have to prefill.
	Held int64
	// Queued is the backend's prefill backlog: the novel bytes of other requests that it has yet to prefill.
	Queued int64
	// Active is the number of running and waiting requests on the backend, including requests that bypass the gateway.
	Active int64
	// KnownContexts is the number of active requests whose context length is known, and ContextBytes is the sum of
	// these lengths.
	KnownContexts, ContextBytes int64
	// SecondsPerSlot is the mean interval at which slots become free while all are busy. It is required if Ahead is
	// above 0.
	SecondsPerSlot float64
	// Pressure is the cache's eviction pressure. It ranges from 0, for an empty or idle cache, to 1, for a cache that
	// evicts recently used blocks.
	Pressure float64
	// Kept is the backend's recent cache hit rate on text that was sent to it before, from 0 to 1. Missed is 1 - Kept.
	// Both are 0 if Pressure is 0, if the backend offloads evicted blocks, or if the request is not from an agent.
	Kept, Missed float64
	// Slots is the number of requests that the engine can run concurrently, or 0 if it is unknown.
	Slots int32
	// Room is the number of running requests that fill the KV cache to FullUsage. It is 0 if that number is unknown or
	// if the backend offloads evicted blocks. It is required only if Active exceeds it.
	Room int32
	// Remote is true if the backend is in a different zone than this node.
	Remote bool
}

// Running returns the number of active requests that have a slot.
func (c *Candidate) Running() int64 {
	if c.Slots == 0 {
		return c.Active
	}
	return min(c.Active, int64(c.Slots))
}

// Ahead returns the number of requests that must finish before the candidate has a free slot for one more. It returns 0
// if the number of slots is unknown.
func (c *Candidate) Ahead() int64 {
	if c.Slots == 0 {
		return 0
	}
	return max(c.Active+1-int64(c.Slots), 0)
}

// isCrowded reports whether requests are waiting for KV cache memory on the candidate.
func (c *Candidate) isCrowded() bool { return c.Room > 0 && c.Active > int64(c.Room) }

// Load describes the model or adapter that a candidate must load before it can serve the request. The zero value means
// that there is nothing to load.
type Load struct {
	// Seconds is the expected loading time.
	Seconds float64
	// Evicts is the probability that loading evicts a model or adapter that is still in use.
	Evicts float64
	// Refuses is true if the model is not loaded and the backend would reject the request instead of loading it.
	Refuses bool
}

// SlotCache describes a candidate that caches one whole prompt per slot, as llama.cpp does. Other candidates have the
// zero value.
type SlotCache struct {
	// Overfilled is true if the request would overflow the context window that the slots share.
	Overfilled bool
	// Occupied is true if other conversations are active on the candidate. It is required if Session.LostSlot is true.
	Occupied bool
}
