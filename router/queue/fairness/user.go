package fairness

import (
	"cmp"
	"time"

	"kvca/state/queuemsg"
)

const (
	// outputCost is the work of one output token, in prompt tokens.
	outputCost = 8
	// usualOutputTokens is the assumed length of a user's responses until one has ended.
	usualOutputTokens = 256
	// decayTime is the time constant with which a user's finished work and streams are forgotten.
	decayTime = 30 * time.Second
	// userMemory is how long after the last request a user still counts.
	userMemory = 5 * time.Minute
	// maxStreams bounds the count of a user who never pauses.
	maxStreams = 30
	// newcomerTime is how long a new user's first stream counts as enoughStreams. A script fills the
	// engines' queues within seconds, which is too soon to tell a person from a monitor.
	newcomerTime = 10 * time.Second
	// A stream of longStreamTokens is no monitor's. It counts as enoughStreams for readingTime,
	// within which a person usually sends the next message.
	longStreamTokens = 200
	readingTime      = 3 * time.Minute
)

// Identity describes the sender of a request.
type Identity struct {
	// ID is the same on all nodes. It must differ between a user's flex requests and the others.
	ID uint64
	// Class is the priority class, or waitlist.FlexClass. Weight is the tenant's, above 0.
	Class  int
	Weight float64
}

// Size describes a request before it runs.
type Size struct {
	PromptTokens int64
	// Responses counts the choices, and is 0 if nothing is generated. MaxOutputTokens is the client's
	// limit for each, or 0.
	Responses, MaxOutputTokens int64
	Streams                    bool
}

// Outcome describes a request that has ended.
type Outcome struct {
	// ComputedTokens and CachedTokens are the parts of the prompt. OutputTokens covers all choices.
	ComputedTokens, CachedTokens, OutputTokens int64
	// FirstToken is the time from sending the request to the engine to its first token, and Writing
	// is the time from there to the last token. Both are 0 unless the response was a whole stream.
	FirstToken, Writing time.Duration
	// TimePerToken is the configured target, or 0.
	TimePerToken time.Duration
	Name         Name
}

// Name says who a user is. Its fields are as in the access log.
type Name struct{ Tenant, Key, User string }

// user is one user's use of a group through this node. Tracker.mu guards it.
type user struct {
	Identity
	name  Name // empty until a request has ended
	group *group
	// requests counts the open requests, and judgedRequests is their number at the last judgement.
	requests, judgedRequests int
	// load is the expected work of the open requests, and running is the part that engines have.
	load, running int64
	// finished is the work of the ended requests, and streams is the number of streams. Both decay.
	finished, streams float64
	outputTokens      float64 // a moving average, or 0
	computedShare     float64 // the uncached fraction of the prompts, likewise
	// presentUntil is the time until which the user counts as enoughStreams.
	presentUntil time.Time
	seenAt       time.Time
}

func (u *user) expectedWork(s *Size) int64 {
	output := int64(cmp.Or(u.outputTokens, usualOutputTokens))
	prompt := int64(float64(s.PromptTokens) * cmp.Or(u.computedShare, 1))
	return prompt + outputCost*s.Responses*min(output, cmp.Or(s.MaxOutputTokens, output))
}

// addStream counts a stream as it arrives. A heavy user's streams don't count, or a streaming batch
// job would look like a light user once it ends.
func (u *user) addStream(isHeavy bool) {
	if isHeavy {
		u.streams = 0
		u.presentUntil = time.Time{}
		return
	}
	u.streams = min(u.streams+1, maxStreams)
}

func (u *user) addOutcome(o *Outcome, responses int64, now time.Time) {
	u.name = o.Name
	u.finished += float64(o.ComputedTokens + outputCost*o.OutputTokens)
	if prompt := o.ComputedTokens + o.CachedTokens; prompt > 0 {
		u.computedShare = average(u.computedShare, float64(max(o.ComputedTokens, 1))/float64(prompt))
	}
	if o.OutputTokens > 0 && responses > 0 {
		u.outputTokens = average(u.outputTokens, float64(o.OutputTokens)/float64(responses))
	}
	if o.Writing > 0 && o.OutputTokens >= longStreamTokens && u.streams > 0 {
		u.presentUntil = now.Add(readingTime)
	}
}

// average adds a sample to a moving average, which is 0 before the first one.
func average(mean, sample float64) float64 { return (3*cmp.Or(mean, sample) + sample) / 4 }

func (u *user) report(now time.Time) queuemsg.UserLoad {
	l := queuemsg.UserLoad{
		ID: u.ID, Class: uint8(u.Class), Weight: u.Weight, Requests: u.requests, Streams: u.streams,
		Load: int64(float64(u.load) / u.Weight), Work: int64((float64(u.running) + u.finished) / u.Weight),
	}
	if now.Before(u.presentUntil) {
		l.Streams += enoughStreams
	}
	return l
}
