package recording

import (
	"fmt"
	"strings"
	"testing"

	"kvca/router/fleet"
)

func TestLayoutIsWhatAnEngineReports(t *testing.T) {
	for name, c := range map[string]struct {
		told fleet.Layout
		want Layout
	}{
		"full": {fleet.Layout{BlockTokens: 16}, Layout{Attention: "full", BlockTokens: 16}},
		"linear": {
			fleet.Layout{BlockTokens: 544, Checkpoints: true, PoolTokens: 108_800, CheckpointTokens: 1632},
			Layout{Attention: "linear", BlockTokens: 544, PoolTokens: 108_800, CheckpointTokens: 1632},
		},
		"linear without a pool": {fleet.Layout{BlockTokens: 544, Checkpoints: true}, Layout{Attention: "linear", BlockTokens: 544, PoolTokens: 100_000}},
		"window":                {fleet.Layout{BlockTokens: 16, Checkpoints: true, PoolTokens: 160_000}, Layout{Attention: "window", BlockTokens: 16, PoolTokens: 160_000}},
		"SGLang":                {fleet.Layout{BlockTokens: 1, Checkpoints: true, MaxCheckpoints: 60}, Layout{BlockTokens: 1, PoolTokens: 100_000, MaxCheckpoints: 60}},
	} {
		if got := LayoutOf(&fleet.Capacity{GPUTokens: 40_000, Layout: c.told}, 100_000); got != c.want {
			t.Errorf("%s: %+v, want %+v", name, got, c.want)
		}
	}
	if got := LayoutOf(new(fleet.Capacity), 0); got != (Layout{}) {
		t.Errorf("an engine without metrics has %+v", got)
	}
}

func TestLayoutOfAFileIsReadOrRejected(t *testing.T) {
	open := func(members string) (*Recording, error) {
		return read(strings.NewReader(strings.Replace(version1, `"engines":2`, `"engines":2,`+members, 1)), 0, Options{})
	}
	r, err := open(`"attention":"sparse","block_tokens":64`)
	if err != nil {
		t.Fatal(err)
	}
	if _, isKnown := r.Fleet.Kind(); isKnown || r.Fleet.BlockTokens != 64 {
		t.Errorf("a kind of a later version is read as %+v", r.Fleet)
	}
	for members, want := range map[string]string{`"attention":"sparse"`: "--attention", `"mixed_layouts":true`: "different kinds"} {
		if r, err := open(members); err != nil || !strings.Contains(fmt.Sprint(r.Warnings), want) {
			t.Errorf("%s: want a warning with %q, got %v", members, want, err)
		}
	}
	if _, err := open(`"block_tokens":512,"pool_tokens":409`); err == nil {
		t.Error("a pool below one block is accepted")
	}
	for _, member := range []string{"block_tokens", "pool_tokens", "checkpoint_tokens", "max_checkpoints", "cpu_tier_size"} {
		if _, err := open(fmt.Sprintf("%q:-1", member)); err == nil || !strings.Contains(err.Error(), "fleet."+member) {
			t.Errorf("a negative %s: %v", member, err)
		}
	}
}

func TestHitStepIsABlockOnlyIfNothingElseExplainsIt(t *testing.T) {
	for name, c := range map[string]struct {
		hitStep, promptStep, hits int
		want                      string
	}{
		"linear attention":       {544, 700, 8, "544 true"},
		"small blocks":           {256, 700, 8, "0 false"},
		"few hits":               {544, 700, 3, "544 false"},
		"turns of equal lengths": {768, 768, 8, "768 false"},
	} {
		lines := []*Line{{Input: 100}, {Input: 100, Cached: 77, Estimated: true}}
		for i := 1; i <= c.hits; i++ {
			lines = append(lines, &Line{Input: 100 + i*c.promptStep, Cached: i * c.hitStep})
		}
		if got := fmt.Sprint(HitStep(lines)); got != c.want {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
	}
}

func TestResponseTokensCountAsRepeatedUnlessTheHitEndsEarly(t *testing.T) {
	turn := earlier{input: 1000, output: 500}
	for cached, want := range map[int]int{992: 0, 1088: 88, 1488: 500, 544: 500} {
		if got := turn.repeatedOutput(&Line{Input: 1600, Cached: cached}); got != want {
			t.Errorf("with %d tokens cached, %d of the answer are repeated, want %d", cached, got, want)
		}
	}
}

func TestTurnsOfALogAreJoinedByTheBlocksOfLinearAttention(t *testing.T) {
	const block, turns = 544, 8
	var entries []*entry
	for i, cached := 0, 0; i < turns; i++ {
		e := &entry{Line: Line{Input: 1000 + 900*i, Output: 200, Cached: cached, Duration: 500}, number: i + 1, millis: float64(1000 * i)}
		entries = append(entries, e)
		cached = (e.Input + e.Output) / block * block
	}
	guessFromCachedTokens(entries)
	for i, e := range entries[1:] {
		if e.After != entries[i].ID {
			t.Errorf("turn %d with %d cached tokens continues %d", e.ID, e.Cached, e.After)
		}
	}
}
