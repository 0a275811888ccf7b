package plan

import (
	"cmp"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"kvca/bench/trace"
	"kvca/cmd/kvca/internal/recording"
)

const (
	// requestsPerEngine bounds the part of a recording that is simulated, in a fleet of minEngines or more.
	requestsPerEngine = 2500
	minEngines        = 8
	// maxUnits is 1 GiB of names.
	maxUnits = 1 << 27
)

func span(lines []*recording.Line) time.Duration {
	return recording.Millis(float64(lines[len(lines)-1].Timestamp - lines[0].Timestamp))
}

// busiest returns the lines, or of a long recording those that came closest together.
func busiest(lines []*recording.Line, engines int) []*recording.Line {
	n := min(len(lines), requestsPerEngine*max(engines, minEngines))
	best := lines[:n]
	for i := range len(lines) - n + 1 {
		if part := lines[i : i+n]; span(part) < span(best) {
			best = part
		}
	}
	return best
}

// Workload returns all of a recording for the simulator, with clients that are speed times as fast. Agent
// sessions got their speed when they were read. It fails beyond 2^34 tokens.
func Workload(r *recording.Recording, speed float64) (*trace.Trace, error) {
	if r.Sessions != nil {
		return r.Sessions, nil
	}
	return traceOf(r.Lines, speed)
}

// traceOf is Workload for lines. A turn waits for the answer before it, and then for as long as it did when it
// was recorded. If that answer has no recorded end, the turn comes at its recorded time.
func traceOf(lines []*recording.Line, speed float64) (*trace.Trace, error) {
	type place struct {
		session, request int
		end              float64 // ms
	}
	t, places, units := new(trace.Trace), make(map[uint64]place, len(lines)), 0
	for _, l := range lines {
		r, start := request(l), float64(l.Timestamp-lines[0].Timestamp)
		if units += len(r.Names) + len(r.Answer); units > maxUnits {
			return nil, fmt.Errorf("the requests have more than %d tokens: want a shorter recording", int64(maxUnits)*trace.UnitTokens)
		}
		before, continues := places[l.After]
		if continues && l.After != 0 {
			r.After, r.Think = before.request, recording.Millis(max(start-before.end, 0)/speed)
		} else {
			before.session = len(t.Sessions)
			t.Sessions = append(t.Sessions, trace.Session{Start: recording.Millis(start / speed)})
		}
		s := &t.Sessions[before.session]
		if l.Duration > 0 && l.Unanswered == "" {
			places[l.ID] = place{before.session, len(s.Requests), start + l.Duration}
		}
		s.Requests = append(s.Requests, r)
	}
	return t, nil
}

// request rounds a prompt to whole units, and the one token that engines always compute.
func request(l *recording.Line) trace.Request {
	names, units := l.Names(), recording.Units(l.Input)
	for i, id := range names {
		names[i] = scramble(id)
	}
	if l.PromptOnly {
		return trace.Request{After: -1, PromptTokens: l.Input, OutputTokens: l.Output, FollowUp: l.FollowUp, Names: names}
	}
	r := trace.Request{
		After: -1, PromptTokens: units*trace.UnitTokens + 1, OutputTokens: l.Output, FollowUp: l.FollowUp,
		Names: names[:units:units], Answer: names[units:],
	}
	if l.Duration > 0 { // else its turns are not one session, and the simulator must know them by their opening
		r.Marks = []trace.Mark{}
	}
	if l.Output >= trace.UnitTokens/4 { // engines cache only whole units of an answer; the mean length stays
		r.OutputTokens = max(len(r.Answer)*trace.UnitTokens, 1)
	}
	if l.Agent {
		r.Agent, r.Parent = scramble(l.Session), scramble(l.Parent)
	}
	return r
}

// scramble spreads consecutive ids as hashes are spread. 0 stays 0.
func scramble(id uint64) uint64 {
	id *= 0x9e3779b97f4a7c15
	return id ^ id>>32
}

// multiply returns the workload of factor times as many users. Added sessions have their own prompts,
// but for what several recorded ones share. Each starts up to spread after its original.
func multiply(t *trace.Trace, factor float64, spread time.Duration) *trace.Trace {
	shared, more, random := sharedNames(t), new(trace.Trace), rand.New(rand.NewPCG(1, 1))
	if t.Lanes > 0 {
		more.Lanes = max(int(math.Round(float64(t.Lanes)*factor)), 1)
	}
	for i, s := range t.Sessions {
		copies := math.Ceil(float64(i+1)*factor) - math.Ceil(float64(i)*factor)
		for number := range uint64(copies) {
			own := s
			if number > 0 {
				own.Start += time.Duration(random.Float64() * float64(spread))
				own.Requests = renamed(s.Requests, 2*number+1, shared)
			}
			more.Sessions = append(more.Sessions, own)
		}
	}
	slices.SortStableFunc(more.Sessions, func(a, b trace.Session) int { return cmp.Compare(a.Start, b.Start) })
	return more
}

// sharedNames returns the units that several sessions have.
func sharedNames(t *trace.Trace) map[uint64]bool {
	first, shared := make(map[uint64]int), make(map[uint64]bool)
	for i, s := range t.Sessions {
		for _, r := range s.Requests {
			for _, name := range r.Names {
				if session, seen := first[name]; !seen {
					first[name] = i
				} else if session != i {
					shared[name] = true
				}
			}
		}
	}
	return shared
}

// renamed copies requests, and multiplies each name that is not shared by an odd salt.
func renamed(requests []trace.Request, salt uint64, shared map[uint64]bool) []trace.Request {
	requests = slices.Clone(requests)
	for i := range requests {
		r := &requests[i]
		names := slices.Concat(r.Names, r.Answer)
		for j, name := range names {
			if !shared[name] {
				names[j] *= salt
			}
		}
		r.Names, r.Answer = names[:len(r.Names)], names[len(r.Names):]
		r.Agent, r.Parent = r.Agent*salt, r.Parent*salt
	}
	return requests
}
