package dialect

import (
	"encoding/json"
	"strings"
	"testing"

	"kvca/router/fleet"
)

func TestLayoutIsReadFromMetrics(t *testing.T) {
	// The labels of the first three are from vLLM 0.32.
	const (
		linear = `block_size="544",kv_cache_max_concurrency="2.985074626865672",kv_cache_size_tokens="97814",mamba_cache_mode="align",num_gpu_blocks="200",sliding_window="None"`
		window = `block_size="32",kv_cache_max_concurrency="2.6507620941020544",kv_cache_size_tokens="86860",mamba_cache_mode="none",num_gpu_blocks="4000",sliding_window="None"`
		full   = `block_size="32",kv_cache_max_concurrency="1.953125",kv_cache_size_tokens="64000",mamba_cache_mode="none",num_gpu_blocks="2000",sliding_window="None"`
		drafts = `vllm:spec_decode_num_accepted_tokens_per_pos_total{engine="0",position="1"} 0.0` + "\n"
	)
	config := func(labels string, edits ...string) string {
		return "vllm:cache_config_info{" + strings.NewReplacer(edits...).Replace(labels) + "} 1.0\n"
	}
	for name, c := range map[string]struct {
		metrics string
		want    fleet.Layout
	}{
		"full attention":         {config(full), fleet.Layout{}},
		"on two ranks":           {strings.Repeat(config(full, "2000", "4000"), 2), fleet.Layout{}},
		"with a draft model":     {config(full, "2000", "4000") + drafts, fleet.Layout{Drafts: true}},
		"linear attention":       {config(linear), fleet.Layout{Checkpoints: true, PoolTokens: 108_800, CheckpointTokens: 1632}},
		"linear, on two ranks":   {strings.Repeat(config(linear, "200", "400"), 2), fleet.Layout{Checkpoints: true, PoolTokens: 217_600, CheckpointTokens: 1632}},
		"linear, drafting":       {config(linear, "2.985074626865672", "2.73972602739726", "97814", "89775") + drafts, fleet.Layout{Drafts: true, Checkpoints: true, PoolTokens: 108_800, CheckpointTokens: 1632}},
		"linear, an older vLLM":  {config(`block_size="544",mamba_cache_mode="align",num_gpu_blocks="200"`), fleet.Layout{Checkpoints: true}},
		"linear, without a mode": {config(linear, `mamba_cache_mode="align"`, `mamba_block_size="544"`), fleet.Layout{Checkpoints: true, PoolTokens: 108_800, CheckpointTokens: 1632}},
		"full, without a mode":   {config(full, `mamba_cache_mode="none"`, `mamba_block_size="None"`), fleet.Layout{}},
		"some windows":           {config(window), fleet.Layout{Checkpoints: true, PoolTokens: 128_000}},
		"only windows":           {config(full, `window="None"`, `window="4096"`), fleet.Layout{Checkpoints: true}},
		"a senseless size":       {config(full, "1.953125", "NaN"), fleet.Layout{}},
		"SGLang, full attention": {"sglang:mamba_available_tokens 0.0\nsglang:spec_num_steps 0.0\n", fleet.Layout{}},
		"SGLang, drafting":       {"sglang:spec_num_steps 3.0\n", fleet.Layout{Drafts: true}},
		"SGLang, linear":         {"sglang:mamba_available_tokens 30\nsglang:mamba_evictable_tokens 8\nsglang:mamba_used_tokens 2\n", fleet.Layout{Checkpoints: true, MaxCheckpoints: 40}},
		"SGLang, windows":        {"sglang:max_total_num_tokens_swa 51200\n", fleet.Layout{Checkpoints: true, MaxCheckpoints: 100}},
	} {
		if got := parseMetrics([]byte(c.metrics)).Layout; got != c.want {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
	}
}

func TestLinearGroupsAreCountedWithOrWithoutACheckpointBlock(t *testing.T) {
	for _, c := range []struct {
		model          string
		pool           vllmPool
		states, groups int
	}{
		{"Qwen3.5 on a GPU", vllmPool{}, 9, 3},
		{"Qwen3.5 on a GPU, drafting", vllmPool{draftTokens: 2}, 15, 3},
		{"Qwen3.5 with a kernel that writes no checkpoints", vllmPool{}, 6, 3},
		{"four groups of Mamba 2", vllmPool{}, 12, 4},
		{"six groups before 0.36", vllmPool{isBefore036: true}, 12, 6},
		{"four groups without checkpoints", vllmPool{}, 8, 4},
	} {
		if got := c.pool.linearGroups(c.states); got != c.groups {
			t.Errorf("%s: %d groups, want %d", c.model, got, c.groups)
		}
	}
}

func TestImpossibleCacheSizeIsUnknown(t *testing.T) {
	cards := []ModelCard{ReadCard([]byte(`{"id":"m","max_model_len":32768}`))}
	for labels, want := range map[string]int{
		`block_size="16",num_gpu_blocks="4000"`:                              64_000,
		`block_size="16",num_gpu_blocks="1000"`:                              0,
		`block_size="16",num_gpu_blocks="1000",kv_cache_size_tokens="16000"`: 16_000,
		`block_size="16",num_gpu_blocks="4000",mamba_cache_mode="align"`:     0,
		`block_size="528",num_gpu_blocks="4000",mamba_cache_mode="align"`:    2_112_000,
	} {
		load := parseMetrics([]byte("vllm:cache_config_info{" + labels + "} 1.0\n"))
		load.DropImpossibleCache(cards)
		if load.CacheTokens != want || (load.BlockTokens == 0) != (want == 0) {
			t.Errorf("%s: %d tokens in blocks of %d, want %d tokens", labels, load.CacheTokens, load.BlockTokens, want)
		}
	}
}

func TestRecordedLayoutsOfVLLM036AreRead(t *testing.T) {
	for file, want := range map[string]fleet.Layout{
		"vllm_0.36_plain.txt":  {},
		"vllm_0.36_hybrid.txt": {Checkpoints: true, PoolTokens: 108_800, CheckpointTokens: 1632},
	} {
		if got := parseMetrics(capture(t, file)); got.Layout != want || !got.Known || got.CacheTokens == 0 {
			t.Errorf("%s: got %+v, want the layout %+v", file, got, want)
		}
	}
}

func TestSGLangsPoolOfInt8CheckpointsCounts(t *testing.T) {
	for info, want := range map[string]int{
		`{"enable_int8_mamba_checkpoint":false,"int8_mamba_ckpt_size":null}`: 40,
		`{"enable_int8_mamba_checkpoint":true,"int8_mamba_ckpt_size":null}`:  80,
		`{"enable_int8_mamba_checkpoint":true,"int8_mamba_ckpt_size":500}`:   1000,
	} {
		p, err := readSGLangProperties(func(_ string, into any) error { return json.Unmarshal([]byte(info), into) }, nil)
		if got := p.CheckpointPool.MaxCheckpoints(40, 2); got != want || err != nil {
			t.Errorf("%s: %d checkpoints, want %d; %v", info, got, want, err)
		}
	}
}
