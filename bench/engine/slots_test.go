package engine

import (
	"slices"
	"testing"
	"time"
)

// firstToken serves a prompt of whole blocks and one token more.
func firstToken(e *Engine, blocks []uint64) (cachedBlocks int, took time.Duration) {
	began := e.clock
	e.Submit(began, Request{ID: 1, Blocks: blocks, PromptTokens: len(blocks)*flat.BlockTokens + 1})
	event := drain(e)[0]
	return event.CachedTokens / flat.BlockTokens, event.At - began
}

func TestSlotKeepsAPromptUntilAnotherOverwritesIt(t *testing.T) {
	for _, c := range []struct{ slots, savedBlocks, shared, want int }{
		{1, 0, 0, 0},
		{2, 0, 0, 10},
		{1, 0, 2, 2},
		{1, 10, 2, 10},
		{1, 9, 2, 2},
		{2, 100, 6, 6}, // a similar prompt is neither saved nor spared
	} {
		e := New(flat)
		e.UseSlots(c.slots, c.savedBlocks)
		prompt := func(user uint64) []uint64 { return slices.Concat(chainOf(9, c.shared), chainOf(user, 10-c.shared)) }
		firstToken(e, prompt(1))
		firstToken(e, prompt(2))
		foreseen := e.Cached(prompt(1))
		if got, _ := firstToken(e, prompt(1)); got != c.want || foreseen != got {
			t.Errorf("%+v: %d blocks cached, %d foreseen", c, got, foreseen)
		}
	}
}

func TestLoadingFromTheTierTakesTime(t *testing.T) {
	e := New(with(flat, func(p *Profile) { p.TokenBytes = 1 }))
	e.Offload(100)
	e.SetLoadRate(40)
	firstToken(e, chainOf(1, 10))
	firstToken(e, chainOf(2, 15))
	cached, fromTier := firstToken(e, chainOf(1, 10))
	if _, fromGPU := firstToken(e, chainOf(1, 10)); cached != 10 || fromTier-fromGPU != time.Second {
		t.Errorf("%d blocks after %v from the tier, %v from the GPU", cached, fromTier, fromGPU)
	}
}
