package plan

import (
	"cmp"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"kvca/bench/sim/recording"
	"kvca/bench/sim/trace"
)

// workload is a trace, and what the caches hold when it starts.
type workload struct {
	*trace.Trace
	// cachedUnits has, for each session, how many units (of trace.UnitTokens) of its first prompt
	// were computed before the start.
	cachedUnits []int
	// conversations has the conversation of each session. A turn that does not wait for a response
	// is a separate session, so a conversation may have several.
	conversations []conversation
}

// warmTime limits cache prewarming to the prompts that arrive within this time from the recording's
// start.
const warmTime = 5 * time.Minute

// conversation identifies a conversation within its workload.
type conversation struct {
	firstSession int    // in the recording
	salt         uint64 // distinguishes copies; 1 for the original
}

// byConversation returns the sessions of each conversation, in the order of their starts.
func (w workload) byConversation() (sessions [][]int) {
	index := make(map[conversation]int)
	for i := range w.Sessions {
		c := w.conversationOf(i)
		if _, known := index[c]; !known {
			index[c] = len(sessions)
			sessions = append(sessions, nil)
		}
		sessions[index[c]] = append(sessions[index[c]], i)
	}
	return sessions
}

func (w workload) conversationOf(session int) conversation {
	if w.conversations == nil {
		return conversation{session, 1}
	}
	return w.conversations[session]
}

func span(lines []*recording.Line) time.Duration {
	return recording.Millis(float64(lines[len(lines)-1].Timestamp - lines[0].Timestamp))
}

// Workload returns all of a recording for the simulator, with clients that are speed times as fast.
// Agent sessions got their speed when they were read.
func Workload(r *recording.Recording, speed float64) *trace.Trace {
	if r.Sessions != nil {
		return r.Sessions
	}
	return workloadOf(r.Lines, speed).Trace
}

// workloadOf is Workload for lines. A follow-up waits for the previous response, and then for its
// recorded think time. If that response has no recorded end, the follow-up arrives at its recorded
// time.
func workloadOf(lines []*recording.Line, speed float64) workload {
	type position struct {
		session, request int
		end              float64 // in ms
		hasEnd           bool
	}
	w, positions, origins := workload{Trace: new(trace.Trace)}, make(map[uint64]position, len(lines)), make(origins)
	var answers answerRounding
	for _, l := range lines {
		r, start := request(l, &answers), float64(l.Timestamp-lines[0].Timestamp)
		cached := 0
		if recording.Millis(start) < warmTime {
			cached = origins.cachedBefore(r.Names, recording.Units(l.Cached))
		}
		before, continues := positions[l.After]
		own := conversation{len(w.Sessions), 1}
		if continues {
			own = w.conversations[before.session]
		}
		if before.hasEnd {
			r.After, r.Think = before.request, recording.Millis(max(start-before.end, 0)/speed)
		} else {
			before.session = len(w.Sessions)
			w.Sessions = append(w.Sessions, trace.Session{Start: recording.Millis(start / speed)})
			w.cachedUnits = append(w.cachedUnits, cached)
			w.conversations = append(w.conversations, own)
		}
		s := &w.Sessions[before.session]
		if l.ID != 0 {
			positions[l.ID] = position{before.session, len(s.Requests), start + l.Duration, l.Duration > 0 && l.Unanswered == ""}
		}
		s.Requests = append(s.Requests, r)
	}
	return w
}

// origins maps a unit ID to whether the unit was computed before the recording began. Of the units
// that were computed during the recording, it stores only the first of each prompt, because a
// prompt that has a later unit has that first one too.
type origins map[uint64]bool

// cachedBefore processes the next prompt, and returns how many of its leading cached units were
// computed before the recording began.
func (before origins) cachedBefore(names []uint64, cached int) int {
	for i, name := range names {
		old, known := before[name]
		if !known {
			old = i < cached
			before[name] = old
		}
		if !old {
			return i
		}
	}
	return len(names)
}

// startsWarm reports whether the engines had served other requests before.
func (w workload) startsWarm() bool {
	return slices.ContainsFunc(w.cachedUnits, func(units int) bool { return units > 0 })
}

// cachedNames returns the units of a session that were computed before the start.
func (w workload) cachedNames(session int) []uint64 {
	if w.cachedUnits == nil || w.cachedUnits[session] == 0 {
		return nil
	}
	return w.Sessions[session].Requests[0].Names[:w.cachedUnits[session]]
}

// withWarmUp returns the trace with a preceding stage that fills the caches, and the number of
// requests in that stage. They all arrive at once, so that the router spreads them.
func (w workload) withWarmUp() (t *trace.Trace, requests int) {
	t = new(trace.Trace)
	sent := make(map[uint64]bool)
	for i := range w.Sessions {
		if names := w.cachedNames(i); len(names) > 0 && !sent[names[len(names)-1]] {
			sent[names[len(names)-1]] = true
			// Lengths are rounded to the nearest unit, so a hybrid model's block may end up to half
			// a unit after the last one.
			r := trace.Request{After: -1, PromptTokens: len(names)*trace.UnitTokens + trace.UnitTokens/2, OutputTokens: 1, Names: names}
			t.Sessions = append(t.Sessions, trace.Session{Requests: []trace.Request{r}})
		}
	}
	if len(sent) == 0 {
		return w.Trace, 0
	}
	t.Stages = []int{len(sent)}
	t.Sessions = append(t.Sessions, w.Sessions...)
	return t, len(sent)
}

// request converts a recorded line into a trace request that waits for no other (After is -1). It
// rounds the prompt to whole units, plus the one token that engines always compute. A PromptOnly
// line has no unit IDs for its response, and keeps its exact lengths.
func request(l *recording.Line, answers *answerRounding) trace.Request {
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
	if l.Duration > 0 { // otherwise each turn is a separate session, and the simulator must link them by their prefix
		r.Marks = []trace.Mark{}
	}
	if l.Output >= trace.UnitTokens/4 {
		r.OutputTokens = answers.round(l.Output, len(r.Answer))
	}
	if l.Agent {
		r.Agent, r.Parent = scramble(l.Session), scramble(l.Parent)
	}
	return r
}

// answerRounding rounds response lengths to whole units, since simulated engines cache only whole
// units. That preserves the mean length unless all prompts have about the same length. So a
// response keeps its exact length whenever rounding would make the total drift.
type answerRounding struct{ recorded, played int } // tokens so far

// The replayed tokens stay within maxDriftTokens plus maxDriftShare of the recorded ones.
const (
	maxDriftTokens = 2 * trace.UnitTokens
	maxDriftShare  = 0.03
)

// round returns the length to replay for a response with the given tokens and units.
func (a *answerRounding) round(tokens, units int) int {
	a.recorded += tokens
	played := max(units*trace.UnitTokens, 1)
	if math.Abs(float64(a.played+played-a.recorded)) > maxDriftTokens+maxDriftShare*float64(a.recorded) {
		played = tokens
	}
	a.played += played
	return played
}

// scramble mixes consecutive IDs so that they are distributed like hashes. 0 stays 0.
func scramble(id uint64) uint64 {
	id *= 0x9e3779b97f4a7c15
	return id ^ id>>32
}

// commonSessions is how many conversations must share a prefix for it to count as long-lived, like
// a system prompt. In a file that does not link turns, each turn is a conversation.
const commonSessions = 10

// sessionCopy is a session together with its entries in workload's other slices.
type sessionCopy struct {
	trace.Session
	cachedUnits  int
	conversation conversation
}

// copyOf returns a copy of a session that starts later by the given duration. It multiplies the
// unit IDs, except those in kept, by the salt, so that the copy shares no cache with the original.
// A salt of 1 changes nothing.
func (w workload) copyOf(session int, later time.Duration, salt uint64, kept map[uint64]bool) sessionCopy {
	c := sessionCopy{w.Sessions[session], len(w.cachedNames(session)), w.conversationOf(session)}
	c.conversation.salt *= salt
	c.Start += later
	if salt != 1 {
		c.Requests = renamed(c.Requests, salt, kept)
	}
	return c
}

func workloadOfCopies(copies []sessionCopy) workload {
	slices.SortStableFunc(copies, func(a, b sessionCopy) int { return cmp.Compare(a.Start, b.Start) })
	w := workload{Trace: new(trace.Trace)}
	for _, c := range copies {
		w.Sessions = append(w.Sessions, c.Session)
		w.cachedUnits = append(w.cachedUnits, c.cachedUnits)
		w.conversations = append(w.conversations, c.conversation)
	}
	return w
}

// multiply returns the workload of factor times as many users. Added conversations have their own
// prompts, except for the shared units. Each starts up to spread after its original.
func (w workload) multiply(factor float64, spread time.Duration, shared map[uint64]bool) workload {
	random := rand.New(rand.NewPCG(1, 1))
	var copies []sessionCopy
	for i, sessions := range w.byConversation() {
		// With a factor of 1.5, conversations alternately get two copies and one. Copy 0 is the
		// original, with the salt 1.
		for number := range uint64(math.Ceil(float64(i+1)*factor) - math.Ceil(float64(i)*factor)) {
			var later time.Duration
			if number > 0 {
				later = time.Duration(random.Float64() * float64(spread))
			}
			for _, session := range sessions {
				copies = append(copies, w.copyOf(session, later, 2*number+1, shared))
			}
		}
	}
	more := workloadOfCopies(copies)
	if w.Lanes > 0 {
		more.Lanes = max(int(math.Round(float64(w.Lanes)*factor)), 1)
	}
	return more
}

// repeat repeats the workload for the given number of rounds, one per period. Each round has as
// much to compute as the first: only common prefixes, and those that were cached before the start,
// keep their unit IDs.
func (w workload) repeat(rounds int, period time.Duration) workload {
	kept := w.sharedNames(commonSessions)
	for i := range w.Sessions {
		for _, name := range w.cachedNames(i) {
			kept[name] = true
		}
	}
	var copies []sessionCopy
	for round := range rounds {
		for i := range w.Sessions {
			copies = append(copies, w.copyOf(i, time.Duration(round)*period, uint64(round)<<32+1, kept))
		}
	}
	return workloadOfCopies(copies)
}

// sharedNames returns the IDs of the units that occur in at least the given number of
// conversations.
func (w workload) sharedNames(conversations int) map[uint64]bool {
	var all, own []uint64
	for _, sessions := range w.byConversation() {
		own = own[:0]
		for _, session := range sessions {
			for _, r := range w.Sessions[session].Requests {
				own = append(own, r.Names...)
			}
		}
		slices.Sort(own)
		all = append(all, slices.Compact(own)...)
	}
	slices.Sort(all)
	shared := make(map[uint64]bool)
	for i := conversations - 1; i < len(all); i++ {
		if all[i] == all[i+1-conversations] {
			shared[all[i]] = true
		}
	}
	return shared
}

// renamed copies requests, and multiplies each unit ID that is not shared by an odd salt.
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
