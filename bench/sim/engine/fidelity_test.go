package engine

import (
	"encoding/json"
	"flag"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
)

var recordings = flag.String("recordings", "testdata/vllm-0.36", "the folder with the files of record_cache.py")

// cacheRecording is a recording of a real vLLM: the cache configuration that it reported, and its
// cache hits for requests sent one at a time.
type cacheRecording struct {
	name        string
	Attention   string
	MaxModelLen int               `json:"max_model_len"`
	Labels      map[string]string // of its metrics
	// Requests has five numbers per request: the index of the earlier request that it continues,
	// the tokens that it keeps of that request's prompt and response, its prompt tokens, its output
	// tokens, and its cached tokens.
	Requests [][5]int
}

func readRecordings(t *testing.T) (all []cacheRecording) {
	t.Helper()
	files, _ := filepath.Glob(filepath.Join(*recordings, "*.json"))
	if len(files) == 0 {
		t.Fatalf("no recordings in %s", *recordings)
	}
	for _, file := range files {
		r := cacheRecording{name: strings.TrimSuffix(filepath.Base(file), ".json")}
		data, err := os.ReadFile(file)
		if err == nil {
			err = json.Unmarshal(data, &r)
		}
		if err != nil {
			t.Fatalf("%s: %v", file, err)
		}
		all = append(all, r)
	}
	return all
}

// number returns the value of a label, or 0 if there is none.
func (r *cacheRecording) number(label string) int {
	n, _ := strconv.Atoi(r.Labels[label])
	return n
}

// server returns the configuration that a user would write for the recorded engine.
func (r *cacheRecording) server(t *testing.T) ServerConfig {
	t.Helper()
	attention, err := AttentionNamed(r.Attention)
	if err != nil {
		t.Fatal(err)
	}
	return ServerConfig{
		Profile: Profile{KVTokens: r.number("kv_cache_size_tokens"), TierAsVLLM: true}, Attention: attention, MaxModelLen: r.MaxModelLen,
		CPUTier: float64(r.number("cpu_num_chunks")) / float64(r.number("num_gpu_blocks")),
	}
}

// play returns the cached tokens of each request on a simulated engine.
func (r *cacheRecording) play(cfg ServerConfig) (cached []int) {
	cfg = cfg.withDefaults()
	unit := cfg.Profile.BlockTokens
	cfg.Profile.KVTokens -= unit // vLLM counts a block that it never uses
	e := newRanks(cfg)[0].driver.engine
	var texts [][]uint32
	for i, q := range r.Requests {
		after, kept, prompt, answer := q[0], q[1], q[2], q[3]
		var text []uint32
		if kept > 0 {
			text = texts[after][:kept]
		}
		text = slices.Concat(text, slices.Repeat([]uint32{uint32(2 * i)}, prompt-kept), slices.Repeat([]uint32{uint32(2*i + 1)}, answer))
		texts = append(texts, text)
		names := (&recordedRequest{Prompt: text}).request(unit).Blocks
		e.Submit(e.clock, Request{Blocks: names[:prompt/unit], OutputBlocks: names[prompt/unit:], PromptTokens: prompt, OutputTokens: answer})
		cached = append(cached, drain(e)[0].CachedTokens)
	}
	return cached
}

// differences counts the requests whose cached tokens are not the recorded ones.
func (r *cacheRecording) differences(cached []int) (n int) {
	for i, q := range r.Requests {
		if cached[i] != q[4] {
			n++
		}
	}
	return n
}

// bench/lab/e2e/record_cache.py makes the recordings of vLLM 0.36, and `make cache-fidelity` runs
// it on seeds that testdata lacks.
func TestCacheHitsAsRecordedOfVLLM(t *testing.T) {
	for _, r := range readRecordings(t) {
		cfg, total := r.server(t), len(r.Requests)
		same := total - r.differences(r.play(cfg))
		t.Logf("%-16s %d of %d requests have the same cached tokens (%.1f %%)", r.name, same, total, 100*float64(same)/float64(total))
		if 20*same < 19*total {
			t.Errorf("%s: want at least 19 of 20", r.name)
		}
		// The traffic must be able to expose a wrong cache: one without the CPU tier or, if there
		// is no tier, one that never evicts.
		if cfg.CPUTier > 0 {
			cfg.CPUTier = 0
		} else {
			cfg.Profile.KVTokens *= 100
		}
		if 20*r.differences(r.play(cfg)) <= total {
			t.Errorf("%s: a cache of another size passes too: want traffic that overfills the GPU, and hits the tier", r.name)
		}
	}
}

func TestMetricsTellTheSizesAsRecordedOfVLLM(t *testing.T) {
	ofHybrids := []string{"kv_cache_max_concurrency", "mamba_block_size", "sliding_window"}
	for _, r := range readRecordings(t) {
		page := get(started(t, r.server(t)), "/metrics").Body.String()
		for label, value := range r.Labels {
			if r.Attention == "full" && slices.Contains(ofHybrids, label) {
				continue
			}
			if want := label + "=" + strconv.Quote(value); !strings.Contains(page, ","+want) && !strings.Contains(page, "{"+want) {
				t.Errorf("%s: want %s in\n%s", r.name, want, page[strings.LastIndex(page, "vllm:cache_config_info"):])
			}
		}
	}
}
