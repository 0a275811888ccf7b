package combinations

import (
	"math"
	"sync"
	"time"
)

// chatPlan describes the users of the workload "conversations".
type chatPlan struct {
	count, turns int
	tokens       int // the length of the longest response
	// within is the time in which all conversations begin.
	within time.Duration
}

// drawConversations sets up many short conversations on a fleet with enough capacity for all.
func drawConversations(s *scenario, d dice) {
	s.setFleet(d.between(2, 3), calmProfile)
	s.chats = &chatPlan{count: 70, turns: d.between(2, 3), tokens: 3, within: 40 * time.Second}
	s.limitBodies()
	s.start(d, (*world).holdConversations)
}

var conversationFeatures = []feature{
	{"long-answers", 1.2, func(s *scenario, d dice) { // requests have to wait for slots
		s.chats = &chatPlan{count: 20, turns: 3, tokens: 16, within: 5 * time.Second}
		s.streaming = oneOf(d, 0, 0, 0.5)
		s.settings["max-active"], s.settings["queue-wait"] = 2, "8m"
		for _, e := range s.engines {
			e.profile.DecodeStep = 1500 * time.Millisecond
		}
	}},
	{"metered-team", 1.5, func(s *scenario, d dice) {
		s.addTenant("people")
		s.addTenant("metered").Limits = oneOf(d, limits{Requests: meteredLimit}, limits{Tokens: meteredLimit * meteredTokens})
		s.start(d, (*world).sendWithinRates)
	}},
}

func (w *world) holdConversations(d dice) {
	var people sync.WaitGroup
	defer people.Wait()
	for range w.chats.count {
		d := d.fork()
		people.Go(func() {
			c := &conversation{tenant: w.unlimitedTenant(), model: mainModel}
			if d.chance(0.3) {
				c.name = "chat-" + d.letters(8)
			}
			time.Sleep(d.duration(0, w.chats.within))
			text := d.words(d.between(4000, 8000))
			for range w.chats.turns {
				w.talk(d, c, text, d.between(w.chats.tokens/2+1, w.chats.tokens))
				text = d.words(100)
				time.Sleep(d.duration(time.Second, 3*time.Second))
			}
		})
	}
}

const (
	// A metered team sends meteredRate requests per second, and its limit is meteredLimit. Each
	// request has fewer than meteredTokens tokens.
	meteredRate, meteredLimit = 2, 3
	meteredTokens             = 300
)

func (w *world) sendWithinRates(d dice) {
	tenant := w.tenants[len(w.tenants)-1]
	var clients sync.WaitGroup
	defer clients.Wait()
	requests := 30 * meteredRate
	if w.has("long-answers") { // these requests share the queue with the slow ones
		requests = 4 * meteredRate
	}
	for range requests {
		time.Sleep(time.Second/meteredRate + d.duration(0, time.Millisecond))
		d := d.fork()
		clients.Go(func() { w.talk(d, &conversation{tenant: tenant, model: mainModel}, d.words(1000), 2) })
	}
}

// checkConversations checks the routing of a calm seed's conversations: the canary group gets its
// share, and follow-ups stay in their group and mostly on their engine.
func (w *world) checkConversations() {
	var begun, inTrial, followUps, moved int
	for _, r := range w.requests {
		v := w.answering(r)
		if v == nil || r.pinned {
			continue
		}
		if r.previous == nil {
			begun++
			if v.engine.keys["group"] == trialGroup {
				inTrial++
			}
		} else if before := w.answering(r.previous); before != nil {
			followUps++
			if before.engine != v.engine {
				moved++
			}
			if w.has("trial") && !w.has("new-share") {
				w.expect(promiseSide, before.engine.keys["group"] == v.engine.keys["group"], "%v\nafter %v", r, r.previous)
			}
		}
	}
	if w.has("trial") && !w.has("new-share") {
		w.expect(promiseShare, chanceOfCount(inTrial, begun, float64(w.share)/100) > 1e-8,
			"%d of %d conversations began in a trial with the share %d", inTrial, begun, w.share)
	}
	if w.chats != nil && !w.has("long-answers") {
		w.expectAtMost(promiseSameEngine, float64(moved), 0.2*float64(followUps), "of %d follow-ups, those that went to another engine", followUps)
	}
}

// chanceOfCount returns the binomial tail probability of k hits in n trials with probability p. It
// uses the smaller of the two tails.
func chanceOfCount(k, n int, p float64) float64 {
	logFactorial := func(n int) float64 {
		value, _ := math.Lgamma(float64(n + 1))
		return value
	}
	var below, above float64
	for i := range n + 1 {
		ways := math.Exp(logFactorial(n) - logFactorial(i) - logFactorial(n-i))
		exactly := ways * math.Pow(p, float64(i)) * math.Pow(1-p, float64(n-i))
		if i <= k {
			below += exactly
		}
		if i >= k {
			above += exactly
		}
	}
	return min(below, above)
}
