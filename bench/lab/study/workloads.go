package study

import (
	"fmt"
	"math"
	"math/rand/v2"
	"reflect"
	"slices"
	"time"

	"kvca/bench/sim/trace"
	"kvca/state/ring"
)

// open reads or generates a workload. Generated ones have one session a second.
func (o Options) open(k traceKey) (*trace.Trace, error) {
	switch k.workload {
	case "conversation":
		return trace.Open(o.Conversations, trace.Options{Seed: k.seed, Limit: k.limit})
	case "agent-recorded": // in their recorded order, with their whole pauses
		return trace.Open(o.Agents, trace.Options{Limit: k.limit})
	case "agent-busy":
		return trace.Open(o.Agents, trace.Options{Limit: k.limit, MaxThink: 10 * time.Second})
	case "agent-in-order":
		return trace.Open(o.Agents, trace.Options{Seed: k.seed, Limit: k.limit, MaxThink: agentThink})
	case wholeAgentsWorkload:
		return trace.Open(o.Agents, trace.Options{Limit: k.limit, MaxThink: time.Minute, MaxTokens: math.MaxInt32})
	case "chats-1":
		return chats(k.seed, 1), nil
	case "chats-20":
		return chats(k.seed, 20), nil
	case randomWorkload, namedAgentsWorkload:
		return randomTrace(k), nil
	case burstsWorkload:
		return generateBursts(k), nil
	case firstBurstWorkload:
		return generateFirstBurst(k), nil
	case longAgentsWorkload:
		return longAgents(k), nil
	case "burst":
		return burst(k.seed), nil
	case "agent":
		return o.openAgents(k, func(*trace.Request, uint64) {})
	case "agent-team":
		return o.openAgents(k, shareSystemPrompt)
	case "agent-stamped":
		return o.openAgents(k, changeFirstLine)
	case "fleet":
		// Short conversations, so that a fleet of 240 is busier with answers than with prompts.
		return trace.Tenants(trace.TenantOptions{
			Seed: k.seed, Tenants: 200, SystemTokens: 1000, Rate: 1, Duration: fleetSessions * 3 * time.Minute,
			Turns: 4, Think: 5 * time.Second, QuestionTokens: 100, AnswerTokens: 400,
		}), nil
	case "ladder-73":
		l := trace.Ladder73
		l.Seed, l.Rate, l.Duration = k.seed, 1, 20*time.Minute
		t := trace.Ladder(l)
		t.Sessions = t.Sessions[:min(k.limit, len(t.Sessions))]
		return t, nil
	}
	if slice := slices.Index(agentSlices, k.workload); slice >= 0 {
		return o.openSlice(slice)
	}
	if t := generateAnswers(k); t != nil {
		return t, nil
	}
	if t := generateSharedFleet(k); t != nil {
		return t, nil
	}
	if t := generateMixed(k); t != nil {
		return t, nil
	}
	for _, c := range climbs {
		if c.workload == k.workload {
			c.ladder.Seed = k.seed
			return trace.Climb(c.ladder, c.stages), nil
		}
	}
	for _, t := range trace.TenantWorkloads {
		if t.Name == k.workload {
			t.Seed, t.Rate, t.Duration = k.seed, 1, time.Duration(float64(t.Duration)*t.Rate)
			return trace.Tenants(t), nil
		}
	}
	return nil, fmt.Errorf("no workload is called %q", k.workload)
}

// isRecorded reports whether a workload is one of the two recorded traces that promises name.
func isRecorded(workload string) bool { return workload == "conversation" || workload == "agent" }

// chats are some 300 conversations that begin with one of so many system prompts.
func chats(seed uint64, systemPrompts int) *trace.Trace {
	return trace.Tenants(trace.TenantOptions{Seed: seed, Tenants: systemPrompts, SystemTokens: 2000, Rate: 1, Duration: 5 * time.Minute})
}

// burst has 400 questions about a new document within 20 s, amid chats.
func burst(seed uint64) *trace.Trace {
	return trace.Burst(trace.BurstOptions{
		Background: trace.TenantOptions{Seed: seed, Tenants: 20, SystemTokens: 2000, Rate: 1, Duration: 2 * time.Minute},
		At:         time.Minute, Over: 20 * time.Second, Requests: 400, PrefixTokens: 16_000, QuestionTokens: 100, OutputTokens: 100,
	})
}

// fleetSessions a second make 820 requests, as in SMG's largest published run.
const fleetSessions = 205

// agentThink bounds the think times of agents. Some of those recorded are nights,
// after which a session says nothing about routing; with them most lanes sleep.
const agentThink = 5 * time.Minute

// openAgents reads the agent sessions in an order that the seed decides, and edits the n-th request.
func (o Options) openAgents(k traceKey, edit func(r *trace.Request, n uint64)) (*trace.Trace, error) {
	t, err := trace.Open(o.Agents, trace.Options{Limit: k.limit, MaxThink: agentThink})
	if err != nil {
		return nil, err
	}
	rand.New(rand.NewPCG(k.seed, 0)).Shuffle(len(t.Sessions), reflect.Swapper(t.Sessions))
	n := uint64(0)
	for _, s := range t.Sessions {
		for i := range s.Requests {
			n++
			edit(&s.Requests[i], n)
		}
	}
	return t, nil
}

// agentSlices are the first sliceTurns requests of sliceSessions recorded agents each.
var agentSlices = []string{"agent-slice-1", "agent-slice-2", "agent-slice-3"}

const sliceSessions, sliceTurns = 20, 40

// openSlice reads one of agentSlices. A trace with too few sessions repeats its first ones.
func (o Options) openSlice(slice int) (*trace.Trace, error) {
	t, err := trace.Open(o.Agents, trace.Options{MaxThink: agentThink})
	if err != nil {
		return nil, err
	}
	all := t.Sessions
	t.Sessions = nil
	for i := range min(sliceSessions, len(all)) {
		s := all[(slice*sliceSessions+i)%len(all)]
		s.Requests = slices.Clone(s.Requests[:min(sliceTurns, len(s.Requests))])
		t.Sessions = append(t.Sessions, s)
	}
	return t, nil
}

// shareSystemPrompt makes the first 30 kB of all prompts the same.
func shareSystemPrompt(r *trace.Request, _ uint64) {
	for i := range min(len(r.Names), 30_000/trace.BytesPerToken/trace.UnitTokens) {
		r.Names[i] = ring.Mix(uint64(i) + 1)
	}
}

// changeFirstLine makes each prompt differ from its start.
func changeFirstLine(r *trace.Request, n uint64) {
	for i := range r.Names {
		r.Names[i] = ring.Mix(r.Names[i] + n)
	}
}

// shuffleFirstSessions lets the seed order the sessions that start in the same instant. The order of their
// first prompts changes the mean TTFT of a whole run by several percent. One node would take them in the
// file's order under every seed, and a cluster in any.
func shuffleFirstSessions(t *trace.Trace, seed uint64) {
	t.Sessions = slices.Clone(t.Sessions)
	rand.New(rand.NewPCG(seed, 0)).Shuffle(min(t.Lanes, len(t.Sessions)), reflect.Swapper(t.Sessions))
}

// paced is the trace at a rate. Requests are shared with base; clients' think
// times stay as they are, since it is more clients that press harder, not faster
// ones.
func paced(base *trace.Trace, rate float64) *trace.Trace {
	t := *base
	if t.Lanes > 0 {
		t.Lanes = max(int(rate+0.5), 1)
		return &t
	}
	t.Sessions = make([]trace.Session, len(base.Sessions))
	for i, s := range base.Sessions {
		t.Sessions[i] = trace.Session{Start: time.Duration(float64(s.Start) / rate), Requests: s.Requests}
	}
	return &t
}
