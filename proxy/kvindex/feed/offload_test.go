package feed

import (
	"encoding/hex"
	"os"
	"slices"
	"strings"
	"testing"

	"kvca/proxy/kvindex/kvevent"
	"kvca/state/chain"
	"kvca/state/kvindex"
)

func TestOffloadedBlocksOutliveTheirGPUCopies(t *testing.T) {
	text, err := os.ReadFile("testdata/cpu_tier.txt")
	if err != nil {
		t.Fatal(err)
	}
	var frames [][]byte
	for line := range strings.FieldsSeq(string(text)) {
		frame, _ := hex.DecodeString(line) // invalid hex fails when the frame is applied
		frames = append(frames, frame)
	}
	// The self-describing batch has the hashes and tokens that the GPU's event would have.
	described, err := new(kvevent.Decoder).Decode(frames[6])
	if err != nil {
		t.Fatal(err)
	}
	onGPU := kvindex.Stored{BlockSize: 32}
	for _, e := range described.Events {
		onGPU.Hashes, onGPU.Tokens = append(onGPU.Hashes, e.Stored.Hashes...), append(onGPU.Tokens, e.Stored.Tokens...)
	}
	prompt := &kvindex.Prompt{Tokens: append(slices.Clone(onGPU.Tokens), 1)}

	// A placeholder for two blocks has only the second block's hash, so the prefix has a hole.
	for pair, want := range [][2]int{{64, 32}, {64, 32}, {0, 0}, {128, 64}} {
		index, err := kvindex.New(kvindex.Config{Key: chain.DeriveKey("test"), MaxBytes: kvindex.MinBytes})
		if err != nil {
			t.Fatal(err)
		}
		source, err := index.Open(kvindex.Origin{})
		if err != nil || source.Store(&onGPU) != nil {
			t.Fatal("no source with the GPU's blocks", err)
		}
		source.SetLive(true)
		k := &applier{sink: source, counts: &Counts{}}
		for step, tokens := range want {
			if _, err := k.apply(frames[2*pair+step]); err != nil {
				t.Fatal(err)
			}
			source.Remove(onGPU.Hashes, kvindex.GPU)
			var r kvindex.Result
			index.Lookup(prompt, &r)
			if m, _ := r.Of(0); m.Tokens != tokens || m.TierTokens[kvindex.CPU] != tokens {
				t.Errorf("batch %d: %+v, want %d tokens in the CPU tier", 2*pair+step, m, tokens)
			}
		}
	}
}
