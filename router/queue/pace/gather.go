package pace

import (
	"cmp"
	"math"
	"slices"
	"time"

	"kvca/state/ledger"
)

const (
	// Gathered streams may use up to gatheredDuty of an engine's time for their own prefill, or their first tokens would queue. They may use up
	// to gatheredFill of its memory or slots.
	gatheredDuty = 0.5
	gatheredFill = 0.6
	// keepingPart is the part of the engines for Split.Keeping. On eight engines, a third one trades 7 % of the batch for as many hits.
	keepingPart = 0.25
	// From leastSlack on, the streams cost lower priorities so little that gathering would only delay first tokens.
	leastSlack = 0.25
	// loadMemory is over how many seconds a Load is a mean.
	loadMemory = 8.0
	// Lower priorities count from leastLowerLoad of an engine on. They are left lowerSpread times as many engines as
	// they fill, since pacing hides a part of it.
	leastLowerLoad = 0.05
	lowerSpread    = 8
	// measuredStreams is the most on an engine while their time alone is measured. A gathered crowd would slow itself.
	measuredStreams = 6
	// maxDuty bounds a part of the time in prefill.
	maxDuty = 0.95
)

// Load is what one priority takes of an engine, or of several together.
type Load struct {
	// Duty is its part of the time, for prefill. Steps is by how many idle steps its sequences slow each step.
	Duty, Steps float64
	// Fill is its part of the memory or of the slots, whichever is more.
	Fill float64
	// Turnover is the part of the cache that its prompts replace in a second.
	Turnover float64
}

func (l *Load) add(other Load, factor float64) {
	l.Duty += factor * other.Duty
	l.Steps += factor * other.Steps
	l.Fill += factor * other.Fill
	l.Turnover += factor * other.Turnover
}

func (l *Load) follow(current Load, seconds float64) {
	current.add(*l, -1)
	l.add(current, 1-math.Exp(-seconds/loadMemory))
}

// size is the load as one number, where 1 is about a whole engine.
func (l Load) size() float64 { return l.Duty + max(l.Fill, l.Steps/(1+l.Steps)) }

// slowdownOf returns how many idle steps a token takes on an engine with that part of the load.
func (l Load) slowdownOf(part float64) float64 {
	return (1 + part*l.Steps) / (1 - min(part*l.Duty, maxDuty))
}

// fitsOn reports whether so many engines can share the load, if a token may take goal idle steps.
func (l Load) fitsOn(engines int, goal float64) bool {
	part := 1 / float64(engines)
	return l.slowdownOf(part) <= goal && part*l.Duty <= gatheredDuty && part*l.Fill <= gatheredFill
}

// State is what a Pacer knows of its engine.
type State struct {
	Loads [ledger.Priorities]Load
	// IdleStep is in seconds, and TokenSeconds is the mean time of the last tokens. Both are 0 until a stream has run there.
	IdleStep, TokenSeconds float64
	// Slack is the part of the time in which pacing has not held running lower priorities back, 0 to 1.
	Slack float64
	// KeepsCache says that lower priorities are held back for the sake of paused conversations.
	KeepsCache bool
	// Streams run there, and SeeksIdleStep says that their time alone is being measured.
	Streams       int64
	SeeksIdleStep bool
}

// loadBelow returns the part of the engine that lower priorities take, or 0 below leastLowerLoad.
func (s *State) loadBelow(level int) (size float64) {
	for _, l := range s.Loads[level+1:] {
		size += l.size()
	}
	if size < leastLowerLoad {
		return 0
	}
	return size
}

func (s *State) keepingOrder() int {
	if s.KeepsCache {
		return 1
	}
	return 0
}

// Candidate is an engine that a stream could use.
type Candidate struct {
	*State
	// Key names the engine, alike on all nodes. Ref lets the caller find its backend after the sort, and is not read here.
	Key uint64
	Ref int
}

// Stream is what Gather needs to know of a request.
type Stream struct {
	// Level is that of its priority.
	Level int
	// Goal is the time per token that its tenant has stated, or 0. Pause is for how long its model's long conversations pause between
	// turns, or 0 if none has gone on of late.
	Goal, Pause time.Duration
}

// Split says which candidates a priority uses.
type Split struct {
	// Needed is how many of the first. It is all of them unless lower priorities have work. The first Overloaded have more than
	// their part, and should get nothing new.
	Needed, Overloaded int
	// Keeping is how many of the first keep conversations cached for Stream.Pause. That can take all of their time from lower
	// priorities, so they are only a part of the fleet.
	Keeping int
}

// Gather sorts the candidates for a stream by preference, and splits them.
//
// Engines that keep conversations come first, then those without lower priorities, and then those that have most of its own. So the
// streams stay where they are, and those of a base model join those of its adapters.
func Gather(all []Candidate, s Stream) (split Split) {
	var own Load
	var streams int64
	lower, slowest, unused := 0.0, 0.0, 0
	for _, c := range all {
		own.add(c.Loads[s.Level], 1)
		streams += c.Streams
		slowest = max(slowest, c.TokenSeconds)
		lower += c.loadBelow(s.Level)
		if c.loadBelow(s.Level) == 0 && !c.KeepsCache {
			unused++
		}
	}
	if lower == 0 || farBelow*slowest < s.Goal.Seconds() { // a choice of engines gives sooner first tokens
		return Split{Needed: len(all)}
	}
	slices.SortFunc(all, s.compare)
	if all[0].Slack > leastSlack && s.Pause == 0 {
		return Split{Needed: len(all)}
	}
	// The goal is in idle steps. Unless one is stated, a token may take slowdown times as long as with the streams on all engines.
	goal := slowdown * own.slowdownOf(1/float64(len(all)))
	if idle := all[0].IdleStep; idle > 0 {
		goal = cmp.Or(s.Goal.Seconds()/idle, max(goal, leastGoal/idle))
	}
	split.Keeping = int(keepingPart * float64(len(all)))
	forCache := min(int(math.Ceil(own.Turnover*s.Pause.Seconds())), split.Keeping)
	// The streams get the engines that lower priorities do not need, and as many as keep their paused conversations cached.
	split.Needed = max(len(all)-int(math.Ceil(lowerSpread*lower)), unused, forCache, 1)
	if all[0].SeeksIdleStep {
		split.Needed = max(split.Needed, min(1+int(streams)/measuredStreams, len(all)))
	}
	for split.Needed < len(all) && !own.fitsOn(split.Needed, goal) {
		split.Needed++
	}
	fits := func(i int) bool { return all[i].Loads[s.Level].fitsOn(1, goal) }
	for split.Overloaded < split.Needed/2 && !fits(split.Overloaded) && fits(split.Needed-1) {
		split.Overloaded++
	}
	return split
}

func (s Stream) compare(a, b Candidate) int {
	return cmp.Or(
		b.keepingOrder()-a.keepingOrder(),
		cmp.Compare(min(a.loadBelow(s.Level), leastLowerLoad), min(b.loadBelow(s.Level), leastLowerLoad)),
		cmp.Compare(b.Loads[s.Level].size(), a.Loads[s.Level].size()),
		cmp.Compare(a.Key, b.Key),
	)
}
