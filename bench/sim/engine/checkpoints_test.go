package engine

import (
	"slices"
	"strings"
	"testing"
	"time"
)

// hybrid returns an engine with that layout, whose steps take a second.
func hybrid(l Layout) *Engine {
	l.Profile.PrefillStep, l.Profile.DecodeStep = time.Second, time.Second
	e := New(l.Profile)
	e.UseCheckpoints(l.Checkpoints)
	return e
}

// turn submits a request whose prompt and response have the block hashes in text.
func turn(e *Engine, text []uint64, prompt, answer int) {
	n := prompt / e.p.BlockTokens
	e.Submit(e.clock, Request{ID: uint64(len(e.live)), Blocks: text[:n], OutputBlocks: text[n:], PromptTokens: prompt, OutputTokens: answer})
}

// cachedOf runs a request as turn builds it, and returns its cached tokens.
func cachedOf(e *Engine, text []uint64, prompt, answer int) int {
	turn(e, text, prompt, answer)
	return drain(e)[0].CachedTokens
}

// parted returns a chain that shares the given number of leading blocks with text and then
// diverges.
func parted(text []uint64, blocks int, number uint64) []uint64 {
	return slices.Concat(text[:blocks], chainOf(number, len(text))[blocks:])
}

var roomy = Profile{KVTokens: 100_000, BlockTokens: 64}

func TestCheckpointsAreWhereEachEngineSavesThem(t *testing.T) {
	// The first turn has a prompt of 1,300 tokens and a response of 1,100.
	for name, c := range map[string]struct {
		Layout
		followUp, withoutAnswer int
	}{
		"vLLM, linear":   {LinearAttention.InVLLM(roomy, 0), 2048, 1024},
		"vLLM, window":   {SlidingWindow.InVLLM(roomy, 0), 1280, 1280},
		"SGLang, linear": {LinearAttention.InSGLang(roomy, 0), 2304, 0},
	} {
		text := chainOf(1, 100)
		for next, want := range map[*[]uint64]int{&text: c.followUp, new(parted(text, 1300/c.Profile.BlockTokens, 2)): c.withoutAnswer} {
			e := hybrid(c.Layout)
			cachedOf(e, text, 1300, 1100)
			if got := cachedOf(e, *next, 2500, 1); got != want {
				t.Errorf("%s: the second turn hits %d tokens, want %d", name, got, want)
			}
		}
	}
}

func TestThirdPromptHitsTheCheckpointAtTheEndOfASharedPrefix(t *testing.T) {
	for _, l := range []Layout{LinearAttention.InVLLM(roomy, 0), SlidingWindow.InVLLM(roomy, 0), LinearAttention.InSGLang(roomy, 0)} {
		e := hybrid(l)
		var got []int
		for question := range uint64(4) {
			got = append(got, cachedOf(e, parted(chainOf(1, 100), 2048/l.Profile.BlockTokens, 2+question), 5000, 10))
		}
		if !slices.Equal(got, []int{0, 0, 2048, 2048}) {
			t.Errorf("%+v: four questions about a document of 2,048 tokens hit %v", l.Checkpoints, got)
		}
	}
}

func TestSGLangKeepsTwoStatesOfAConversationAndItsForks(t *testing.T) {
	e, text := hybrid(LinearAttention.InSGLang(roomy, 0)), chainOf(1, 200)
	cachedOf(e, parted(text, 8, 2), 700, 1) // the conversation diverges from this prompt at token 512
	for _, prompt := range []int{1024, 2048, 3072, 4096} {
		cachedOf(e, text, prompt, 1)
	}
	for tokens, want := range map[int]int{4096: 4096, 3072: 3072, 2048: 512} {
		if got := e.Cached(text[:tokens/64]) * 64; got != want {
			t.Errorf("%d tokens of the conversation hit %d, want %d", tokens, got, want)
		}
	}
}

func TestSGLangCachesNothingOfARunningPrompt(t *testing.T) {
	e, text := hybrid(LinearAttention.InSGLang(roomy, 0)), chainOf(1, 100)
	turn(e, text, 1300, 100)
	e.Advance(10*time.Second, func(Event) {})
	if e.CachedBlocks() != 0 || e.stateSlots.held != runningSlots {
		t.Errorf("%d blocks are cached, and %d slots held", e.CachedBlocks(), e.stateSlots.held)
	}
	if want := float64(runningSlots) / float64(e.stateSlots.size); e.KVUsage() < 0.95*want {
		t.Errorf("the usage is %.3f, want the usage of the slots, %.3f", e.KVUsage(), want)
	}
}

func TestSGLangForgetsConversationsBeyondItsSlots(t *testing.T) {
	l := LinearAttention.InSGLang(roomy, 0)
	e := hybrid(l)
	for chat := range uint64(l.StateSlots) {
		cachedOf(e, chainOf(chat, 2), 128, 1)
	}
	if oldest, newest := e.Cached(chainOf(0, 2)), e.Cached(chainOf(uint64(l.StateSlots-1), 2)); oldest != 0 || newest != 2 {
		t.Errorf("the oldest chat has %d blocks and the newest %d, want 0 and 2", oldest, newest)
	}
}

func TestVLLMEvictsTheStateOfTwoTurnsAgoFirst(t *testing.T) {
	e, text := hybrid(LinearAttention.InVLLM(roomy, 0)), chainOf(1, 100)
	cachedOf(e, chainOf(2, 2), 1100, 1)
	for _, prompt := range []int{600, 1100, 1600, 2100} {
		cachedOf(e, text, prompt, 1)
	}
	want := []uint64{inGroup(text[0], 1), inGroup(text[0], 2), inGroup(text[0], 3), inGroup(text[1], 1)}
	if got := evictionOrder(e.pool)[:4]; !slices.Equal(got, want) {
		t.Errorf("the first to be evicted are %x, want %x", got, want)
	}
}

func TestTierKeepsCheckpoints(t *testing.T) {
	for _, asVLLM := range []bool{false, true} {
		small := Profile{KVTokens: 4096, BlockTokens: 64, TierAsVLLM: asVLLM}
		for _, l := range []Layout{LinearAttention.InVLLM(small, 0), SlidingWindow.InVLLM(small, 0), LinearAttention.InSGLang(small, 0)} {
			e := hybrid(l)
			e.Offload(100 * l.PoolBlocks())
			for chat := range uint64(20) {
				cachedOf(e, chainOf(chat, 100), 2050, 1)
			}
			onGPU := e.Cached(chainOf(0, 100))
			if got := cachedOf(e, chainOf(0, 100), 3000, 1); onGPU != 0 || got != 2048 {
				t.Errorf("%+v: the GPU had %d blocks, and the hit has %d tokens; want 0 and 2048", l.Checkpoints, onGPU, got)
			}
		}
	}
}

func TestEveryLayoutFitsARequestThatFitsWithFullAttention(t *testing.T) {
	for _, tokens := range []int{64, 640, 4096, 20_480, 200_000} {
		for _, a := range []Attention{LinearAttention, SlidingWindow} {
			p := Profile{KVTokens: tokens, BlockTokens: 64}
			for _, l := range []Layout{a.InVLLM(p, 0), a.InSGLang(p, 0)} {
				e := hybrid(l)
				turn(e, chainOf(1, tokens/64), tokens/2, tokens/2)
				drain(e)
				if told := l.ReportedTokens(); e.Stats().Finished != 1 || e.Stats().Preemptions > 0 || told < tokens || told > tokens+l.Profile.BlockTokens {
					t.Errorf("%d tokens, %+v: tells %d tokens; %+v", tokens, l.Checkpoints, told, e.Stats())
				}
			}
		}
	}
}

func TestAttentionNamedListsTheNames(t *testing.T) {
	if a, err := AttentionNamed("window"); a != SlidingWindow || a.String() != "window" || err != nil {
		t.Errorf("got %v, %v", a, err)
	}
	if _, err := AttentionNamed("mamba"); err == nil || !strings.Contains(err.Error(), `"mamba": want full, linear or window`) {
		t.Errorf("got %v", err)
	}
}

// vLLM plans a step while the previous one still runs, so it can't free that step's blocks yet.
func TestWindowsHoldTwoChunksOfALongPrompt(t *testing.T) {
	e := hybrid(SlidingWindow.InVLLM(roomy, 0))
	turn(e, chainOf(1, 1000), 4*maxBatchedTokens, 1)
	e.Advance(2*time.Second, func(Event) {}) // the third chunk is under way
	if got, want := e.pool.held*64, 3*maxBatchedTokens+windowGroups*(windowTokens+2*maxBatchedTokens); got != want {
		t.Errorf("%d tokens are held, want %d", got, want)
	}
}

// A state that is freed late makes a concurrent request evict other blocks, and is itself evicted
// later.
func TestBatchedStepsFreeStatesAtTheSameTimeAsSingleSteps(t *testing.T) {
	for _, a := range []Attention{LinearAttention, SlidingWindow} {
		skipping, single := hybrid(a.InVLLM(roomy, 0)), hybrid(a.InVLLM(roomy, 0))
		single.maxRun = 1
		for _, e := range []*Engine{skipping, single} {
			for chat := range uint64(60) {
				cachedOf(e, chainOf(10+chat, 100), 2000, 1)
			}
			turn(e, chainOf(1, 100), 1024, 1500)
			turn(e, chainOf(2, 100), 1300, 1500)
			drain(e)
		}
		if !slices.Equal(evictionOrder(skipping.pool), evictionOrder(single.pool)) {
			t.Errorf("%s: another cache than with single steps", a)
		}
	}
}
