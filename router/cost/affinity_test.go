package cost

import (
	"testing"

	"kvca/router/estimate"
	"kvca/state/session"
)

// stays reports whether the first of two candidates is the cheaper one.
func stays(in Input) bool {
	in.Weights = Weights{ActiveBytes: 512, NovelFactor: 4, Busy: 0.45, Interference: 0.25, FanHalf: 1, SlotWait: 0.5}
	in.Model = estimate.Snapshot{PrefillRate: 20_000, StepSeconds: 0.02, ContextShare: 0.0005}
	in.Residents = make([]session.Residents, 2)
	in.Candidates[0].Slowness, in.Candidates[1].Slowness = 1, 1
	var p Prices
	p.Price(&in)
	terms, difference := p.Terms(), 0.0
	for term := range termCount {
		difference += terms[0][term] - terms[1][term]
	}
	return difference < 0
}

func TestSoonerStartWinsAgainstAnIdleBackend(t *testing.T) {
	const prompt = 48_000 // 2.4 s of prefill
	for wait, want := range map[float64]bool{2: true, 3: false} {
		got := stays(Input{
			Request: Request{Bytes: prompt}, Prefix: Prefix{Longest: prompt}, Session: Session{Home: -1},
			Candidates: []Candidate{{Held: prompt, Active: 1, Slots: 1, SecondsPerSlot: wait}, {Slots: 1}},
		})
		if got != want {
			t.Errorf("with a wait of %v s, the request stays: %t", wait, got)
		}
	}
}

func TestOnlyAnAgentStaysForAPrefixThatAllBackendsHold(t *testing.T) {
	const document = 100_000
	for _, agent := range []bool{true, false} {
		got := stays(Input{
			Request: Request{Bytes: document + 100, FollowUp: true}, Prefix: Prefix{Longest: document, Shared: document, Sharers: 50},
			Session:    Session{Agent: agent, Continues: true},
			Candidates: []Candidate{{Held: document, Active: 6}, {Held: document, Active: 4}},
		})
		if got != agent {
			t.Errorf("agent: %t, stays at the busier backend: %t", agent, got)
		}
	}
}

func TestConversationDoesNotStayWhereRunningRequestsOverwriteIt(t *testing.T) {
	const prompt = 2000
	in := Input{
		Weights: Weights{ActiveBytes: 512}, Request: Request{Bytes: prompt + 100, FollowUp: true}, Prefix: Prefix{Longest: prompt},
		Candidates: []Candidate{{Held: prompt, Active: 9, Room: 7}, {}},
	}
	var p Prices
	p.Price(&in)
	if terms := p.Terms(); terms[0][Sessions] != terms[1][Sessions] {
		t.Errorf("staying costs %v, and leaving %v", terms[0][Sessions], terms[1][Sessions])
	}
}

func TestOnlyAnUnusedBackendAttractsASessionThatOthersEvict(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*Input)
		draws  bool
	}{
		"an empty cache":            {func(*Input) {}, true},
		"a home of unknown size":    {func(in *Input) { in.Session.HomeBytes = 0 }, false},
		"one with a short chat":     {func(in *Input) { in.Residents[1].Sessions = 0.5 }, false},
		"one with a question":       {func(in *Input) { in.Candidates[1].Active = 1 }, false},
		"only the end is missing":   {func(in *Input) { in.Candidates[0].Held = 58_000 }, false},
		"the client cut the prompt": {func(in *Input) { in.Residents[0].Bytes = 20_000 }, false},
		"it fills its cache alone":  {func(in *Input) { in.Residents[0], in.Session.HomeBytes = session.Residents{}, 61_000 }, false},
		"they share a document":     {func(in *Input) { in.Prefix.Shared = 40_000 }, false},
	} {
		in := Input{
			Weights: Weights{NovelFactor: 4}, Model: estimate.Snapshot{ChatsGoOn: 0.9},
			Request: Request{Bytes: 61_000, FollowUp: true}, Session: Session{Continues: true, LastBytes: 60_000, HomeBytes: 100_000},
			Candidates: []Candidate{{Held: 40_000}, {}},
			Residents:  []session.Residents{{Sessions: 1, Bytes: 60_000}, {}},
		}
		c.change(&in)
		var p Prices
		p.prepare(&in)
		costs := make([]float64, 2)
		priceVacant(&p, costs)
		if costs[0] < costs[1] || (costs[0] > costs[1]) != c.draws {
			t.Errorf("%s: staying costs %v, and leaving %v", name, costs[0], costs[1])
		}
	}
}

// priceOf returns what one rule charges on each candidate.
func priceOf(price func(*Prices, []float64), in Input) []float64 {
	in.Weights = Weights{ActiveBytes: 512, NovelFactor: 4, Interference: 0.25}
	for i := range in.Candidates {
		in.Candidates[i].Slowness = 1
	}
	var p Prices
	p.Price(&in)
	costs := make([]float64, len(in.Candidates))
	price(&p, costs)
	return costs
}

func TestOnlyAnAgentThatLostItsCacheAvoidsAWorkingCache(t *testing.T) {
	const prompt = 400_000
	for name, c := range map[string]struct {
		isAgent bool
		held    int64
		spares  bool
	}{
		"a lost agent":   {isAgent: true, spares: true},
		"a cached agent": {isAgent: true, held: prompt - 1000},
		"a lost chat":    {},
	} {
		costs := priceOf(priceWorkingCache, Input{
			Request: Request{Bytes: prompt, FollowUp: true}, Session: Session{Agent: c.isAgent, Continues: true},
			Candidates: []Candidate{{Held: c.held, Pressure: 1, Kept: 0.1, Missed: 0.9}, {Pressure: 1, Kept: 0.9, Missed: 0.1}, {Kept: 0.9}},
			Residents:  make([]session.Residents, 3),
		})
		if costs[1] > costs[0] != c.spares || costs[2] != 0 {
			t.Errorf("%s pays %v where the cache misses, hits, and has room", name, costs)
		}
	}
}

func TestLostAgentsDoNotGatherWhileTheCachesHoldNearlyAll(t *testing.T) {
	for missedElsewhere, gathers := range map[float64]bool{0.03: false, 0.2: true} {
		candidates := []Candidate{{Pressure: 1, Kept: 0.6, Missed: 0.4}}
		for range 7 {
			candidates = append(candidates, Candidate{Pressure: 1, Kept: 1 - missedElsewhere, Missed: missedElsewhere})
		}
		costs := priceOf(priceWorkingCache, Input{
			Request: Request{Bytes: 400_000, FollowUp: true}, Session: Session{Agent: true, Continues: true},
			Candidates: candidates, Residents: make([]session.Residents, len(candidates)),
		})
		if costs[1] > costs[0] != gathers {
			t.Errorf("one engine misses 0.4 and the others %v, and a lost agent pays %v", missedElsewhere, costs)
		}
	}
}

func TestLaterTurnsCountRequestsThatWaitForASlot(t *testing.T) {
	const context = 400_000
	for queued, moves := range map[int64]bool{0: true, 30: false} {
		active := 10 + queued
		costs := priceOf(priceLaterTurns, Input{
			Request: Request{Bytes: context, Context: context, OutputTokens: 500, FollowUp: true},
			Session: Session{Agent: true, Continues: true, LastBytes: context - 1000},
			Model:   estimate.Snapshot{ContextShare: 0.001, AgentsGoOn: 0.9},
			Candidates: []Candidate{
				{Held: context, Active: 25, KnownContexts: 25, ContextBytes: 25 * context},
				{Slots: 10, Active: active, KnownContexts: active, ContextBytes: active * context},
			},
			Residents: []session.Residents{{Sessions: 60, Bytes: 60 * context}, {Sessions: 45, Bytes: 45 * context}},
		})
		if costs[0] > costs[1] != moves {
			t.Errorf("with %d requests in the other backend's queue, the later turns cost %v", queued, costs)
		}
	}
}

// hotPrefix returns a question about a document that 30 others have asked about. The only backend
// that has the document runs eight requests.
func hotPrefix() Input {
	const document = 160_000
	return Input{
		Request: Request{Bytes: document + 500, OutputTokens: 200, Context: document}, Session: Session{Home: -1},
		Prefix:     Prefix{Longest: document, Shared: document, Sharers: 30},
		Candidates: []Candidate{{Held: document, Active: 8, KnownContexts: 8, ContextBytes: 8 * document}, {}},
	}
}

func TestDocumentIsCopiedOnlyIfItsQuestionsAreFrequent(t *testing.T) {
	for idleSeconds, want := range map[float64]bool{0.05: false, 20: true} {
		in := hotPrefix()
		in.Prefix.IdleSeconds = idleSeconds
		if got := stays(in); got != want {
			t.Errorf("with a question every %v s, the request stays: %t", idleSeconds, got)
		}
	}
}

func TestCopyMustGainTwiceAsMuchOnAHybridModel(t *testing.T) {
	for _, needsCheckpoint := range []bool{false, true} {
		in := hotPrefix()
		in.Prefix.IdleSeconds, in.Prefix.NeedsCheckpoint = 1.8, needsCheckpoint
		if got := stays(in); got != needsCheckpoint {
			t.Errorf("with checkpoints %t, the request stays: %t", needsCheckpoint, got)
		}
	}
}
