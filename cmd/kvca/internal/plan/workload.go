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

func millis(ms float64) time.Duration { return time.Duration(ms * float64(time.Millisecond)) }

func span(lines []*recording.Line) time.Duration {
	return millis(float64(lines[len(lines)-1].Timestamp - lines[0].Timestamp))
}

// busiest returns the lines, or of a long recording those that came closest together.
func busiest(r *recording.Recording) []*recording.Line {
	n := min(len(r.Lines), requestsPerEngine*max(r.Fleet.Engines, minEngines))
	best := r.Lines[:n]
	for i := range len(r.Lines) - n + 1 {
		if part := r.Lines[i : i+n]; span(part) < span(best) {
			best = part
		}
	}
	return best
}

// Trace turns lines into a workload whose clients are speed times as fast. A turn waits for the answer
// before it, and then for as long as it did when it was recorded. It fails beyond 2^34 tokens.
func Trace(lines []*recording.Line, speed float64) (*trace.Trace, error) {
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
			r.After, r.Think = before.request, millis(max(start-before.end, 0)/speed)
		} else {
			before.session = len(t.Sessions)
			t.Sessions = append(t.Sessions, trace.Session{Start: millis(start / speed)})
		}
		s := &t.Sessions[before.session]
		places[l.ID] = place{before.session, len(s.Requests), start + l.Duration}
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
	r := trace.Request{
		After: -1, PromptTokens: units*trace.UnitTokens + 1, OutputTokens: l.Output, FollowUp: l.FollowUp,
		Names: names[:units:units], Answer: names[units:], Marks: []trace.Mark{},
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
