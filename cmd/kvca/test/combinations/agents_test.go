package combinations

import (
	"fmt"
	"regexp"
	"strconv"
	"sync"
	"time"
)

// agentPlan describes a workload of agents. Together their contexts are twice as large as the KV
// caches of the engine group that serves them.
type agentPlan struct {
	tenant       *tenantSpec
	count, bytes int
	tokens       int // the length of a response
	pause        time.Duration
	system       string // their common system prompt, or ""
	// pays is true if session admission should help, because the agents' pauses are well below two
	// fifths of the refill time (the time to prefill a whole KV cache). If it is false, the pauses
	// are far above that threshold.
	pays bool
	// judged is the period whose turns are checked. The agents stop at its end. Features that
	// change the setup do so earlier, at changeTime.
	judged span
}

const changeTime = 15 * time.Second

// drawBusyAgents sets up agents that pause for 0.2 s, on engines with a refill time of 9 s.
func drawBusyAgents(s *scenario, d dice) {
	profile := calmProfile
	profile.KVTokens, profile.PerPromptToken = 22_000, 400*time.Microsecond
	s.setFleet(d.between(1, 2), profile)
	s.agents = &agentPlan{
		count: 10 * len(s.engines), bytes: 16_000, tokens: 6, pause: 200 * time.Millisecond,
		pays: true, judged: span{50 * time.Second, 75 * time.Second},
	}
	s.startAgents(d)
}

// drawPausingAgents sets up agents that pause for 1.2 s, on an engine with a refill time of 0.2 s.
func drawPausingAgents(s *scenario, d dice) {
	profile := calmProfile
	profile.KVTokens, profile.PerPromptToken = 48_000, 4*time.Microsecond
	profile.PrefillStep, profile.DecodeStep = 5*time.Millisecond, 5*time.Millisecond
	s.setFleet(1, profile)
	s.agents = &agentPlan{count: 10, bytes: 38_000, tokens: 2, pause: 1200 * time.Millisecond, judged: span{20 * time.Second, 25 * time.Second}}
	s.startAgents(d)
}

func (s *scenario) startAgents(d dice) {
	s.settings["session-wait"] = "4m"
	s.streaming = 1 // nodes learn the prefill speed from the time to first token
	s.agents.tenant = s.addTenant("agents")
	s.start(d, (*world).runCalmAgents)
}

var agentFeatures = []feature{
	{"new-share", 1, func(s *scenario, d dice) {
		if !s.has("trial") {
			drawTrial(s, d)
		}
		s.change(d, func(w *world) { w.setShare(100 - w.share) })
	}},
	{"new-engine", 1, func(s *scenario, d dice) { // it joins the group on which the agents start
		e := s.addEngineLike(s.engines[0])
		e.addedLater = true
		if s.share == 100 {
			e.keys["group"] = trialGroup
		}
		s.change(d, func(w *world) {
			for _, e := range w.fleet {
				e.removed = false
			}
		})
	}},
	{"new-tenant", 1.5, func(s *scenario, d dice) {
		s.addTenant("calls")
		s.start(d, (*world).sendSingleCalls)
	}},
	{"tools", 2, func(*scenario, dice) {}}, // see sendSingleCalls
	// On a hybrid model, each call needs a recurrent state or sliding windows, which take about 10
	// % of these small caches. At the usual rate the calls would evict every prompt, so
	// sendSingleCalls slows down there unless the seed has this feature.
	{"many-calls", 2, func(*scenario, dice) {}},
	{"default-wait", 1.5, func(s *scenario, d dice) {
		s.agents.system = d.words(shortSystemBytes)
		delete(s.settings, "session-wait")
		if s.agents.pays {
			s.agents.judged = span{s.agents.judged.from + measuringTime, s.agents.judged.to + measuringTime}
		}
	}},
	{"no-wait", 0.5, func(s *scenario, d dice) {
		s.agents.system = d.words(shortSystemBytes)
		s.settings["session-wait"] = "0s"
	}},
}

// shortSystemBytes is the length of a system prompt that still gets cache hits while the agents
// thrash. Without any hit, status would conclude that the engine's prefix caching is off.
const shortSystemBytes = 600

// measuringTime is long enough for every node of a small cluster to detect that busy agents thrash.
const measuringTime = time.Minute

// holdsAgents reports whether session admission may queue the agents' turns. With --session-wait
// auto, it does so only if stream keep-alives are enabled.
func (w *world) holdsAgents() bool {
	return !w.has("no-wait") && !(w.has("default-wait") && w.ever("stream-keepalive", "0s"))
}

// change edits the nodes' files at changeTime.
func (s *scenario) change(d dice, edit func(*world)) {
	s.start(d, func(w *world, d dice) {
		time.Sleep(changeTime + d.duration(0, time.Second))
		w.locked(func() { edit(w) })
		w.writeFiles()
	})
}

func (w *world) runCalmAgents(d dice) {
	plan := w.agents
	var agents sync.WaitGroup
	defer agents.Wait()
	for i := range plan.count {
		d := d.fork()
		agents.Go(func() {
			c := &conversation{tenant: plan.tenant, model: mainModel, name: fmt.Sprint("agent-", i), system: plan.system, namesTimeout: true}
			time.Sleep(d.duration(0, 2*time.Second))
			for text := d.words(plan.bytes); w.now() < plan.judged.to; text = d.words(10) {
				w.talk(d, c, text, plan.tokens)
				time.Sleep(d.duration(plan.pause*3/4, plan.pause*5/4))
			}
		})
	}
}

// sendSingleCalls sends short questions that share one system prompt. They have no follow-up, and
// need almost no KV cache.
func (w *world) sendSingleCalls(d dice) {
	common := d.words(17_000)
	members := map[string]any{"max_tokens": 1, "stream": false, "stream_options": nil}
	if w.has("tools") {
		members["tools"] = []any{map[string]any{"type": "function", "function": map[string]any{"name": "label"}}}
	}
	longestPause := 300 * time.Millisecond
	if w.has("hybrid") && !w.has("many-calls") {
		longestPause *= 10
	}
	var clients sync.WaitGroup
	defer clients.Wait()
	for time.Sleep(changeTime); w.now() < w.agents.judged.to; time.Sleep(d.duration(0, longestPause)) {
		d := d.fork()
		clients.Go(func() {
			r := w.newRequest(d)
			r.tenant = w.tenants[len(w.tenants)-1]
			r.system = common
			r.setPrompt(d, chatAPI, []string{d.words(20)}, members)
			w.send(d, r)
		})
	}
}

var (
	promptTokens = regexp.MustCompile(`"prompt_tokens": ?(\d+)`)
	cachedTokens = regexp.MustCompile(`"cached_tokens": ?(\d+)`)
)

// count returns a token count from the usage in an engine's response, or 0 if it is missing.
func (v *visit) count(member *regexp.Regexp) float64 {
	match := member.FindSubmatch(v.answer)
	if match == nil {
		return 0
	}
	n, _ := strconv.ParseFloat(string(match[1]), 64)
	return n
}

// checkAgents checks that --session-wait queues turns only where that helps, and then keeps prompts
// cached. Without it, agents evict each other and nearly all prompt tokens are recomputed.
func (w *world) checkAgents() {
	plan := w.agents
	if plan == nil {
		return
	}
	var prompts, cached float64
	isHeld := plan.pays && w.holdsAgents()
	for _, r := range w.requests {
		v := w.answering(r)
		if v == nil || r.tenant != plan.tenant || r.fresh {
			continue
		}
		if plan.judged.contains(v.from) {
			prompts += v.count(promptTokens)
			cached += v.count(cachedTokens)
		}
		if wait := (span{r.from, v.from}); !isHeld && wait.overlaps(plan.judged) {
			w.expectAtMost(promiseNotHeld, wait.within(plan.judged), 1, "seconds for which it was held within %v: %v", plan.judged, r)
		}
	}
	w.expect(promiseAgentsGoOn, prompts > 0, "no turn of an agent began from %v", plan.judged)
	callsFillCaches := w.has("hybrid") && w.has("new-tenant") && w.has("many-calls")
	if isHeld && !callsFillCaches {
		w.expectAtMost(promiseCached, 1-cached/max(prompts, 1), 0.7, "the part of the agents' %.0f prompt tokens that was computed from %v", prompts, plan.judged)
	}
}
