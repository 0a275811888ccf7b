package dialect

import (
	"bytes"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"

	"kvca/router/fleet"
)

func TestEveryEnginesMetricsAreRead(t *testing.T) {
	cases := map[string]Load{
		"vllm_load.txt":       {Dialect: vllm, Known: true, Running: 14, Waiting: 16, KVUsage: 0.9921259842519685, CacheTokens: 4096, BlockTokens: 32, Start: 1.79597746326e+09, CountsSteps: true},
		"vllm_idle.txt":       {Dialect: vllm, Known: true, CacheTokens: 4096, BlockTokens: 32, Start: 1.79597746326e+09, CountsSteps: true},
		"vllm_ranks_lora.txt": {Dialect: vllm, Known: true, Running: 7, Waiting: 2, KVUsage: 0.5, CacheTokens: 3200, BlockTokens: 16, Start: 1.7e9, LoRA: []string{"a", "b", "c"}, MaxAdapters: 4, RankRequests: RankValues{0: 4, 1: 5}, isCacheDerived: true},
		"sglang.txt":          {Dialect: sglang, Known: true, Running: 7, Waiting: 3, KVUsage: 0.28, CacheTokens: 454000, BlockTokens: 16, Work: 8128902},
		"tgi.txt":             {Dialect: tgi, Known: true, Running: 5, Waiting: 2, Work: 812},
		"llamacpp.txt":        {Dialect: llamaCpp, Known: true, Running: 4, Waiting: 1, KVUsage: 0.5, Work: 9120},
	}
	for name, want := range cases {
		t.Run(name, func(t *testing.T) {
			got := parseMetrics(capture(t, name))
			if want.Work == 0 {
				got.Work, got.Scheduler = 0, Scheduler{}
			}
			want.HasKVUsage = got.Dialect != tgi
			got.Counters = Counters{} // see TestCountersOfEachEngine
			if !reflect.DeepEqual(got, want) {
				t.Fatalf("got  %+v\nwant %+v", got, want)
			}
		})
	}
}

// All SGLang processes of a tensor- or pipeline-parallel group report the same tokens and requests.
// With priorities, there is a sample for each priority in addition to the total.
func TestSGLangsRanksAreCountedOnce(t *testing.T) {
	var text strings.Builder
	for _, rank := range []string{"0", "1"} {
		for _, part := range []string{"0", "1", "2", "3"} {
			labels := `model_name="m",tp_rank="` + part + `",pp_rank="0",dp_rank="` + rank + `"`
			text.WriteString("sglang:max_total_num_tokens{" + labels + "} 100000\n")
			text.WriteString("sglang:num_running_reqs{" + labels + `,priority=""} 7` + "\n")
			text.WriteString("sglang:num_running_reqs{" + labels + `,priority="1"} 5` + "\n")
			text.WriteString("sglang:num_queue_reqs{" + labels + "} 2\n")
		}
	}
	if got := parseMetrics([]byte(text.String())); got.CacheTokens != 200000 || got.Running != 14 || got.Waiting != 4 || !got.Known {
		t.Errorf("got %+v, want 200000 tokens, 14 running, 4 waiting", got)
	}
}

func parseMetrics(text []byte) Load {
	var p MetricsParser
	p.Parse(bytes.NewReader(text))
	return p.Load()
}

// adapterSeries returns the metric series that vLLM keeps for n different adapter lists.
func adapterSeries(n int) (page []byte) {
	for i := range n {
		page = fmt.Appendf(page, "vllm:lora_requests_info{max_lora=\"8\",running_lora_adapters=\"%s,last-%d\",waiting_lora_adapters=\"\"} %d\n",
			strings.Repeat("customer-support,", 8), i, 1_800_000_000+i)
	}
	return page
}

func TestMetricsPageOfAnySizeIsRead(t *testing.T) {
	long := "vllm:num_requests_running{x=\"" + strings.Repeat(" ", maxMetricsLine-len(`vllm:num_requests_running{x="`)) + "vllm:num_requests_running 100\n"
	page := slices.Concat([]byte("vllm:num_requests_running 14\n"), adapterSeries(30_000), []byte(long+"vllm:num_requests_waiting 3"))
	var p MetricsParser
	err := p.Parse(iotest.HalfReader(bytes.NewReader(page)))
	if got := p.Load(); err != nil || got.Running != 14 || got.Waiting != 3 || got.MaxAdapters != 8 || !slices.Equal(got.LoRA, []string{"customer-support", "last-29999"}) {
		t.Errorf("%+v, %v", got, err)
	}
	if err := p.Parse(io.MultiReader(bytes.NewReader(page[:100]), iotest.ErrReader(io.ErrUnexpectedEOF))); err == nil {
		t.Error("a page that broke off is taken for whole")
	}
}

func BenchmarkParseAdapterSeries(b *testing.B) {
	for _, n := range []int{2_500, 25_000} {
		page := adapterSeries(n)
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				parseMetrics(page)
			}
		})
	}
}

func capture(t testing.TB, name string) []byte {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("testdata", name))
	if err != nil {
		t.Fatal(err)
	}
	return text
}

// oracle sums a metric family with the Prometheus client library's parser.
func oracle(t testing.TB, text []byte, names ...string) float64 {
	t.Helper()
	parser := expfmt.NewTextParser(model.UTF8Validation)
	families, err := parser.TextToMetricFamilies(bytes.NewReader(text))
	if err != nil {
		t.Fatal(err)
	}
	sum := 0.0
	for _, name := range names {
		for _, m := range families[name].GetMetric() {
			sum += m.GetGauge().GetValue() + m.GetCounter().GetValue() + m.GetUntyped().GetValue()
		}
	}
	return sum
}

func TestScannerAgreesWithTheClientLibrary(t *testing.T) {
	for _, name := range []string{"vllm_load.txt", "vllm_idle.txt", "vllm_ranks_lora.txt", "sglang.txt", "llamacpp.txt", "tgi.txt"} {
		text := capture(t, name)
		got := parseMetrics(text)
		running := oracle(t, text, "vllm:num_requests_running", "sglang:num_running_reqs", "tgi_batch_current_size", "llamacpp:requests_processing")
		waiting := oracle(t, text, "vllm:num_requests_waiting", "sglang:num_queue_reqs", "tgi_queue_size", "llamacpp:requests_deferred")
		work := oracle(t, text, "vllm:prompt_tokens_total", "vllm:generation_tokens_total", "sglang:prompt_tokens_total", "llamacpp:prompt_tokens_total", "tgi_request_count")
		if got.Running != running || got.Waiting != waiting || math.Abs(got.Work-work) > 1e-6 {
			t.Errorf("%s: %v %v %v, want %v %v %v", name, got.Running, got.Waiting, got.Work, running, waiting, work)
		}
	}
}

func TestMalformedMetricsAreSkipped(t *testing.T) {
	const good = "vllm:num_requests_running 2\n"
	for _, bad := range []string{
		"vllm:num_requests_running{engine=\"0\n",
		"vllm:num_requests_running{engine} 3\n",
		"vllm:num_requests_running{engine=\"0\"}\n",
		"vllm:num_requests_running NaN\n",
		"vllm:num_requests_running +Inf\n",
		"vllm:num_requests_running -1\n",
		"vllm:num_requests_running abc\n",
		"vllm:num_requests_running\n",
		"vllm:kv_cache_usage_perc NaN\n",
		"vllm:num_requests_running_more 9\n",
		"sglang:max_total_num_tokens 1e300\n",
		"vllm:cache_config_info{num_gpu_blocks=\"99999999999999999999\",block_size=\"-4\"} 1\n",
		strings.Repeat("v", 1000) + "\n",
		"\n\n{}\n",
		"\xff\xfe\n",
	} {
		got := parseMetrics([]byte(bad + good))
		want := Load{Dialect: vllm, Known: true, Running: 2}
		if !reflect.DeepEqual(got, want) {
			t.Errorf("%q: %+v", bad, got)
		}
	}
	if got := parseMetrics([]byte("tgi_queue_size 3 1700000000000\r\ntgi_batch_current_size\t4")); got.Waiting != 3 || got.Running != 4 {
		t.Errorf("time stamp, tab, CR, no end of line: %+v", got)
	}
}

func TestKVUsageStaysBetweenZeroAndOne(t *testing.T) {
	for text, want := range map[string]float64{"1.5": 1, "-2": 0, "0.25": 0.25} {
		if got := parseMetrics([]byte("sglang:token_usage " + text)).KVUsage; got != want {
			t.Errorf("%s: %v, want %v", text, got, want)
		}
	}
}

func FuzzParseMetrics(f *testing.F) {
	for _, name := range []string{"vllm_ranks_lora.txt", "sglang.txt", "tgi.txt", "llamacpp.txt"} {
		f.Add(capture(f, name))
	}
	f.Add([]byte("vllm:cache_config_info{a=\"\\\\\\n\\\"\",block_size = \"16\" , num_gpu_blocks=\"3\",} 1 5"))
	f.Fuzz(func(t *testing.T, text []byte) {
		got := parseMetrics(text)
		if got.KVUsage < 0 || got.KVUsage > 1 || got.Running < 0 || got.Waiting < 0 || got.CacheTokens < 0 || got.BlockTokens < 0 {
			t.Fatalf("%+v", got)
		}
		if len(got.LoRA) > 2*MaxModels {
			t.Fatal("adapters without bound")
		}
	})
}

func BenchmarkParseMetrics(b *testing.B) {
	text := capture(b, "vllm_load.txt")
	b.SetBytes(int64(len(text)))
	b.ReportAllocs()
	for b.Loop() {
		parseMetrics(text)
	}
}

func TestPrefixCachingIsOffOnlyIfTheEngineSaysSo(t *testing.T) {
	for labels, want := range map[string]bool{`enable_prefix_caching="False"`: true, `enable_prefix_caching="True"`: false, ``: false} {
		if got := parseMetrics([]byte("vllm:cache_config_info{" + labels + "} 1")).PrefixCachingOff; got != want {
			t.Errorf("%s: off is %t, want %t", labels, got, want)
		}
	}
}

func TestCountersOfEachEngine(t *testing.T) {
	const vllmLookups = "vllm:prompt_tokens_total 100\nvllm:prefix_cache_queries_total 120\nvllm:prefix_cache_hits_total 30\n"
	for text, want := range map[string]Counters{
		vllmLookups: {Prompt: 100, Queries: 120, Hits: 30},
		vllmLookups + "vllm:prompt_tokens_cached_total 70":                  {Prompt: 100, Queries: 100, Hits: 70},
		"vllm:prompt_tokens_total 100\nvllm:generation_tokens_total 5":      {Prompt: 100, Generated: 5},
		"llamacpp:prompt_tokens_total 9\nllamacpp:tokens_predicted_total 5": {Generated: 5},
		"sglang:prompt_tokens_total 100":                                    {Prompt: 100, Queries: 100},
		`sglang:prompt_tokens_total 100
sglang:cached_tokens_total{cache_source="device"} 40
sglang:cached_tokens_total{cache_source="host"} 20`: {Prompt: 100, Queries: 100, Hits: 60},
	} {
		if got := parseMetrics([]byte(text)).Counters; got != want {
			t.Errorf("%s: got %+v, want %+v", text, got, want)
		}
	}
}

func TestOnlyRequestsWaitingForASlotAreCounted(t *testing.T) {
	type reading struct{ deferred, prompt, hits, generated, first, usage float64 }
	parse := func(r reading) Load {
		return parseMetrics(fmt.Appendf(nil, `vllm:num_requests_running 4
vllm:num_requests_waiting 5
vllm:num_requests_waiting_by_reason{engine="0",reason="capacity"} %v
vllm:num_requests_waiting_by_reason{engine="0",reason="deferred"} %v
vllm:prompt_tokens_total %v
vllm:prefix_cache_hits_total %v
vllm:generation_tokens_total %v
vllm:time_to_first_token_seconds_count %v
vllm:kv_cache_usage_perc %v
vllm:cache_config_info{block_size="16",num_gpu_blocks="10000"} 1
`, 5-r.deferred, r.deferred, r.prompt, r.hits, r.generated, r.first, r.usage))
	}
	for name, c := range map[string]struct {
		reading
		want int64
	}{
		"answers only":         {reading{generated: 200}, 5},
		"some are deferred":    {reading{generated: 200, deferred: 3}, 2},
		"short prompts":        {reading{generated: 200, prompt: 2000}, 5},
		"long prompts":         {reading{generated: 20, prompt: 10000}, 0},
		"long cached prompts":  {reading{generated: 20, prompt: 10000, hits: 9900}, 5},
		"an unfinished prompt": {reading{generated: 20, usage: 0.1}, 0},
		"answers of one token": {reading{generated: 60, first: 60, prompt: 10000}, 0},
		"cached embeddings":    {reading{first: 60, prompt: 10000, hits: 10000}, 5},
	} {
		previous, load := parse(reading{}), parse(c.reading)
		m := load.RoomSince(&previous)
		got := m.Waiting
		if m.PromptsFillSteps {
			got = 0
		}
		if got != c.want {
			t.Errorf("%s: %v wait for a slot, want %v", name, got, c.want)
		}
	}
}

func TestEngineMetricsHaveTheUncachedPrefillOfVLLMAndSGLang(t *testing.T) {
	want := fleet.EngineMetrics{Known: true, Running: 4, Waiting: 2, PromptsFillSteps: true, ComputedTokens: 8000, CountsPrefill: true}
	for _, page := range []string{
		`vllm:num_requests_running 4
vllm:num_requests_waiting 5
vllm:num_requests_waiting_by_reason{reason="deferred"} 3
vllm:prompt_tokens_total %[1]d
vllm:prefix_cache_hits_total %[2]d
vllm:generation_tokens_total %[4]d`,
		`sglang:num_running_reqs 4
sglang:num_queue_reqs 2
sglang:realtime_tokens_total{mode="prefill_cache",tp_rank="0"} %[2]d
sglang:realtime_tokens_total{mode="prefill_compute",tp_rank="0"} %[3]d
sglang:realtime_tokens_total{mode="prefill_compute",tp_rank="1"} %[3]d
sglang:realtime_tokens_total{mode="decode",tp_rank="0"} %[4]d`,
	} {
		previous := parseMetrics(fmt.Appendf(nil, page, 1000, 0, 1000, 0))
		load := parseMetrics(fmt.Appendf(nil, page, 11_000, 2000, 9000, 20))
		if got := load.RoomSince(&previous); got != want {
			t.Errorf("%s: got %+v", load.Dialect.Name, got)
		}
	}
}

func TestSingleBlockIsNotACache(t *testing.T) {
	load := parseMetrics([]byte(`vllm:cache_config_info{block_size="16",num_gpu_blocks="1",kv_cache_size_tokens="None"} 1`))
	if load.CacheTokens != 0 {
		t.Errorf("the cache has %d tokens", load.CacheTokens)
	}
}

func TestVLLMReportsItsOffloadedCacheSize(t *testing.T) {
	const twoRanks = `vllm:cache_config_info{block_size="16",engine="0",kv_cache_size_tokens="8000",num_gpu_blocks="2000"} 1
vllm:cache_config_info{block_size="16",engine="1",kv_cache_size_tokens="8000",num_gpu_blocks="2000"} 1
`
	for tier, want := range map[string]int{
		`vllm:kv_offload_config_info{cpu_kv_cache_size_tokens="30000",engine="0"} 1
vllm:kv_offload_config_info{cpu_kv_cache_size_tokens="30000",engine="1"} 1`: 60_000,
		`vllm:kv_offload_config_info{cpu_kv_cache_size_tokens="30000",engine="0",tier="0:primary"} 1
vllm:kv_offload_config_info{cpu_kv_cache_size_tokens="",engine="0",tier="1:fs"} 1`: 30_000,
		`vllm:simple_kv_offload_info{backend="cpu",capacity_blocks="3000",engine="0"} 1
vllm:simple_kv_offload_info{backend="cpu",capacity_blocks="3000",engine="1"} 1`: 48_000,
		`vllm:simple_kv_offload_info{capacity_blocks="3000",engine="0",lazy_offload="true"} 1
vllm:simple_kv_offload_info{capacity_blocks="3000",engine="1",lazy_offload="true"} 1`: 64_000,
		`vllm:kv_offload_config_info{cpu_kv_cache_size_tokens="None",engine="0"} 1`:  0,
		`vllm:kv_offload_config_info{cpu_kv_cache_size_tokens="30000",engine="0"} 0`: 0,
		`vllm:simple_kv_offload_used_blocks{engine="0"} 0`:                           0,
	} {
		l, hasDisk := parseMetrics([]byte(twoRanks+tier)), strings.Contains(tier, "1:fs")
		if l.HostTokens != want || l.HasFurtherTier != hasDisk || !l.Offloads || l.Connector != OtherConnector {
			t.Errorf("%s: got %+v, want a tier of %d tokens", tier, l, want)
		}
	}
}
