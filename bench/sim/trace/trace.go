package trace

import (
	"math"
	"slices"
	"time"
)

// Trace is a workload.
type Trace struct {
	Name string
	// Sessions ascend by Start, within each stage.
	Sessions []Session
	// Lanes is how many sessions go on side by side in a closed loop, in which a session starts when another has ended and Start
	// says nothing. 0: each session starts at its Start.
	Lanes int
	// Stages are the places of the sessions that begin a stage, after the first. Each stage waits until every request of the one before
	// is over and Pause has passed; its sessions' Starts, ascending within it, count from then on. Nil: one stage.
	Stages []int
	Pause  time.Duration
	// LeftOut counts the requests of a file of agent sessions that were longer than Options.MaxTokens.
	LeftOut LeftOut
}

// LeftOut counts requests that a trace lacks.
type LeftOut struct {
	Requests, PromptTokens int
	// Longest is the tokens of the longest prompt with its answer, and Limit the tokens of the
	// longest that was allowed.
	Longest, Limit int
}

const (
	// UnitTokens is how many tokens one name stands for.
	UnitTokens = 128
	// BytesPerToken is how long a token's text is, so that a unit is 512 bytes of a request's canonical bytes.
	BytesPerToken = 4
)

// Request is one call of a client. What it shares with others is in its names, which callers must not change: requests of a session
// may share the memory.
type Request struct {
	// After is the place in the session of the request whose answer this one waits for, always an earlier one. -1: the session's
	// start.
	After int
	// Think is how long from then until it is sent.
	Think time.Duration
	// PromptTokens and OutputTokens are at least 1.
	PromptTokens int
	OutputTokens int
	// MaxOutputTokens is the limit that the client sets on the answer, 0 for none.
	MaxOutputTokens int
	// Names are of the prompt's complete units, PromptTokens/UnitTokens of them. Names[i] names units 0 to i together.
	Names []uint64
	// Answer names the units that prompt and answer complete beyond Names, where a later request repeats them. Else it may be nil.
	Answer []uint64
	// Marks are the ends of the prompt's messages, ascending; the last is the end of the prompt. Nil where the trace doesn't say.
	Marks []Mark
	// FollowUp tells that the request continues an earlier one, that is, has an answer in its prompt.
	FollowUp bool
	// Agent names the agent or sub-agent, as its session headers do, and Parent the agent that started a sub-agent. 0: none.
	Agent, Parent uint64
	// Client is the kind of client that sends it, in a trace that mixes several. Else it is empty.
	Client string
}

// Mark names the first Tokens tokens of a prompt.
type Mark struct {
	Name   uint64
	Tokens int
}

// Session is requests that belong together: a conversation, an agent with its sub-agents, or one request.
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

// maxTime bounds every time in a trace, and speed's inverse times this still fits a Duration.
const maxTime = 1e7 * time.Second

// seconds is a time read from a file, which a caller has checked to be in bounds.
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

// Summary is what a trace asks for, all in all.
type Summary struct {
	Sessions, Requests, FollowUps int

	Span           time.Duration // until the last session's Start
	Prompt, Output Sizes
	// Reuse is the share of prompt tokens in units that have come before: the hit rate of one cache without end, if all requests came
	// one after the other. Answers count from when a prompt repeats them.
	Reuse float64
	// Units is the number of different units.
	Units int
}

// Sizes are in tokens.
type Sizes struct {
	Mean          float64
	P50, P90, Max int
}

// Stats goes through a whole trace. It holds every name in memory once.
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

// sizesOf sorts the sizes.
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
