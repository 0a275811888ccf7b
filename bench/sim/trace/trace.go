package trace

import (
	"math"
	"slices"
	"time"
)

// Trace is a workload.
type Trace struct {
	Name string
	// Sessions are sorted by Start within each stage.
	Sessions []Session
	// Lanes is the number of concurrent sessions in a closed loop, in which a session starts when
	// another has ended and Start is ignored. With 0, each session starts at its Start.
	Lanes int
	// Stages has the index of the first session of each stage but the first. A stage waits until
	// every request of the previous one has ended and Pause has passed. Its sessions' Starts count
	// from then on. Nil means one stage.
	Stages []int
	Pause  time.Duration
	// LeftOut counts the requests of a file of agent sessions that were longer than
	// Options.MaxTokens.
	LeftOut LeftOut
}

// LeftOut counts requests that a trace lacks.
type LeftOut struct {
	Requests, PromptTokens int
	// Longest is the length of the longest omitted request, prompt and response together. Limit is
	// the length that was allowed.
	Longest, Limit int
}

const (
	// UnitTokens is how many tokens one name stands for.
	UnitTokens = 128
	// BytesPerToken is how long a token's text is, so that a unit is 512 bytes of a request's
	// canonical bytes.
	BytesPerToken = 4
)

// Request is one request of a client. Its names determine what it shares with other requests.
// Callers must not modify them, because requests of a session may share the memory.
type Request struct {
	// After is the index in the session of the earlier request whose response this one waits for.
	// -1 means the session's start.
	After int
	// Think is the time from that response until the request is sent.
	Think time.Duration
	// PromptTokens and OutputTokens are at least 1.
	PromptTokens int
	OutputTokens int
	// MaxOutputTokens is the limit that the client sets on the response, 0 for none.
	MaxOutputTokens int
	// Names has one name for each of the prompt's PromptTokens/UnitTokens complete units. Names[i]
	// is a hash of the units 0 to i.
	Names []uint64
	// Answer has the names of the further units that the response completes, if a later request
	// repeats them. Otherwise it may be nil.
	Answer []uint64
	// Marks are the ends of the prompt's messages, ascending; the last is the end of the prompt.
	// Nil where the trace doesn't say.
	Marks []Mark
	// FollowUp means that the request continues an earlier one, so its prompt contains a response.
	FollowUp bool
	// Agent identifies the agent or sub-agent, as its session headers do, and Parent identifies the
	// agent that started a sub-agent. 0 means none.
	Agent, Parent uint64
	// Client is the kind of client that sends it, in a trace that mixes several. Else it is empty.
	Client string
}

// Mark is the hash of the first Tokens tokens of a prompt, at the end of a message.
type Mark struct {
	Name   uint64
	Tokens int
}

// Session is a group of related requests: a conversation, an agent with its sub-agents, or one
// request.
type Session struct {
	Start    time.Duration
	Requests []Request
}

// Requests counts the requests of all sessions.
func (t *Trace) Requests() int {
	n := 0
	for i := range t.Sessions {
		n += len(t.Sessions[i].Requests)
	}
	return n
}

// maxTime is the limit for every time in a trace. Even at the lowest Options.Speed, it still fits
// in a Duration.
const maxTime = 1e7 * time.Second

// seconds converts seconds to a duration. The caller must have checked the range.
func seconds(s float64) time.Duration { return time.Duration(math.Round(s * 1e9)) }

// speedUp divides all times by speed.
func (t *Trace) speedUp(speed float64) {
	faster := func(d time.Duration) time.Duration { return time.Duration(float64(d) / speed) }
	for i := range t.Sessions {
		s := &t.Sessions[i]
		s.Start = faster(s.Start)
		for j := range s.Requests {
			s.Requests[j].Think = faster(s.Requests[j].Think)
		}
	}
	t.Pause = faster(t.Pause)
}

// Summary holds the statistics of a trace.
type Summary struct {
	Sessions, Requests, FollowUps int

	Span           time.Duration // until the last session's Start
	Prompt, Output Sizes
	// Reuse is the fraction of prompt tokens in units that have occurred before: the hit rate of
	// one infinite cache, if all requests came one after the other. A response counts as cached
	// only after a prompt has repeated it.
	Reuse float64
	// Units is the number of different units.
	Units int
}

// Sizes are in tokens.
type Sizes struct {
	Mean          float64
	P50, P90, Max int
}

// Stats computes the Summary of a trace. It holds every distinct name in memory.
func Stats(t *Trace) Summary {
	s := Summary{Sessions: len(t.Sessions)}
	var prompts, outputs []int
	repeated, seen := 0, map[uint64]struct{}{}
	for i := range t.Sessions {
		s.Span = max(s.Span, t.Sessions[i].Start)
		for _, r := range t.Sessions[i].Requests {
			prompts, outputs = append(prompts, r.PromptTokens), append(outputs, r.OutputTokens)
			repeated += UnitTokens * note(seen, r.Names)
			if r.FollowUp {
				s.FollowUps++
			}
		}
	}
	s.Requests, s.Units = len(prompts), len(seen)
	s.Prompt, s.Output = sizesOf(prompts), sizesOf(outputs)
	if s.Requests > 0 {
		s.Reuse = float64(repeated) / (s.Prompt.Mean * float64(s.Requests))
	}
	return s
}

// note adds names to seen and returns the length of the prefix that was already there.
func note(seen map[uint64]struct{}, names []uint64) int {
	n := slices.IndexFunc(names, func(name uint64) bool { _, ok := seen[name]; return !ok })
	if n < 0 {
		return len(names)
	}
	for _, name := range names[n:] {
		seen[name] = struct{}{}
	}
	return n
}

// sizesOf summarizes the sizes. It sorts them in place.
func sizesOf(sizes []int) Sizes {
	if len(sizes) == 0 {
		return Sizes{}
	}
	slices.Sort(sizes)
	sum := 0
	for _, n := range sizes {
		sum += n
	}
	last := len(sizes) - 1
	return Sizes{
		Mean: float64(sum) / float64(len(sizes)),
		P50:  sizes[last/2], P90: sizes[last*9/10], Max: sizes[last],
	}
}
