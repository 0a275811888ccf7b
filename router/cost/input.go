package cost

import (
	"kvca/router/estimate"
	"kvca/state/session"
)

// Weights are the constants of the rules. policy.CostConfig describes them.
type Weights struct {
	ActiveBytes, NovelFactor, Busy, Interference, FanHalf, Evict, Slow float64
	CrossZone, Resume, Resident, Occupied, SlotWait                    float64
	// Without names a rule that is left out, or is empty.
	Without string
}

// Input is all that a price depends on. Lengths are bytes of CBR.
type Input struct {
	Weights Weights
	Model   estimate.Snapshot
	Request Request
	Prefix  Prefix
	Session Session
	// Candidates are the eligible backends, at least one.
	Candidates []Candidate

	// Each of the following is empty, or has an entry for each candidate.

	// Residents are the other sessions. They are needed if Session.Starts or Session.Continues.
	Residents []session.Residents
	// Evicted is how much of other sessions' places the request would evict.
	Evicted []float64
	// Loads is needed if a candidate may lack the model or the adapter.
	Loads []Load
	// SlotCaches is needed if a candidate keeps one prompt in each slot.
	SlotCaches []SlotCache
}

// Request is the request to be priced.
type Request struct {
	Bytes int64
	// OutputTokens is the expected length of the answer, and Context what the request adds to each step halfway
	// through it. Both are 0 for a request that generates nothing.
	OutputTokens, Context float64
	// SampleTokens is the expected length of the answer if the same first prompt is being computed for another request, else 0.
	SampleTokens float64
	// FollowUp says that the prompt has an earlier answer in it.
	FollowUp bool
}

// Prefix is what is known of the prompt's beginning.
type Prefix struct {
	// Longest is the most that a candidate holds.
	Longest int64
	// Shared is the length of what other conversations begin with too, and Sharers how many those are.
	Shared  int64
	Sharers int
	// IdleSeconds is the time since the longest known prefix was last used, or 0 if it is unknown.
	IdleSeconds float64
	// NeedsCheckpoint is true if the model resumes a prompt only at a checkpoint, as with linear attention. An engine saves one at the
	// end of a shared prefix only when a second prompt branches off there, so it computes that prefix twice.
	NeedsCheckpoint bool
}

// Session is what is known of the request's session.
type Session struct {
	// Agent says that more turns are expected.
	Agent bool
	// Starts says that the request is the first turn of a session without a known parent.
	Starts bool
	// Continues says that the request is a later turn of a session whose last turn ran on Home.
	Continues bool
	// Home is the candidate that served the last turn, or else the parent; -1 for neither.
	Home int
	// Expired is how many leading bytes Home may still hold although the block map has forgotten them.
	Expired int64
	// LastBytes is the length of the last turn's prompt, if that is known.
	LastBytes int64
	// HomeBytes is how much Home's shared cache holds. It is 0 if that is unknown, and unless the session Continues without Expired.
	HomeBytes int64
	// LostSlot says that another prompt has probably overwritten the conversation in a slot of the candidate SlotHome.
	LostSlot bool
	SlotHome int
}

// FullUsage is the share of its cache in use from which an engine lets requests wait for room.
const FullUsage = 0.9

// Candidate is one eligible backend.
type Candidate struct {
	// Slowness is 1 over its speed.
	Slowness float64
	// Held is how many leading bytes of the prompt it need not compute.
	Held int64
	// Queued is its novel-block load.
	Queued int64
	// Active is the number of its requests, those that bypass the gateway included.
	Active int64
	// KnownContexts of those have a known context, and these sum up to ContextBytes.
	KnownContexts, ContextBytes int64
	// SecondsPerSlot is the time in which one of its requests ends. It is needed if Ahead is above 0.
	SecondsPerSlot float64
	// Pressure is from 0, for an empty or idle cache, to 1, for one that evicts blocks in use.
	Pressure float64
	// Kept is how much it has had cached of the latest prompts that were sent again, 0 to 1, and Missed is the rest.
	// Both are 0 without Pressure, and if a tier takes what the cache evicts.
	Kept, Missed float64
	// Slots is how many requests it runs at once; 0 is unknown.
	Slots int32
	// Room is how many running requests take FullUsage of its cache. It is 0 if that is unknown, or a tier keeps
	// what they evict.
	Room int32
	// Remote says that it is in another zone than the node.
	Remote bool
}

// Running is how many of the candidate's active requests have a slot.
func (c *Candidate) Running() int64 {
	if c.Slots == 0 {
		return c.Active
	}
	return min(c.Active, int64(c.Slots))
}

// Ahead is how many requests must end before the candidate has a slot for one more; 0 if its slots are unknown.
func (c *Candidate) Ahead() int64 {
	if c.Slots == 0 {
		return 0
	}
	return max(c.Active+1-int64(c.Slots), 0)
}

// isCrowded reports whether requests wait for room in the candidate's cache.
func (c *Candidate) isCrowded() bool { return c.Room > 0 && c.Active > int64(c.Room) }

// Load says what a candidate has to load first. The zero value is nothing.
type Load struct {
	// Seconds is how long that takes.
	Seconds float64
	// Evicts is the chance that a model or adapter in use has to make room, 0 to 1.
	Evicts float64
	// Refuses says that it fails a request for a model that it has not loaded.
	Refuses bool
}

// SlotCache describes a candidate that keeps one whole prompt in each slot. The zero value is any other candidate.
type SlotCache struct {
	// Overfilled says that the request would exceed the context that its slots share.
	Overfilled bool
	// Occupied says that other conversations go on there. It is needed if Session.LostSlot.
	Occupied bool
}
