package engine

import (
	"testing"
	"time"
)

// tenBlocks has steps of a second, and a cache of 100 tokens.
var tenBlocks = Profile{PrefillStep: time.Second, DecodeStep: time.Second, KVTokens: 100, BlockTokens: 10}

func TestAccountCountsNothingTwiceAfterPreemption(t *testing.T) {
	e := New(tenBlocks)
	e.Submit(0, Request{ID: 1, Owner: "a", PromptTokens: 30, OutputTokens: 50})
	e.Submit(0, Request{ID: 2, Owner: "b", PromptTokens: 40, OutputTokens: 45})
	drain(e)
	want := Account{Prompts: 1, PromptTokens: 40, OutputTokens: 45}
	if got := e.Account("b"); got != want || e.Stats().Preemptions == 0 {
		t.Errorf("got %+v after %d preemptions, want %+v after some", got, e.Stats().Preemptions, want)
	}
}

func TestAccountsDivideSharedBlocks(t *testing.T) {
	e := New(tenBlocks)
	for i, owner := range []string{"a", "b"} {
		e.Submit(0, Request{ID: uint64(i), Owner: owner, Blocks: chainOf(1, 4), PromptTokens: 41, OutputTokens: 5})
	}
	e.Advance(time.Second, func(Event) {})
	if got := e.Account("a"); got.KVUsage != 0.3 || got.Running != 1 {
		t.Errorf("got %+v, want one sequence with its own block and half of four", got)
	}
}

func TestOverflowFailsAllRunningRequestsAndNoWaitingOne(t *testing.T) {
	for cause, prompt := range map[string]int{"a prompt": 60, "the answers": 40} {
		e := New(tenBlocks)
		e.UseSlots(2, 0)
		e.ShareContext()
		for id := range uint64(3) {
			e.Submit(0, Request{ID: id, PromptTokens: prompt, OutputTokens: 30})
		}
		drain(e)
		want := Account{Prompts: 1, PromptTokens: prompt, OutputTokens: 30, Overflowed: 2}
		if got := e.Account(""); got != want || e.Stats().Rejected != 2 {
			t.Errorf("overflow by %s: got %+v and %d rejections, want %+v", cause, got, e.Stats().Rejected, want)
		}
		checkIdle(t, e)
	}
}

func TestDecodingRequestHoldsOnlyItsStateOrWindow(t *testing.T) {
	for blocks, want := range map[int]int{1: 9 + 3, 2: 9 + 3*3} {
		e := New(with(tenBlocks, func(p *Profile) { p.KVTokens = 1000 }))
		e.UseCheckpoints(Checkpoints{Groups: 3, Blocks: blocks, ReleasePassed: true})
		e.Submit(0, Request{ID: 1, Blocks: chainOf(1, 4), PromptTokens: 41, OutputTokens: 1})
		e.Submit(time.Minute, Request{ID: 2, Blocks: chainOf(1, 8), PromptTokens: 81, OutputTokens: 5})
		e.Advance(time.Minute+time.Second, func(Event) {})
		if e.pool.held != want || e.Stats().CachedTokens != 40 {
			t.Errorf("%d blocks a group: holds %d blocks after a hit of %d, want %d and 40", blocks, e.pool.held, e.Stats().CachedTokens, want)
		}
		drain(e)
		if e.pool.held != 0 {
			t.Errorf("%d blocks a group: an idle engine holds %d blocks", blocks, e.pool.held)
		}
	}
}
