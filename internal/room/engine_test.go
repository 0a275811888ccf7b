package room

import (
	"testing"
	"time"
)

func TestFitsGoesByTheScarcestResource(t *testing.T) {
	for name, c := range map[string]struct {
		engine Engine
		need   Need
		want   int
		by     Resource
	}{
		"the last one need not fit":        {Engine{Memory: 1000, Prompts: 750, Requests: 1}, Need{Prompt: 100}, 3, Memory},
		"among equals it must":             {Engine{Memory: 1000, Prompts: 750, Requests: 1}, Need{Prompt: 100, Rank: Equal}, 2, Memory},
		"full":                             {Engine{Memory: 1000, Prompts: 1000, Requests: 1}, Need{Prompt: 1}, 0, Memory},
		"the last class leaves headroom":   {Engine{Memory: 1000, Prompts: 750, Requests: 1}, Need{Prompt: 100, Rank: Last}, 0, Memory},
		"a middle class leaves less":       {Engine{Memory: 1000, Prompts: 750, Requests: 1}, Need{Prompt: 100, Rank: Middle}, 1, Memory},
		"less beside shared prefixes":      {Engine{Memory: 1000, Prompts: 750, Shared: 400, Requests: 9}, Need{Prompt: 100, Rank: Last}, 1, Memory},
		"but half of it at least":          {Engine{Memory: 1000, Prompts: 820, Shared: 800, Requests: 9}, Need{Prompt: 100, Rank: Last}, 0, Memory},
		"answers will grow":                {Engine{Memory: 1000, Prompts: 100, Answers: 800, Requests: 1}, Need{Prompt: 50, Answer: 100, Rank: Last}, 0, Memory},
		"a huge one beside a few chats":    {Engine{Memory: 1000, Prompts: 150, Requests: 3}, Need{Prompt: 5000, Rank: Last}, 1, Memory},
		"an empty engine takes any":        {Engine{Slots: 1}, Need{Rank: Last}, 1, Slots},
		"prefill holds the last class":     {Engine{Prefill: 300, Requests: 1}, Need{Prefill: 10, Rank: Last}, 0, Prefill},
		"slow steps need more of it":       {Engine{Prefill: 300, StepSeconds: 0.25, Requests: 1}, Need{Prefill: 100, Rank: Last}, 2, Prefill},
		"the first class passes a prefill": {Engine{Prefill: 10_000, Waiting: 1, Requests: 2}, Need{Prefill: 10_000, Rank: First}, 2, Prefill},
		"a backlog of prefill":             {Engine{Prefill: 10_000, Waiting: 1, Requests: 2}, Need{Prefill: 10}, 0, Prefill},
		"one that the engine denies":       {Engine{Prefill: 10_000, Requests: 2}, Need{Prefill: 10}, maxFits, Prefill},
		"slots":                            {Engine{Memory: 1000, Slots: 4, Requests: 3}, Need{Prompt: 1}, 1, Slots},
		"slots with headroom":              {Engine{Slots: 4, Requests: 3}, Need{Rank: Last}, 0, Slots},
		"learned slots may be too few":     {Engine{Slots: 4, SlotsAreLearned: true, Requests: 4}, Need{}, 2, Slots},
		"a later release's rank":           {Engine{Slots: 4, Requests: 3}, Need{Rank: 200}, 0, Slots},
	} {
		c.engine.PrefillRate = 1000
		if got, by := c.engine.Fits(c.need); got != c.want || by != c.by {
			t.Errorf("%s: %d fit by %s, want %d by %s", name, got, by, c.want, c.by)
		}
	}
}

func TestGaugeCorrectsTheBookedMemory(t *testing.T) {
	for name, c := range map[string]struct {
		engine     Engine
		usage      float64
		hasForeign bool
		// want is the used memory with prompts of 400 as at the reading, and wantLater with those of 200.
		want, wantLater float64
	}{
		"no gauge":                          {want: 0.4, wantLater: 0.2},
		"pictures":                          {usage: 0.8, want: 0.8, wantLater: 0.4},
		"foreign requests":                  {usage: 0.8, hasForeign: true, want: 0.8, wantLater: 0.6},
		"sliding windows":                   {usage: 0.1, want: 0.1, wantLater: 0.05},
		"a prompt in prefill":               {engine: Engine{Prefill: 350}, usage: 0.1, want: 0.4, wantLater: 0.2},
		"cached prompts wait":               {engine: Engine{Waiting: 3, Requests: 4}, usage: 0.1, want: 0.4, wantLater: 0.2},
		"a prompt waits for answers to end": {engine: Engine{Waiting: 1, Requests: 40, Prefill: 300}, usage: 0.9, want: 1.2, wantLater: 0.6},
	} {
		e := c.engine
		e.Memory = 1000
		e.Prompts = 400
		e.Gauge = e.ReadGauge(c.usage, c.hasForeign)
		got := e.UsedMemory()
		e.Prompts = 200
		if later := e.UsedMemory(); got != c.want || later != c.wantLater {
			t.Errorf("%s: %v and later %v are used, want %v and %v", name, got, later, c.want, c.wantLater)
		}
	}
}

func TestShareIsThatOfMemoryOrSlots(t *testing.T) {
	for want, e := range map[int]Engine{
		Units / 5: {Memory: 25_600, Slots: 10}, Units / 2: {Memory: 25_600, Slots: 2}, Units / 200: {Slots: 200}, Units / 100: {}, Units: {Memory: 1},
	} {
		if got := e.Share(5120); got != want {
			t.Errorf("%+v: a share of %d, want %d", e, got, want)
		}
	}
}

func TestRankDependsOnTheOtherClasses(t *testing.T) {
	three := Classes{}.With(1).With(5).With(9)
	got := [...]Rank{Classes{}.With(5).RankOf(5), three.RankOf(1), three.RankOf(5), three.LastRank(), Classes{}.LastRank(), Classes{}.With(5).With(5).RankOf(5)}
	if want := [...]Rank{Alone, First, Middle, Last, Alone, Equal}; got != want {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestLessPrefillHasMorePrecedence(t *testing.T) {
	none, some, much := Precedence(0, time.Minute), Precedence(time.Second, time.Minute), Precedence(time.Hour, time.Minute)
	if !(none == 1 && some < none && much < some && much > 0) {
		t.Errorf("got %v, %v and %v", none, some, much)
	}
}

func TestOnlyALoneTenantQueuesBeyondSlotsAndOnlyBeyondLearnedOnes(t *testing.T) {
	for _, c := range []struct {
		rank            Rank
		learned, queues bool
	}{{Alone, true, true}, {Alone, false, false}, {Equal, true, false}} {
		e := Engine{Memory: 1000, Slots: 4, SlotsAreLearned: c.learned, Requests: 8, PrefillRate: 1000}
		if got := e.FitsQueued(Need{Prompt: 10, Rank: c.rank}); (got > 0) != c.queues {
			t.Errorf("%+v: %d fit", c, got)
		}
	}
}
