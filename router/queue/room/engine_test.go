package room

import (
	"testing"
	"time"
)

func TestFitsDependsOnTheScarcestResource(t *testing.T) {
	for name, c := range map[string]struct {
		engine Engine
		need   Need
		want   int
		by     Resource
	}{
		"the last one need not fit":        {Engine{Memory: 1000, Prompts: 750, Sequences: 1}, Need{Prompt: 100}, 3, Memory},
		"among equals it must":             {Engine{Memory: 1000, Prompts: 750, Sequences: 1}, Need{Prompt: 100, Priority: Equal}, 2, Memory},
		"full":                             {Engine{Memory: 1000, Prompts: 1000, Sequences: 1}, Need{Prompt: 1}, 0, Memory},
		"the last class leaves headroom":   {Engine{Memory: 1000, Prompts: 790, Sequences: 1}, Need{Prompt: 100, Priority: Last}, 0, Memory},
		"a middle class leaves less":       {Engine{Memory: 1000, Prompts: 790, Sequences: 1}, Need{Prompt: 100, Priority: Middle}, 1, Memory},
		"less beside shared prefixes":      {Engine{Memory: 1000, Prompts: 750, Shared: 400, Sequences: 9}, Need{Prompt: 100, Priority: Last}, 1, Memory},
		"but half of it at least":          {Engine{Memory: 1000, Prompts: 820, Shared: 800, Sequences: 9}, Need{Prompt: 100, Priority: Last}, 0, Memory},
		"answers will grow":                {Engine{Memory: 1000, Prompts: 100, Answers: 800, Sequences: 1}, Need{Prompt: 50, Answer: 100, Priority: Last}, 0, Memory},
		"a huge one beside a few chats":    {Engine{Memory: 1000, Prompts: 150, Sequences: 3}, Need{Prompt: 5000, Priority: Last}, 1, Memory},
		"an empty engine takes any":        {Engine{Slots: 1}, Need{Priority: Last}, 1, Slots},
		"prefill holds the last class":     {Engine{Prefill: 300, Sequences: 1}, Need{Prefill: 10, Priority: Last}, 0, Prefill},
		"each rank gets a prompt":          {Engine{Replicas: 4, Prefill: 5000, Sequences: 1}, Need{Prefill: 5000, Priority: Last}, 3, Prefill},
		"each choice takes a slot":         {Engine{Slots: 48, Sequences: 16}, Need{Sequences: 8, Priority: Last}, 2, Slots},
		"more choices than slots":          {Engine{Slots: 48, Sequences: 2}, Need{Sequences: 99, Priority: Last}, 1, Slots},
		"foreign load counts as half":      {Engine{Slots: 8, Sequences: 1, Foreign: 50}, Need{}, 3, Slots},
		"foreign memory too":               {Engine{Memory: 1000, Sequences: 1, gauge: gauge{foreign: 990}}, Need{Prompt: 100}, 5, Memory},
		"all must fit or all fail":         {Engine{Memory: 1000, FailsWhenFull: true, Prompts: 50, Answers: 50, Sequences: 1}, Need{Prompt: 800, Answer: 90}, 0, Memory},
		"they enter one by one":            {Engine{Memory: 1000, FailsWhenFull: true, Sequences: 1}, Need{Prompt: 10}, 1, Memory},
		"the first class passes a prefill": {Engine{Prefill: 10_000, hasQueue: true, Sequences: 2}, Need{Prefill: 10_000, Priority: First}, 2, Prefill},
		"a backlog of prefill":             {Engine{Prefill: 10_000, hasQueue: true, Sequences: 2}, Need{Prefill: 10}, 0, Prefill},
		"one that the engine denies":       {Engine{Prefill: 10_000, Sequences: 2}, Need{Prefill: 10}, maxFits, Prefill},
		"slots":                            {Engine{Memory: 1000, Slots: 4, Sequences: 3}, Need{Prompt: 1}, 1, Slots},
		"slots with headroom":              {Engine{Slots: 4, Sequences: 3}, Need{Priority: Last}, 0, Slots},
		"learned slots may be too few":     {Engine{untold: slotBounds{ceiling: 4}, Sequences: 4}, Need{Priority: Equal}, 2, Slots},
		"a later release's priority":       {Engine{Slots: 4, Sequences: 3}, Need{Priority: 200}, 0, Slots},
	} {
		c.engine.PrefillRate = 1000
		if got, by := c.engine.Fits(c.need); got != c.want || by != c.by {
			t.Errorf("%s: %d fit by %s, want %d by %s", name, got, by, c.want, c.by)
		}
	}
}

func TestShareIsMeasuredInMemoryOrSlots(t *testing.T) {
	for want, e := range map[int]Engine{
		Units / 5: {Memory: 25_600, Slots: 10}, Units / 2: {Memory: 25_600, Slots: 2}, Units / 200: {Slots: 200}, Units / 100: {}, Units: {Memory: 1},
	} {
		if got := e.Share(Need{Prompt: 5120}, 0); got != want {
			t.Errorf("%+v: a share of %d, want %d", e, got, want)
		}
	}
}

func TestPriorityDependsOnTheOtherClasses(t *testing.T) {
	three := Classes{}.With(1).With(5).With(9)
	got := [...]Priority{Classes{}.With(5).PriorityOf(5), three.PriorityOf(1), three.PriorityOf(5), three.LastPriority(), Classes{}.LastPriority(), Classes{}.With(5).With(5).PriorityOf(5)}
	if want := [...]Priority{Alone, First, Middle, Last, Alone, Equal}; got != want {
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
		priority        Priority
		learned, queues bool
	}{{Alone, true, true}, {Alone, false, false}, {Equal, true, false}} {
		e := Engine{Memory: 1000, Slots: 4, Sequences: 8, PrefillRate: 1000}
		if c.learned {
			e.Slots = 0
			e.untold.ceiling = 4
		}
		if got := e.FitsQueued(Need{Prompt: 10, Priority: c.priority}, 0); (got > 0) != c.queues {
			t.Errorf("%+v: %d fit", c, got)
		}
	}
}

func TestWhoMayJoinAnyQueue(t *testing.T) {
	for name, c := range map[string]struct {
		need Need
		edit func(*Engine)
		// fits means that the request is admitted even if no other engine has capacity.
		queues, fits bool
	}{
		"a lone tenant's cached agent":  {need: Need{Priority: Alone, Prefill: 1, IsAgent: true}, queues: true, fits: true},
		"a cached agent among equals":   {need: Need{Priority: Equal, Prefill: 1, IsAgent: true}, queues: true},
		"a lone tenant's cached turn":   {need: Need{Priority: Alone, Prefill: 1}, queues: true},
		"a cached turn among equals":    {need: Need{Priority: Equal, Prefill: 1}, queues: true},
		"a lone tenant's lost agent":    {need: Need{Priority: Alone, Prefill: 100, IsAgent: true}, queues: true},
		"a lone tenant's new prompt":    {need: Need{Priority: Alone, Prefill: 100}},
		"a lost agent among equals":     {need: Need{Priority: Equal, Prefill: 100, IsAgent: true}},
		"a cached turn of a batch":      {need: Need{Priority: Last, Prefill: 1}},
		"a cached turn above a batch":   {need: Need{Priority: First, Prefill: 1}},
		"an answer of a split request":  {need: Need{Priority: Alone, IsAgent: true}},
		"an engine that tells slots":    {need: Need{Priority: Alone, Prefill: 1, IsAgent: true}, edit: func(e *Engine) { e.Slots = 30 }},
		"a memory that fails when full": {need: Need{Priority: Alone, Prefill: 1, IsAgent: true}, edit: func(e *Engine) { e.FailsWhenFull = true }},
	} {
		e := Engine{Memory: 1000, Prompts: 3000, Prefill: 60_000, Sequences: 30, PrefillRate: 1000, hasQueue: true}
		e.untold.ceiling = 10
		if c.edit != nil {
			c.edit(&e)
		}
		c.need.Prompt = 400
		c.need.Length = 100
		if got := e.FitsQueued(c.need, 0); (got > 0) != c.queues {
			t.Errorf("%s: %d fit into the queue", name, got)
		}
		if got, _ := e.Fits(c.need); (got > 0) != c.fits {
			t.Errorf("%s: %d fit", name, got)
		}
	}
}

func TestOnlyThrottledRequestsAreTimedAtTheThrottledRate(t *testing.T) {
	e := Engine{PrefillRate: 4000, modelRate: 1000}
	if batch, lone := e.PrefillTime(Last, 4000, 0), e.PrefillTime(Alone, 4000, 0); batch != time.Second || lone != 4*time.Second {
		t.Errorf("a batch's prompt takes %v, and a lone tenant's %v", batch, lone)
	}
}

func TestProvenRateExcludesTheSearchsOvershoot(t *testing.T) {
	for throughput, want := range map[float64]float64{0: 400, 700: 700, 2000: 1000} {
		e := Engine{PrefillRate: 1000, throughput: throughput}
		if got := e.ProvenRate(); got != want {
			t.Errorf("at a throughput of %v it is %v, want %v", throughput, got, want)
		}
	}
}
