package engine

import (
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"sync/atomic"
)

// endings counts how requests end.
type endings struct {
	stop, length, aborted, failed atomic.Uint64
}

func (e *endings) finished(reason string) {
	if reason == "length" {
		e.length.Add(1)
		return
	}
	e.stop.Add(1)
}

// transferCounts counts what a decode engine has fetched.
type transferCounts struct {
	tokens, failed atomic.Uint64
}

// transferFamilies are the metrics of vLLM's KV connector. They are counted for the whole server
// and shown at the first rank.
func (s *Server) transferFamilies(r *rank) []family {
	if s.cfg.Transfer.Fabric == nil {
		return nil
	}
	counts := &s.transfers
	if r != s.rank {
		counts = new(transferCounts)
	}
	failed := "vllm:nixl_num_failed_transfers_total"
	if s.cfg.Transfer.Fabric.cfg.Protocol == Mooncake {
		failed = "vllm:mooncake_num_failed_transfers_total"
	}
	return []family{
		one(failed, "counter", "Transfers that failed.", float64(counts.failed.Load())),
		{"vllm:prompt_tokens_by_source_total", "counter", "Prompt tokens, by where their KV cache came from.", []sample{
			{`,source="external_kv_transfer"`, float64(counts.tokens.Load())},
		}},
	}
}

// family is one Prometheus metric family.
type family struct {
	name, kind, help string
	samples          []sample
}

type sample struct {
	labels string // beyond engine and model_name
	value  float64
}

func one(name, kind, help string, value float64) family {
	return family{name, kind, help, []sample{{"", value}}}
}

// metrics writes the Prometheus exposition with vLLM's metric names. It formats the text directly,
// so it needs no registry or collector goroutine.
func (s *Server) metrics(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
	byRank := make([][]family, len(s.ranks))
	for i, r := range s.ranks {
		byRank[i] = slices.Concat(s.families(r), s.transferFamilies(r), s.cfg.tierFamilies())
	}
	for k, f := range byRank[0] {
		_, _ = fmt.Fprintf(w, "# HELP %s %s\n# TYPE %s %s\n", f.name, f.help, f.name, f.kind)
		for i, families := range byRank {
			for _, m := range families[k].samples {
				_, _ = fmt.Fprintf(w, "%s{engine=\"%d\",model_name=%q%s} %g\n", f.name, s.cfg.Events.Rank+i, s.cfg.Model, m.labels, m.value)
			}
		}
	}
	_, _ = fmt.Fprintf(w, "# HELP process_start_time_seconds Start time of the process since unix epoch in seconds.\n"+
		"# TYPE process_start_time_seconds gauge\nprocess_start_time_seconds %d\n", s.born.Unix())
	caching := "True"
	if s.cfg.NoKVCache {
		caching = "False"
	}
	_, _ = fmt.Fprintf(w, "# HELP vllm:cache_config_info Information of the LLMEngine CacheConfig\n# TYPE vllm:cache_config_info gauge\n")
	for i := range s.ranks {
		_, _ = fmt.Fprintf(w, "vllm:cache_config_info{block_size=\"%d\",cache_dtype=\"auto\",enable_prefix_caching=%q,engine=\"%d\",%s} 1\n",
			s.cfg.Profile.BlockTokens, caching, s.cfg.Events.Rank+i, s.cfg.cacheLabels())
	}
}

// cacheLabels returns the labels of vllm:cache_config_info that report the cache's size and layout.
// Only the sizes show that some layers have a window: vLLM reports a window only if all layers have
// it.
func (c *ServerConfig) cacheLabels() string {
	l := c.layout()
	switch {
	case c.NoKVCache:
		return `kv_cache_size_tokens="None",num_gpu_blocks="1"`
	case l.Groups == 0:
		return fmt.Sprintf(`kv_cache_size_tokens="%d",num_gpu_blocks="%d"`, l.ReportedTokens(), l.PoolBlocks())
	}
	stateBlock := "None"
	if l.isLinear() {
		stateBlock = strconv.Itoa(l.Profile.BlockTokens)
	}
	return fmt.Sprintf(`kv_cache_max_concurrency="%g",kv_cache_size_tokens="%d",mamba_block_size=%q,num_gpu_blocks="%d",sliding_window="None"`,
		l.concurrency(), l.ReportedTokens(), stateBlock, l.PoolBlocks()*c.Ranks)
}

// tierFamilies are the metrics of vLLM's offloading connector, for one rank.
func (c *ServerConfig) tierFamilies() []family {
	if c.CPUTier <= 0 {
		return nil
	}
	labels := fmt.Sprintf(`,cpu_blocks_per_chunk="1",cpu_kv_cache_size_tokens="%d",cpu_num_chunks="%d"`,
		c.layout().ToldTierTokens(c.OffloadBlocks), c.OffloadBlocks)
	return []family{{"vllm:kv_offload_config_info", "gauge", "The configuration of CPU offloading.", []sample{{labels, 1}}}}
}

// families are the metrics of one rank. How requests ended is counted for the whole server and
// shown at the first rank.
func (s *Server) families(r *rank) []family {
	st, ends, awake := r.state(), &s.endings, 1.0
	if r != s.rank {
		ends = new(endings)
	}
	if s.asleep.isShut() {
		awake = 0
	}
	if s.cfg.NoKVCache {
		st.KVUsage = 0
		st.OutputTokens = 0 // vLLM counts none for an embedding
	}
	stats, shown := r.exported()
	deferred := float64(r.deferred.Load())
	return []family{
		{"vllm:engine_sleep_state", "gauge", "1 for the state that the engine is in.", []sample{
			{`,sleep_state="awake"`, awake}, {`,sleep_state="weights_offloaded"`, 1 - awake},
		}},
		one("vllm:num_requests_running", "gauge", "Number of requests in model execution batches.", float64(shown.running)),
		one("vllm:num_requests_waiting", "gauge", "Number of requests waiting to be processed.", float64(st.Queued)+deferred),
		{"vllm:num_requests_waiting_by_reason", "gauge", "Waiting requests, by what they wait for.", []sample{
			{`,reason="capacity"`, float64(st.Queued)}, {`,reason="deferred"`, deferred},
		}},
		one("vllm:kv_cache_usage_perc", "gauge", "KV-cache usage. 1 means 100 percent usage.", st.KVUsage),
		one("vllm:prefix_cache_queries_total", "counter", "Prefix cache queries, in tokens.", float64(st.PromptTokens)),
		one("vllm:prefix_cache_hits_total", "counter", "Prefix cache hits, in tokens.", float64(st.CachedTokens)),
		one("vllm:prompt_tokens_total", "counter", "Number of prefill tokens processed.", float64(stats.Started.Prompt)),
		one("vllm:generation_tokens_total", "counter", "Number of generation tokens processed.", float64(st.OutputTokens)),
		one("vllm:time_to_first_token_seconds_count", "untyped", "Sequences with a first output. vLLM has a whole histogram.", float64(stats.FirstTokens)),
		one("vllm:num_preemptions_total", "counter", "Cumulative number of preemptions.", float64(st.Preemptions)),
		{"vllm:request_success_total", "counter", "Count of successfully processed requests.", []sample{
			{`,finished_reason="stop"`, float64(ends.stop.Load())},
			{`,finished_reason="length"`, float64(ends.length.Load())},
			{`,finished_reason="abort"`, float64(ends.aborted.Load())},
			{`,finished_reason="error"`, float64(ends.failed.Load())},
		}},
	}
}
