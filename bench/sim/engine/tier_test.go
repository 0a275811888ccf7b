package engine

import (
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// withEvictedPrompts returns an engine whose tier has the prompts 1 and 2 of five blocks each, and
// whose GPU has neither. Loading one takes a second.
func withEvictedPrompts(change func(*Profile)) *Engine {
	e := New(with(with(flat, func(p *Profile) { p.TokenBytes = 1 }), change))
	e.Offload(100)
	e.SetLoadRate(20)
	firstToken(e, chainOf(1, 5))
	firstToken(e, chainOf(2, 5))
	firstToken(e, chainOf(3, 15))
	return e
}

func TestLoadingFromTheTierTakesTime(t *testing.T) {
	for _, asVLLM := range []bool{false, true} {
		e := withEvictedPrompts(func(p *Profile) { p.TierAsVLLM = asVLLM })
		if onGPU, inTier := e.Cached(chainOf(1, 5)), e.CachedInTier(chainOf(1, 6)); onGPU != 0 || inTier != 5 {
			t.Errorf("the GPU has %d blocks, and the tier %d", onGPU, inTier)
		}
		cached, fromTier := firstToken(e, chainOf(1, 5))
		if _, fromGPU := firstToken(e, chainOf(1, 5)); cached != 5 || fromTier-fromGPU != time.Second {
			t.Errorf("as vLLM %v: %d blocks after %v from the tier, %v from the GPU", asVLLM, cached, fromTier, fromGPU)
		}
	}
}

func TestVLLMTierLoadsAreSerializedAndHoldTheirBlocks(t *testing.T) {
	e := withEvictedPrompts(func(p *Profile) { p.TierAsVLLM = true })
	began := e.clock
	for id := range uint64(2) {
		e.Submit(began, Request{ID: id, Blocks: chainOf(id+1, 5), PromptTokens: 21})
	}
	e.Advance(began+time.Second/2, func(Event) {})
	held := e.pool.held
	events := drain(e)
	if last := events[len(events)-1]; held != 12 || last.At-began < 2*time.Second || last.LoadedTokens != 20 {
		t.Errorf("%d blocks are held during the loads, and the last event is %+v, after %v", held, last, last.At-began)
	}
}

func TestTierLoadsStallConcurrentDecoding(t *testing.T) {
	for _, asVLLM := range []bool{false, true} {
		answerBesideALoad := func(cost time.Duration) time.Duration {
			e := withEvictedPrompts(func(p *Profile) { p.PerLoadedToken, p.TierAsVLLM = cost, asVLLM })
			e.SetLoadRate(1e6)
			began := e.clock
			e.Submit(began, Request{ID: 1, PromptTokens: 1, OutputTokens: 20})
			e.Submit(began, Request{ID: 2, Blocks: chainOf(1, 5), PromptTokens: 21})
			events := drain(e)
			return events[len(events)-1].At - began
		}
		if stall := answerBesideALoad(time.Millisecond) - answerBesideALoad(0); stall != 20*time.Millisecond {
			t.Errorf("as vLLM %v: 20 loaded tokens stall an answer by %v", asVLLM, stall)
		}
	}
}

func TestVLLMTierStoresNoResponses(t *testing.T) {
	for asVLLM, want := range map[bool]int{false: 4, true: 2} {
		e := New(with(flat, func(p *Profile) { p.TierAsVLLM = asVLLM }))
		e.Offload(100)
		chain := chainOf(1, 4)
		e.Submit(0, Request{Blocks: chain[:2], OutputBlocks: chain[2:], PromptTokens: 8, OutputTokens: 10})
		drain(e)
		if got := e.CachedInTier(chain); got != want {
			t.Errorf("as vLLM %v: the tier has %d blocks, want %d", asVLLM, got, want)
		}
	}
}

func TestFrontEndTakesTimeForCachedTokensToo(t *testing.T) {
	hit := func(cost time.Duration) time.Duration {
		e := New(with(flat, func(p *Profile) { p.OverheadPerToken = cost }))
		firstToken(e, chainOf(1, 10))
		_, took := firstToken(e, chainOf(1, 10))
		return took
	}
	if added := hit(time.Millisecond) - hit(0); added != 41*time.Millisecond {
		t.Errorf("41 tokens, 40 of them cached, take %v in the front end", added)
	}
}

func TestTierEvictsTheLeastRecentlyUsed(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		const size = 4
		e := New(flat)
		e.Offload(size)
		var want []uint64 // newest first
		for _, hash := range rapid.SliceOf(rapid.Uint64Range(0, 8)).Draw(t, "uses") {
			if hash == 0 {
				e.Clear()
				want = nil
				continue
			}
			e.offload(hash, 0)
			want = slices.Insert(slices.DeleteFunc(want, func(h uint64) bool { return h == hash }), 0, hash)
			want = want[:min(len(want), size)]
		}
		if e.CachedInTier(want) != len(want) || e.offloaded.byHash.Len() != len(want) {
			t.Errorf("the tier has %d blocks, and %d of %v", e.offloaded.byHash.Len(), e.CachedInTier(want), want)
		}
	})
}

// A long response evicts a cached prompt block by block. The amount that a new request loads must
// not depend on whether decode steps are batched.
func TestArrivalLoadsWhatARunningAnswerHasEvicted(t *testing.T) {
	for after := time.Duration(0); after < 600*time.Millisecond; after += 5 * time.Millisecond {
		readyAt := func(setup func(*Engine)) time.Duration {
			e := withEvictedPrompts(func(*Profile) {})
			setup(e)
			firstToken(e, chainOf(1, 5))
			e.Submit(e.clock, Request{ID: 100, PromptTokens: 1, OutputTokens: 60})
			e.Advance(e.clock+after, func(Event) {})
			e.Submit(e.clock, Request{ID: 101, Blocks: chainOf(1, 5), PromptTokens: 21, OutputTokens: 1})
			return e.live[101].ready
		}
		want := readyAt(func(e *Engine) { e.maxRun = 1 })
		skipping, eachToken := readyAt(func(*Engine) {}), readyAt(func(e *Engine) { e.ReportTokens(true) })
		if skipping != want || eachToken != want {
			t.Fatalf("%v into the answer: ready at %v, with each token at %v, want %v", after, skipping, eachToken, want)
		}
	}
}
