package combinations

import (
	"fmt"
	"slices"
	"time"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/test/nodetest"
)

// workload is the traffic of a calm seed, in which no engine fails and no client exceeds a limit.
type workload struct {
	feature
	// takes lists the features that may be combined with this workload, in addition to takenByAll.
	takes []string
}

// workloads lists the workloads of calm seeds. Each is chosen in proportion to its odds.
var workloads = []workload{
	{feature{"backlog", 6, drawBacklog}, []string{
		"trial", "engine-weights", "small-engines", "team-weights", "classes", "late-teams", "reserved-team", "idle-reserves",
		"adapter-team", "old-turns", "follow-ups", "stored-turns", "team-person", "flex-team", "policy", "picker",
	}},
	{feature{"conversations", 3, drawConversations}, []string{"trial", "no-metrics", "long-answers", "metered-team", "picker", "cpu-tier", "long-replies"}},
	{feature{"busy-agents", 3, drawBusyAgents}, []string{"trial", "new-share", "new-engine", "new-tenant", "many-calls", "tools", "picker", "default-wait", "no-wait"}},
	{feature{"pausing-agents", 1, drawPausingAgents}, []string{"trial", "default-wait"}},
	{feature{"full-engines", 2, drawFullEngines}, []string{
		"chats-first", "full-adapter", "shared-documents", "chat-time-per-token", "team-weights", "idle-reserves", "policy", "picker",
	}},
	{feature{"peak", 2, drawPeak}, []string{"named-timeouts", "patient-batch", "picker"}},
}

var takenByAll = []string{"cluster", "network-delay", "sglang", "discovery", "keepalive", "edge", "engine-priority", "cluster-secret", "operator", "large-pools", "joined-nodes", "hybrid"}

// calmFeatures are applied after the workload, and before the features that rough seeds use too.
var calmFeatures = slices.Concat([]feature{
	{"trial", 1.5, drawTrial},
	{"engine-weights", 1, func(s *scenario, d dice) { oneOf(d, s.engines...).keys["weight"] = 2 }},
	{"no-metrics", 1.8, func(s *scenario, _ dice) {
		for _, e := range s.engines {
			e.lacks = "/metrics"
		}
	}},
}, backlogFeatures, conversationFeatures, agentFeatures, peakFeatures, fullFeatures)

// clashes maps a feature to the features that it conflicts with. A seed skips the feature if it has
// already drawn one of those.
var clashes = map[string][]string{
	// With these features, a team's backlog can outlast the short --queue-wait of old-turns.
	"old-turns": {"trial", "late-teams", "reserved-team", "idle-reserves", "adapter-team"},
	"flex-team": {"old-turns"},
	// Both features set --session-wait.
	"no-wait": {"default-wait"},
	// With the picker and --session-wait auto, only half of the turns could be queued, so chance
	// would decide whether any is.
	"picker": {"default-wait"},
	// Both features set the duration of a decode step.
	"long-replies": {"long-answers"},
	// Together these features could reserve all slots.
	"adapter-team": {"reserved-team", "trial"},
}

func workloadFeatures() (list []feature) {
	for _, w := range workloads {
		list = append(list, w.feature)
	}
	return list
}

func isWorkload(name string) bool {
	return slices.ContainsFunc(workloads, func(w workload) bool { return w.name == name })
}

// drawCalmFeatures returns a random workload and some of the features that suit it.
func drawCalmFeatures(d dice) []string {
	var lots []workload
	for _, w := range workloads {
		lots = append(lots, slices.Repeat([]workload{w}, int(w.odds))...)
	}
	w := oneOf(d, lots...)
	names := []string{w.name}
	isDrawn := func(name string) bool { return slices.Contains(names, name) }
	for _, f := range features {
		chance := 0.0
		switch {
		case slices.ContainsFunc(clashes[f.name], isDrawn):
		case slices.Contains(w.takes, f.name):
			chance = 0.3
		case slices.Contains(takenByAll, f.name):
			chance = 0.12
		}
		if d.chance(chance * f.odds) {
			names = append(names, f.name)
		}
	}
	return names
}

// calmProfile is an engine whose cache holds all prompts, and whose steps take the same time under
// any load.
var calmProfile = engine.Profile{
	Name: "calm", PrefillStep: calmStep, DecodeStep: calmStep, PerPromptToken: 50 * time.Microsecond,
	KVTokens: 400_000, TokenBytes: 128 << 10, BlockTokens: 64, MaxBatchedTokens: 8192, MaxSeqs: 256,
}

const calmStep = 250 * time.Millisecond

// setFleet replaces the scenario's engines.
func (s *scenario) setFleet(count int, profile engine.Profile) {
	s.engines = nil
	for range count {
		e := s.addEngine(mainModel)
		e.profile, e.context = profile, profile.KVTokens
	}
}

// addEngineLike adds an engine with the same model, profile and context length as other.
func (s *scenario) addEngineLike(other *engineSpec) *engineSpec {
	e := s.addEngine(other.model)
	e.profile, e.context = other.profile, other.context
	return e
}

// drawTrial adds a canary group with a share of the traffic. With agents, the share is 0 or 100, so
// that all agents use one group and their number matches that group's caches.
func drawTrial(s *scenario, d dice) {
	share := oneOf(d, 10, 50, 90)
	size := d.between(1, 2)
	if s.agents != nil {
		share = oneOf(d, 0, 100)
		size = len(s.engines)
	}
	for range size {
		s.addEngineLike(s.engines[0]).keys["group"] = trialGroup
	}
	s.setShare(share)
}

func (s *scenario) setShare(percent int) {
	s.share = percent
	s.settings["group-share"] = []string{fmt.Sprint(trialGroup, "=", percent)}
}

func (s *scenario) addTenant(name string) *tenantSpec {
	t := &tenantSpec{Name: name, Keys: []string{nodetest.KeyHash(name)}, Class: 5}
	s.tenants = append(s.tenants, t)
	return t
}

// conversation is a client that sends one turn after another.
type conversation struct {
	sender
	tenant *tenantSpec
	model  string
	name   string // the session ID, or ""
	system string // its system prompt; "" for none
	// namesTimeout makes the client send its timeout in a header.
	namesTimeout bool
	turns        []string
	last         *request
}

// talk sends the conversation's next turn. It asks for the given number of output tokens, and for
// the engine's usage counts.
func (w *world) talk(d dice, c *conversation, text string, tokens int) *request {
	r := w.newRequest(d)
	r.tenant, r.model, r.previous = c.tenant, c.model, c.last
	r.sender = c.sender
	r.system = c.system
	if c.name != "" {
		r.header.Set("X-Session-Id", c.name)
	}
	if c.namesTimeout {
		r.header.Set(timeoutHeader, fmt.Sprint(patience.Seconds()))
	}
	members := map[string]any{"max_tokens": tokens, "stream": false, "stream_options": nil}
	if d.chance(w.streaming) {
		members["stream"], members["stream_options"] = true, map[string]bool{"include_usage": true}
	}
	r.setPrompt(d, chatAPI, append(c.turns, text), members)
	w.send(d, r)
	c.turns = append(c.turns, fmt.Sprintf("%s #%d#", text, r.number), r.answerText())
	c.last = r
	return r
}

// checkCalm runs the checks that need a fleet without faults.
func (w *world) checkCalm() {
	w.checkNoBlame()
	for _, r := range w.requests {
		p := promiseCalm
		if r.tenant != nil && r.tenant.Limits != (limits{}) {
			p = promiseWithinRates
		}
		w.expect(p, r.succeeded && len(r.visits) == 1 || r.left(), "%v", r)
	}
	if w.surge != nil { // the other checks can't handle clients that disconnect
		w.checkPeak()
		return
	}
	if w.full != nil {
		w.checkFullEngines()
	}
	w.checkQueue()
	w.checkConversations()
	w.checkAgents()
}
