package recording

import (
	"fmt"
	"math"
	"slices"

	"kvca/bench/trace"
)

// Recording is one model's part of a trace.
type Recording struct {
	// Format says in words how the file was read. Model is "" if the file names none.
	Format, Model string
	// Fleet is the latest one. Only the files of kvca record have all of it, and access logs its Policy.
	Fleet Fleet
	// Lines has at least one, and ascends by Timestamp. They lack their HashIDs.
	Lines []*Line
	// FileRequests is how many requests the file has for the model.
	FileRequests int
	// Partial says that Lines has only the peak of the wanted requests, since memory would not hold them all.
	Partial bool
	// Sessions stands in for Lines in a file of agent sessions, which has pauses but no arrival times.
	Sessions *trace.Trace
	// HasCachedTokens says that the lines' Cached are known.
	HasCachedTokens bool
	// Warnings say what the file lacks, what is assumed in its place, and what was left out.
	Warnings []string
	// Caveats name those of the warnings that may change a plan's answer, such as CaveatUpperBound.
	Caveats []string

	// start is the time of the first line, and fileStart that of the file's first request, in ms as the file counts.
	start, fileStart float64
}

func (r *Recording) warn(applies bool, format string, args ...any) {
	if applies {
		r.Warnings = append(r.Warnings, fmt.Sprintf(format, args...))
	}
}

// setLines sets Lines, and counts their times from the first.
func (r *Recording) setLines(entries []*entry) {
	r.start = entries[0].millis
	for _, e := range entries {
		e.Timestamp = int64(math.Round(e.millis - r.start))
		r.Lines = append(r.Lines, &e.Line)
	}
}

// dropRetried leaves out each unanswered request that its client sent again, since it wanted one answer.
// The retry continues the turn that the first attempt continued.
func (r *Recording) dropRetried() {
	unanswered, retried := make(map[uint64]*Line), make(map[*Line]bool)
	for _, l := range r.Lines {
		if attempt := unanswered[l.Retries]; attempt != nil {
			retried[attempt] = true
			l.After = attempt.After
		}
		if l.Unanswered != "" && l.ID != 0 {
			unanswered[l.ID] = l
		}
	}
	total := len(r.Lines)
	r.Lines = slices.DeleteFunc(r.Lines, func(l *Line) bool { return retried[l] })
	count := 0
	for _, l := range r.Lines {
		if l.Unanswered != "" {
			count++
		}
	}
	all := count + len(retried)
	r.warn(all > 0, "%d of %d requests (%.0f %%) were refused, abandoned or failed; they count as demand, with answers as long as the others'",
		all, total, 100*float64(all)/float64(total))
	r.warn(len(retried) > 0, "%d of those were sent again, and count once", len(retried))
}

// LongestRequest returns the tokens of the longest prompt with its answer.
func (r *Recording) LongestRequest() (tokens int) {
	for _, l := range r.Lines {
		tokens = max(tokens, l.Input+l.Output)
	}
	if r.Sessions != nil {
		for _, s := range r.Sessions.Sessions {
			for _, q := range s.Requests {
				tokens = max(tokens, q.PromptTokens+q.OutputTokens)
			}
		}
	}
	return tokens
}

// Steady returns the most consecutive lines during which the fleet kept its size, and that fleet.
func (r *Recording) Steady() (lines []*Line, fleet Fleet) {
	current, start := r.Fleet, 0
	for i, l := range r.Lines {
		if l.Fleet != nil && l.Fleet.Engines != current.Engines {
			current = *l.Fleet
			start = i
		}
		if i+1-start > len(lines) {
			lines = r.Lines[start : i+1]
			fleet = current
		}
	}
	return lines, fleet
}
