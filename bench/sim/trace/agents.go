package trace

import (
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"kvca/state/ring"
)

// agents reads one file of agent sessions. Read calls line for each line until that reports done,
// which means that Options.Limit is reached, and then calls end. A session's requests are collected
// in open. When the next session begins they are kept, unless they would exceed the limit.
type agents struct {
	options  Options
	sessions []Session
	kept     int                 // requests in sessions
	units    int                 // unit names in sessions and in open
	seen     map[string]struct{} // the names of the sessions so far

	// leftOut covers the sessions that were kept, and leftOutSoFar also the one that is being read.
	leftOut, leftOutSoFar LeftOut

	name   string // of the session that is being read
	open   []Request
	chains map[string]*chain
}

func newAgents(o Options) *agents { return &agents{options: o, seen: map[string]struct{}{}} }

// chain is the parsing state of one agent or sub-agent.
type chain struct {
	after   int           // index of its latest kept request, or of its parent's if it has none; -1 for none
	carried time.Duration // the think times of the requests that were left out since then
	records int           // its lines so far
	ended   float64       // when its latest response ended, in s since the chain began
}

// think returns the pause before l, the chain's next request, capped at most.
func (c *chain) think(l *agentLine, most time.Duration) time.Duration {
	s := max(0, *l.At-c.ended)
	if l.Think != nil {
		s = *l.Think
	}
	return min(c.carried+seconds(s), most)
}

// step records l. position is its index in the session, or -1 if it was left out; its think time
// then carries over to the next request.
func (c *chain) step(l *agentLine, position int, think time.Duration) {
	c.carried = think
	if position >= 0 {
		c.after, c.carried = position, 0
	}
	c.records++
	c.ended = *l.At
	if l.API != nil {
		c.ended += *l.API
	}
}

func (a *agents) line(b []byte) (done bool, err error) {
	l, err := parseAgentLine(b)
	if err != nil {
		return false, err
	}
	if root := l.root(); root != a.name {
		if !a.close() {
			return true, nil
		}
		if _, again := a.seen[root]; again {
			return false, fmt.Errorf("s: want the lines of a session together, came %q again after others", root)
		}
		a.seen[root] = struct{}{}
		a.name, a.chains = root, map[string]*chain{}
	}
	if l.Meta != 0 {
		return false, nil
	}
	return false, a.request(l)
}

func (a *agents) request(l *agentLine) error {
	c := a.chain(l)
	think, position := c.think(l, a.options.MaxThink), -1
	if *l.Input+*l.Output <= a.options.MaxTokens {
		if a.units += *l.Input / UnitTokens; a.units > maxUnits {
			return errTooLarge
		}
		position = len(a.open)
		a.open = append(a.open, Request{
			After: c.after, Think: think, PromptTokens: *l.Input, OutputTokens: max(*l.Output, 1),
			Names: l.names(), FollowUp: c.records > 0, Agent: l.keyOf(l.Chain), Parent: l.keyOf(l.parent()),
		})
	} else {
		a.leftOutSoFar.add(*l.Input, *l.Output)
	}
	c.step(l, position, think)
	return nil
}

// chain returns the chain of l. A new chain begins after its parent's latest request, which is how
// the file shows what spawned it.
func (a *agents) chain(l *agentLine) *chain {
	c := a.chains[l.Chain]
	if c == nil {
		c = &chain{after: -1}
		if parent := a.chains[l.parent()]; parent != nil {
			c.after, c.carried = parent.after, parent.carried
		}
		a.chains[l.Chain] = c
	}
	return c
}

// close ends the session that is being read. It reports whether the limit allows more.
func (a *agents) close() bool {
	if a.options.Limit > 0 && a.kept+len(a.open) > a.options.Limit {
		a.open = nil
		a.leftOutSoFar = a.leftOut
		return false
	}
	a.leftOut = a.leftOutSoFar
	if len(a.open) > 0 {
		a.sessions = append(a.sessions, Session{Requests: a.open})
		a.kept += len(a.open)
	}
	a.open = nil
	return true
}

func (a *agents) end() (*Trace, error) {
	a.close()
	a.leftOut.Limit = a.options.MaxTokens
	switch {
	case len(a.sessions) > 0:
		return &Trace{Sessions: a.sessions, Lanes: a.options.Lanes, LeftOut: a.leftOut}, nil
	case a.leftOut.Requests > 0:
		return nil, fmt.Errorf("%w: all have over %d tokens, and up to %d: want a cache that holds them", errNothing, a.leftOut.Limit, a.leftOut.Longest)
	}
	return nil, errNothing
}

func (l *LeftOut) add(promptTokens, outputTokens int) {
	l.Requests++
	l.PromptTokens += promptTokens
	l.Longest = max(l.Longest, promptTokens+outputTokens)
}

const (
	agentBlock = 64 // tokens that one id stands for
	maxDepth   = 8  // nesting of sub-agents; the published file has one level
	maxID      = 1 << 48
	agentWant  = `want {"s": session, "t": s, "in": tokens, "out": tokens, "think": s, "api": s, "m": model, "h": [[first id, count], ...]}`
)

// agentLine is one request, or a session's header (Meta). A nil pointer marks a missing field.
// Think and API are optional.
type agentLine struct {
	Chain  string     `json:"s"` // session, or session/sN
	Meta   int        `json:"meta"`
	Block  int        `json:"bs"`
	At     *float64   `json:"t"` // since its chain began
	Input  *int       `json:"in"`
	Output *int       `json:"out"`
	Think  *float64   `json:"think"` // from the end of the previous request in its chain
	API    *float64   `json:"api"`   // how long it took
	Model  string     `json:"m"`
	Runs   [][]uint64 `json:"h"` // ids of the prompt's complete blocks, as (first, count)
}

func parseAgentLine(b []byte) (*agentLine, error) {
	l := new(agentLine)
	if err := json.Unmarshal(b, l); err != nil {
		return nil, fmt.Errorf("%s: %w", agentWant, err)
	}
	if l.root() == "" {
		return nil, fmt.Errorf("s: want a session's name, came %q", l.Chain)
	}
	if depth := strings.Count(l.Chain, "/"); depth > maxDepth {
		return nil, fmt.Errorf("s: want at most %d slashes, came %d", maxDepth, depth)
	}
	if l.Meta != 0 {
		return l, l.checkMeta()
	}
	return l, l.checkRequest()
}

func (l *agentLine) checkMeta() error {
	if l.Block != agentBlock {
		return fmt.Errorf("bs: want %d, came %d", agentBlock, l.Block)
	}
	return nil
}

func (l *agentLine) checkRequest() error {
	if err := checkTime("t", l.At, time.Second); err != nil {
		return err
	}
	if err := checkOptionalTime("think", l.Think, time.Second); err != nil {
		return err
	}
	if err := checkOptionalTime("api", l.API, time.Second); err != nil {
		return err
	}
	if err := checkInt("in", l.Input, 1, maxLength); err != nil {
		return err
	}
	if err := checkInt("out", l.Output, 0, maxLength); err != nil {
		return err
	}
	return l.checkRuns()
}

// checkRuns checks that there is exactly one id for each complete block.
func (l *agentLine) checkRuns() error {
	want, have := uint64(*l.Input/agentBlock), uint64(0)
	for i, r := range l.Runs {
		if len(r) != 2 || r[0] > maxID || r[1] < 1 || r[1] > want {
			return fmt.Errorf("h[%d]: want [first id, count] with a count of 1 to %d, came %v", i, want, r)
		}
		have += r[1]
	}
	if have != want {
		return fmt.Errorf("h: want %d ids for in %d, came %d", want, *l.Input, have)
	}
	return nil
}

// root is the session that a chain belongs to.
func (l *agentLine) root() string {
	root, _, _ := strings.Cut(l.Chain, "/")
	return root
}

// parent is the chain that spawned this one, "" for the session's own.
func (l *agentLine) parent() string { return l.Chain[:max(strings.LastIndexByte(l.Chain, '/'), 0)] }

// keyOf returns the key of a chain on the line's model, or 0 for no chain.
func (l *agentLine) keyOf(chain string) uint64 {
	if chain == "" {
		return 0
	}
	return mix(ring.Key(chain), ring.Key(l.Model))
}

// names hashes the prompt's block ids into one name for each complete unit. The hash starts from
// the session and the model, so prompts of different sessions or models share nothing.
func (l *agentLine) names() []uint64 {
	t := text{
		name:  mix(ring.Key(l.root()), ring.Key(l.Model)),
		names: make([]uint64, 0, *l.Input/UnitTokens),
	}
	for _, r := range l.Runs {
		for i := range r[1] {
			t.write(r[0]+i, agentBlock)
		}
	}
	return t.names
}
