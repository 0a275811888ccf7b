package pace

import (
	"cmp"
	"math"
	"slices"
	"time"

	"kvca/state/ledger"
)

const (
	// Gathered streams may use up to gatheredDuty of an engine's time for their own prefill, or their first tokens
	// would queue. They may use up to gatheredFill of its memory or slots.
	gatheredDuty = 0.5
	gatheredFill = 0.6
	// keepingPart is the fraction of the engines for Split.Keeping. Of eight engines, a third one would cost the batch
	// 7 % of its throughput, and gain the chats as many cache hits.
	keepingPart = 0.25
	// loadMemory is the time constant of a Load's moving average, in seconds.
	loadMemory = 8.0
	// Lower priorities are ignored below leastLowerLoad of an engine. They are left lowerSpread times as many engines
	// as they currently fill, because pacing hides a part of their demand.
	leastLowerLoad = 0.05
	lowerSpread    = 8
	// maxDuty caps Load.Duty in slowdownOf, which would otherwise divide by zero.
	maxDuty = 0.95
)

// Load is what one priority takes of an engine, or of several engines together.
type Load struct {
	// Duty is the fraction of the time spent on the priority's prefill. Steps is how much its sequences lengthen each
	// step, as a multiple of the idle step.
	Duty, Steps float64
	// Fill is the priority's fraction of the memory or of the slots, whichever is more.
	Fill float64
	// Turnover is the fraction of the cache that the priority's prompts replace per second.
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

// slowdownOf returns how many idle steps a token takes on an engine that has the fraction part of the load.
func (l Load) slowdownOf(part float64) float64 {
	return (1 + part*l.Steps) / (1 - min(part*l.Duty, maxDuty))
}

// fitsOn reports whether the given number of engines can carry the load, if a token may take goal idle steps.
func (l Load) fitsOn(engines int, goal float64) bool {
	part := 1 / float64(engines)
	return l.slowdownOf(part) <= goal && part*l.Duty <= gatheredDuty && part*l.Fill <= gatheredFill
}

// State is what a Pacer knows about its engine.
type State struct {
	Loads [ledger.Priorities]Load
	// IdleStep is in seconds, and TokenSeconds is the mean time of the recent tokens. Both are 0 until a stream has run
	// on the engine.
	IdleStep, TokenSeconds float64
	// KeepsCache says that lower priorities are throttled so that paused conversations stay cached.
	KeepsCache bool
}

// loadBelow returns the fraction of the engine that priorities below a level take, or 0 if that is less than
// leastLowerLoad.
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
	// Key identifies the engine, and is the same on all nodes. Ref lets the caller find the backend after the sort, and
	// is not read here.
	Key uint64
	Ref int
}

// Stream is what Gather needs to know about a request.
type Stream struct {
	// Level is the level of the request's priority.
	Level int
	// Goal is the tenant's configured time per token, or 0. Pause is how long the model's long conversations pause
	// between turns, or 0 if none has continued recently.
	Goal, Pause time.Duration
}

// Split says which of the sorted candidates a priority uses.
type Split struct {
	// Needed is the number of leading candidates that the streams use. It is all of them unless lower priorities have
	// work.
	Needed int
	// Keeping is the number of leading candidates that keep conversations cached for Stream.Pause. That can stop lower
	// priorities there almost completely, so it is only a fraction of the fleet.
	Keeping int
}

// Gather sorts the candidates for a stream by preference, and decides how many of them the streams need.
//
// For example, a batch runs on eight engines, and the chats' own load would fill 1.5 engines. The chats then gather on
// three engines, and the batch runs unthrottled on the other five.
//
// Engines that keep conversations cached come first, then engines without lower priorities, and then those with the
// most load of the stream's own priority. So streams stay where they are, and the streams of a base model join the
// streams of its adapters.
func Gather(all []Candidate, s Stream) (split Split) {
	var own Load
	lower, slowest, unused := 0.0, 0.0, 0
	for _, c := range all {
		own.add(c.Loads[s.Level], 1)
		slowest = max(slowest, c.TokenSeconds)
		lower += c.loadBelow(s.Level)
		if c.loadBelow(s.Level) == 0 && !c.KeepsCache {
			unused++
		}
	}
	if lower == 0 || farBelow*slowest < s.Goal.Seconds() { // more engines give quicker first tokens
		return Split{Needed: len(all)}
	}
	slices.SortFunc(all, s.compare)
	// goal is in idle steps. By default, a token may take slowdown times as long as if the streams had all engines.
	goal := slowdown * own.slowdownOf(1/float64(len(all)))
	if idle := all[0].IdleStep; idle > 0 {
		goal = cmp.Or(s.Goal.Seconds()/idle, max(goal, leastGoal/idle))
	}
	split.Keeping = int(keepingPart * float64(len(all)))
	forCache := min(int(math.Ceil(own.Turnover*s.Pause.Seconds())), split.Keeping)
	// The streams get the engines that lower priorities do not need, and as many as keep their paused conversations
	// cached.
	split.Needed = max(len(all)-int(math.Ceil(lowerSpread*lower)), unused, forCache, 1)
	for split.Needed < len(all) && !own.fitsOn(split.Needed, goal) {
		split.Needed++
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
