package trace

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"
)

// Application is one kind of client of a fleet. Its lengths and times are medians of log-normal
// distributions.
type Application struct {
	// Kind is what it resembles: chats, agents, documents or a batch. It is its requests' Client.
	Kind string
	// Share is its relative weight in the total output tokens.
	Share    float64
	Arrivals Arrivals

	// Each session begins with one of Prefixes texts of PrefixTokens. The k-th of them has a weight
	// of 1/k^Skew.
	Prefixes, PrefixTokens int
	Skew                   float64
	// OwnTokens follow the prefix. Siblings are sessions that send this same first prompt together.
	OwnTokens, Siblings int
	// AnswerTokens is the median length of its responses. The responses of a session and its
	// siblings are more alike than others.
	AnswerTokens int

	// Turns is 1 for single questions. A later turn adds AddedTokens, after a Pause.
	Turns       float64
	AddedTokens int
	Pause       time.Duration
	// Named says that its sessions have session headers.
	Named bool
}

// Arrivals is how an application's sessions begin.
type Arrivals string

// The kinds of Arrivals.
const (
	Steady  Arrivals = "steady"     // a Poisson process
	InWaves Arrivals = "in waves"   // the same, at 20 to 100 % of its rate
	InBatch Arrivals = "in batches" // all sessions of a batchPeriod start at its beginning
)

const (
	wavePeriod  = 2 * time.Minute
	batchPeriod = 100 * time.Second
)

// String describes the application in a few words.
func (a Application) String() string {
	s := fmt.Sprintf("%s %s: %d × %d + %d tokens, responses of %d", a.Kind, a.Arrivals, a.Prefixes, a.PrefixTokens, a.OwnTokens, a.AnswerTokens)
	if a.Turns > 1 {
		s += fmt.Sprintf(", %.0f turns", a.Turns)
	}
	if a.Pause > time.Minute {
		s += fmt.Sprintf(" %.0f minutes apart", a.Pause.Minutes())
	}
	if a.Siblings > 1 {
		s += fmt.Sprintf(", %d samples each", a.Siblings)
	}
	return s
}

// DrawApplications returns one to three applications, which depend on the seed alone.
func DrawApplications(seed uint64) []Application {
	d := seeded(seed, math.MaxUint64)
	list := make([]Application, oneOf(d, 1, 1, 2, 2, 3))
	for i := range list {
		a := &list[i]
		*a = Application{Share: d.between(1, 4), Arrivals: oneOf(d, Steady, Steady, InWaves), Skew: oneOf(d, 0, 1, 1.5), Siblings: 1, Turns: 1}
		oneOf(d, drawChats, drawChats, drawAgents, drawAgents, drawDocuments, drawBatch)(d, a)
	}
	for i := range list {
		lengthen(d, &list[i])
	}
	return list
}

// An application with longOwnTokens has long contexts, of up to longContextTokens. The smallest
// cache of a drawn fleet holds one.
const longOwnTokens, longContextTokens = 40_000, 2 * defaultMaxTokens

// lengthen gives long contexts to a quarter of the agent applications, and long pauses to a quarter
// of the chat applications.
func lengthen(d draw, a *Application) {
	switch isLong := oneOf(d, true, false, false, false); {
	case isLong && a.Kind == "agents":
		a.OwnTokens = d.count(longOwnTokens, 100_000)
	case isLong && a.Kind == "chats":
		a.Pause = seconds(d.between(120, 900))
	}
}

func drawChats(d draw, a *Application) {
	a.Kind = "chats"
	a.Prefixes = d.count(1, 60)
	a.PrefixTokens = d.count(300, 12_000)
	a.OwnTokens = d.count(128, 3000)
	a.AnswerTokens = d.count(100, 1500)
	a.Turns = d.between(1.5, 10)
	a.AddedTokens = d.count(128, 500)
	a.Pause = seconds(d.between(3, 40))
}

func drawAgents(d draw, a *Application) {
	a.Kind = "agents"
	a.Prefixes = d.count(1, 8)
	a.PrefixTokens = d.count(3000, 25_000)
	a.OwnTokens = d.count(500, 20_000)
	a.AnswerTokens = d.count(100, 700)
	a.Turns = d.between(6, 30)
	a.AddedTokens = d.count(300, 2500)
	a.Pause = seconds(d.between(0.3, 6))
	a.Named = oneOf(d, false, true)
}

func drawDocuments(d draw, a *Application) {
	a.Kind = "documents"
	a.Prefixes = d.count(2, 400)
	a.PrefixTokens = d.count(3000, 60_000)
	a.OwnTokens = UnitTokens
	a.AnswerTokens = d.count(30, 1200)
}

func drawBatch(d draw, a *Application) {
	a.Kind = "samples"
	a.Arrivals = oneOf(d, Steady, InBatch)
	a.Prefixes = 1
	a.PrefixTokens = d.count(200, 3000)
	a.OwnTokens = d.count(300, 12_000)
	a.Siblings = oneOf(d, 1, 4, 8, 16)
	a.AnswerTokens = d.count(200, 3000)
}

// ApplicationOptions describes the traffic of several applications.
type ApplicationOptions struct {
	Name         string
	Seed         uint64
	Applications []Application
	// Sessions begin for Duration, at a rate that asks for roughly AnswerTokensPerS in all.
	AnswerTokensPerS float64
	Duration         time.Duration
}

// Applications generates the combined traffic of several applications. Each has at least one
// session, and no request sets max_tokens.
func Applications(o ApplicationOptions) *Trace {
	t := &Trace{Name: o.Name}
	shares := 0.0
	for _, a := range o.Applications {
		shares += a.Share
	}
	for i, a := range o.Applications {
		seed := mix(o.Seed, uint64(i))
		rate := o.AnswerTokensPerS * a.Share / shares / (a.Turns * float64(a.Siblings*a.AnswerTokens))
		t.Sessions = append(t.Sessions, a.sessions(seed, a.starts(seeded(seed, 0), rate, o.Duration))...)
	}
	slices.SortStableFunc(t.Sessions, func(a, b Session) int { return cmp.Compare(a.Start, b.Start) })
	return t
}

// starts returns the times at which groups of siblings begin, at the given rate per second.
func (a Application) starts(d draw, rate float64, duration time.Duration) (starts []time.Duration) {
	for _, at := range d.arrivals(rate, duration) {
		switch {
		case a.Arrivals == InBatch: // all within the period's first 100 ms, in their order
			starts = append(starts, at.Truncate(batchPeriod)+at%batchPeriod/1000)
		case a.Arrivals == Steady || d.Float64() < 0.6+0.4*math.Sin(2*math.Pi*at.Seconds()/wavePeriod.Seconds()):
			starts = append(starts, at)
		}
	}
	if len(starts) == 0 {
		return []time.Duration{0}
	}
	return starts
}

func (a Application) sessions(seed uint64, starts []time.Duration) (sessions []Session) {
	d := seeded(seed, math.MaxUint64)
	prefixes := make([]text, a.Prefixes)
	for i := range prefixes {
		prefixes[i].message(mix(systemKind, seed, uint64(i)), d.tokens(float64(a.PrefixTokens), 0.3, 80_000))
	}
	popularity := newZipf(a.Prefixes, a.Skew)
	for _, start := range starts {
		prompt := prefixes[popularity.of(d)].fork()
		prompt.message(d.Uint64(), d.tokens(float64(a.OwnTokens), 0.7, max(30_000, 3*a.OwnTokens/2)))
		medianAnswer := d.logNormal(float64(a.AnswerTokens), 0.5)
		for sibling := range a.Siblings {
			s := newSpeaker(seed, uint64(len(sessions))+1, start+time.Duration(sibling)*time.Millisecond, prompt)
			a.play(s, medianAnswer)
			sessions = append(sessions, *s.session)
		}
	}
	return sessions
}

// play generates the requests of one session.
func (a Application) play(s *speaker, medianAnswer float64) {
	const maxTokens = 12_000 // the limit for a response, and for what a turn adds
	d := s.draw
	s.client = a.Kind
	if a.OwnTokens >= longOwnTokens {
		s.maxTokens = longContextTokens
	}
	if a.Named {
		s.named()
	}
	s.turn(0, 0, d.tokens(medianAnswer, 0.6, maxTokens))
	if a.Turns == 1 {
		return
	}
	for range d.tokens(a.Turns, 0.6, int(3*a.Turns)) - 1 {
		s.turn(seconds(d.logNormal(a.Pause.Seconds(), 0.7)), d.tokens(float64(a.AddedTokens), 0.8, maxTokens), d.tokens(medianAnswer, 0.6, maxTokens))
	}
}
