package engine

import (
	"bytes"
	"encoding/json"
	"maps"
	"os"
	"slices"
	"testing"
	"time"
)

// recordedRequest is a line of a recording of real vLLM.
type recordedRequest struct {
	What   string
	Prompt []uint32
	Cached int     `json:"cached_tokens"`
	Events [][]any // type, group, kind, block size, hashes, tokens
}

// storedByGroup counts the blocks that vLLM stored in each cache group. Full attention is the last
// group in vLLM and group 0 here.
func (r *recordedRequest) storedByGroup(groups int) map[int]int {
	stored := make(map[int]int)
	for _, e := range r.Events {
		if e[0] == "BlockStored" {
			stored[(int(e[1].(float64))+1)%(groups+1)] += int(e[4].(float64))
		}
	}
	return stored
}

func (r *recordedRequest) request(blockTokens int) Request {
	q := Request{PromptTokens: len(r.Prompt)}
	hash := uint64(1)
	for i, token := range r.Prompt {
		hash = (hash ^ uint64(token)) * 0x100000001b3
		if (i+1)%blockTokens == 0 {
			q.Blocks = append(q.Blocks, hash)
		}
	}
	return q
}

func TestCheckpointHitsAndStoresMatchVLLMRecordings(t *testing.T) {
	for name, c := range map[string]struct {
		Checkpoints
		blockTokens int
	}{"hybrid": {Checkpoints{Groups: 3, Blocks: 1}, 544}, "window": {Checkpoints{Groups: 5, Blocks: 32}, 32}} {
		data, err := os.ReadFile("../../../proxy/kvindex/feed/testdata/groups/" + name + ".jsonl")
		if err != nil {
			t.Fatal(err)
		}
		e, stored := New(Profile{KVTokens: 100_000, BlockTokens: c.blockTokens}), make(map[int]int)
		e.UseCheckpoints(c.Checkpoints)
		e.Watch(func(_ time.Duration, changes []Change) {
			for _, change := range changes {
				stored[change.Group] += len(change.Hashes)
			}
		})
		_, requests, _ := bytes.Cut(data, []byte("\n"))
		for line := range bytes.Lines(requests) {
			var r recordedRequest
			if err := json.Unmarshal(line, &r); err != nil {
				t.Fatal(err)
			}
			clear(stored)
			e.Submit(0, r.request(c.blockTokens))
			cached := drain(e)[0].CachedTokens
			if want := r.storedByGroup(c.Groups); cached != r.Cached || !maps.Equal(stored, want) {
				t.Errorf("%s, %s: %d tokens cached and blocks stored by group %v, want %d and %v", name, r.What, cached, stored, r.Cached, want)
			}
		}
	}
}

// A real vLLM with 200 blocks of this size evicted all of the oldest of 48 chats of 1,200 tokens,
// but kept all of 8 chats of 11,000 tokens.
func TestCheckpointsFillTheCacheSoonerWithShortPrompts(t *testing.T) {
	const blockTokens = 544
	for _, c := range []struct{ chats, tokens, oldest int }{{48, 1200, 0}, {8, 11_000, 10_880}} {
		e := New(Profile{KVTokens: 200 * blockTokens, BlockTokens: blockTokens})
		e.UseCheckpoints(Checkpoints{Groups: 3, Blocks: 1})
		for chat := range c.chats {
			e.Submit(0, Request{Blocks: chainOf(uint64(chat), c.tokens/blockTokens), PromptTokens: c.tokens})
			drain(e)
		}
		if got := e.Cached(chainOf(0, c.tokens/blockTokens)) * blockTokens; got != c.oldest || e.pool.held != 0 {
			t.Errorf("%d chats of %d tokens: the oldest has %d cached, want %d; %d blocks are still held", c.chats, c.tokens, got, c.oldest, e.pool.held)
		}
	}
}

// firstToken runs a prompt of the given blocks plus one token, and returns its cached blocks and
// its time to first token.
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
		{2, 100, 6, 6}, // a similar prompt overwrites the slot without saving it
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
