package room

import (
	"testing"
)

func TestRequestCostsWhatItsEngineTakes(t *testing.T) {
	hybrid, failing := Layout{BlockTokens: 500, StateTokens: 1500}, Layout{FailsWhenFull: true}
	for name, c := range map[string]struct {
		layout         Layout
		demand         Size
		prompt, answer int64 // in tokens
	}{
		"plain":                   {Layout{}, Size{}, 600, 100},
		"blocks and a state":      {hybrid, Size{}, 2500, 0},
		"a state for each choice": {hybrid, Size{Sequences: 3}, 6500, 0},
		"large pictures":          {Layout{}, Size{HasMedia: true}, 1200, 100},
		"the worst case":          {failing, Size{Limit: 900}, 2400, 900},
		"with a known ratio":      {failing, Size{KnowsBytesPerToken: true, Sequences: 2}, 1200, 400},
		"with a denser script":    {failing, Size{KnowsBytesPerToken: true, Forecast: Forecast{MostTokensPerByte: 0.75}}, 1800, 200},
	} {
		d := c.demand
		d.Length = 2400
		d.BytesPerToken = 4
		d.Sequences = max(d.Sequences, 1)
		d.Forecast.PeakTokens = 100
		d.Forecast.MostTokens = 200
		d.Forecast.TokensPerByte = 0.5
		if n := d.NeedOn(c.layout); n.Prompt != 4*c.prompt || n.Answer != 4*c.answer {
			t.Errorf("%s: %d and %d tokens, want %d and %d", name, n.Prompt/4, n.Answer/4, c.prompt, c.answer)
		}
	}
}

func TestFewSmallPicturesLeaveRoomForLargerOnes(t *testing.T) {
	for name, c := range map[string]struct {
		hasMedia   bool
		seen, want int64 // prompts of 1,000 tokens seen; expected tokens of the next
	}{
		"one picture":   {true, 1, 2000},
		"four pictures": {true, 4, 1250},
		"many pictures": {true, 500, 1002},
		"one text":      {false, 1, 1000},
	} {
		var h History
		for range c.seen {
			h.End(h.Begin(0, 0), Outcome{TokensPerByte: 0.25}, 0)
		}
		s := Size{Length: 4000, HasMedia: c.hasMedia, Sequences: 1, BytesPerToken: 4, Forecast: h.Expect(Alone, 0, 0, 0)}
		if got := s.NeedOn(Layout{FailsWhenFull: true}).Prompt / 4; got != c.want {
			t.Errorf("%s: %d tokens, want %d", name, got, c.want)
		}
	}
}

// hybridLayout is the layout of the example in need.go. With one byte per token, memory and lengths
// can be read as tokens.
var hybridLayout = Layout{BlockTokens: 1000, StateTokens: 3000}

func sizeOf(prompt Length) *Size {
	return &Size{Length: prompt, Sequences: 1, BytesPerToken: 1, Priority: Last}
}

func TestMostlyCachedDependsOnLengthAndNotOnMemory(t *testing.T) {
	for name, c := range map[string]struct {
		length, running Length
		prefill         int64
		want            bool
	}{
		"a short new prompt":              {length: 300, prefill: 300},
		"a short follow-up":               {length: 1300, prefill: 300, want: true},
		"a long new prompt":               {length: 50_000, prefill: 50_000},
		"a question on a running text":    {length: 56_000, running: 50_000, prefill: 56_000, want: true},
		"a long text on a running prefix": {length: 3500, running: 1000, prefill: 3500},
	} {
		n := sizeOf(c.length).NeedOn(hybridLayout)
		n.Prefill = c.prefill
		n = n.BehindPrefix(c.running)
		busy := Engine{Prefill: 1 << 20, PrefillRate: 1000}
		if n.IsMostlyCached() != c.want || busy.WantsSplit(n) == c.want {
			t.Errorf("%s: %+v is mostly cached: %t, wants a split: %t", name, n, n.IsMostlyCached(), busy.WantsSplit(n))
		}
	}
}

func TestRunningPrefixLeavesTheRestOfTheLengthToCompute(t *testing.T) {
	n := sizeOf(10_300).NeedOn(hybridLayout)
	n.Prefill = 10_300
	if n = n.BehindPrefix(10_000); n.Prefill != 300 || n.Prompt != 4000 {
		t.Errorf("got %+v, want a prefill of 300 and a memory of 4,000", n)
	}
}

func TestOnlyFullBlocksAreSharedAndAnswersFillTheLastBlockFirst(t *testing.T) {
	for length, want := range map[Length]int64{300: 0, 1000: 1000, 2900: 2000} {
		if got := sizeOf(length).SharableMemory(hybridLayout); got != want {
			t.Errorf("a prompt of %d can share %d, want %d", length, got, want)
		}
	}
	for text, want := range map[int64]int64{0: 0, 700: 0, 701: 1000} {
		if got := sizeOf(300).AnswerMemory(hybridLayout, text); got != want {
			t.Errorf("an answer of %d adds %d, want %d", text, got, want)
		}
	}
}

func TestEngineConvertsBetweenLengthAndMemory(t *testing.T) {
	e := Engine{Memory: 42_000, Overhead: hybridLayout.Overhead(1), Prompts: 40_000, Sequences: 10, PrefillRate: 1000}
	if n := e.MeanNeed(10, Last); n.Prompt != 4000 || n.Prefill != 500 {
		t.Errorf("the mean need is %+v, want a memory of 4,000 and a prefill of 500", n)
	}
	if e.StartsAtOnce(e.NeedOf(300, First)) {
		t.Error("a prompt starts at once where its state has no room")
	}
}
