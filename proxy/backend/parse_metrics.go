package backend

import (
	"bytes"
	"strconv"
	"strings"
)

// engineLoad is what an engine's metrics say. Engines run several schedulers
// behind one address (data parallel ranks): counts and sizes are their sums, use
// is their mean.
type engineLoad struct {
	Known       bool // running or waiting was there
	Running     float64
	Waiting     float64
	KVUsage     float64 // 0 to 1
	CacheTokens int     // 0 unknown
	BlockTokens int     // 0 unknown
	HostTokens  int     // of the tier in CPU memory, 0 unknown
	Offloads    bool    // there is a tier behind the GPU
	LoRA        []string
	MaxAdapters int     // that one scheduler keeps in memory, 0 unknown
	Start       float64 // of the process, seconds since 1970; 0 unknown
	Work        float64 // tokens or requests ever processed: falls only at a restart
	Asleep      bool    // its weights are not in use: requests wait until it is woken
	Connector   connector
	// CountsSteps says that Work or KVUsage changes with every step of the scheduler, as vLLM's do.
	CountsSteps bool
	// RankRequests are the running and waiting requests of each rank; nil for a single rank.
	RankRequests rankValues
	// HitAlignment is the step of cache hits in tokens, 0 unknown. In hybrid models it exceeds
	// the block size of events.
	HitAlignment int
}

// mean of the samples of several schedulers.
type mean struct {
	sum float64
	n   int
}

func (m *mean) add(v float64) { m.sum, m.n = m.sum+v, m.n+1 }

func (m mean) value() (float64, bool) {
	if m.n == 0 {
		return 0, false
	}
	return min(max(m.sum/float64(m.n), 0), 1), true
}

// rankValues is one figure by data-parallel rank. SGLang runs a process for each part of the model,
// and those of one rank all report the same requests and tokens: the greatest value counts.
type rankValues map[int]float64

// add takes a sample. Of requests there is a total without a priority beside those of each.
func (r *rankValues) add(rest []byte) {
	rank, partial := 0, false
	after := eachLabel(rest, func(name, value []byte) {
		switch string(name) {
		case "dp_rank":
			rank = number(value)
		case "priority":
			partial = len(value) > 0
		}
	})
	if v, ok := sampleValue(after); ok && v >= 0 && !partial {
		r.set(rank, v)
	}
}

// set raises a rank's figure to v. Ranks beyond maxRanks are ignored.
func (r *rankValues) set(rank int, v float64) {
	if len(*r) == maxRanks && (*r)[rank] == 0 {
		return
	}
	if *r == nil {
		*r = make(rankValues)
	}
	(*r)[rank] = max((*r)[rank], v)
}

func (r rankValues) sum() (all float64) {
	for _, v := range r {
		all += v
	}
	return all
}

// scraper gathers the samples that the pool wants out of one exposition.
type scraper struct {
	load     engineLoad
	usage    mean
	oldUsage mean // the name that vLLM used up to 0.11, along with the new one from 0.9.2
	loraAt   float64
	pages    int

	running, waiting, tokens rankValues // of SGLang
	hostTokens               rankValues
	slept, awake             bool // vLLM says whether it sleeps, and one scheduler doesn't
}

// parseMetrics reads the Prometheus text format for the few samples that are
// wanted, and skips the rest, which is nine tenths histograms, at the speed of a
// byte search. What it can't read it skips, as engines differ.
func parseMetrics(text []byte) engineLoad {
	var s scraper
	for line := range bytes.SplitSeq(text, []byte("\n")) {
		if len(line) > 0 && line[0] != '#' {
			s.line(line)
		}
	}
	return s.finish()
}

func (s *scraper) finish() engineLoad {
	if v, ok := s.usage.value(); ok {
		s.load.KVUsage = v
	} else if v, ok := s.oldUsage.value(); ok {
		s.load.KVUsage = v
	}
	if s.load.BlockTokens == 0 {
		s.load.BlockTokens = s.pages
	}
	s.load.Asleep = s.slept && !s.awake
	if s.running != nil || s.waiting != nil {
		s.load.Known = true
		s.load.Running += s.running.sum()
		s.load.Waiting += s.waiting.sum()
	}
	for rank, running := range s.running {
		s.load.RankRequests.set(rank, running+s.waiting[rank])
	}
	if len(s.load.RankRequests) < 2 {
		s.load.RankRequests = nil
	}
	if tokens := s.tokens.sum(); tokens < maxCacheTokens {
		s.load.CacheTokens += int(tokens)
	}
	if tokens := s.hostTokens.sum(); tokens < maxCacheTokens {
		s.load.HostTokens += int(tokens)
	}
	return s.load
}

func (s *scraper) line(line []byte) {
	end := bytes.IndexAny(line[:min(len(line), 64)], "{ \t")
	if end < 0 || !hasKnownPrefix(line[0]) {
		return
	}
	name, rest := line[:end], line[end:]
	switch string(name) {
	case "process_start_time_seconds":
		if v, ok := sample(rest); ok {
			s.load.Start = max(s.load.Start, v)
		}
	case "vllm:num_requests_running", "tgi_batch_current_size", "llamacpp:requests_processing":
		s.addLoad(&s.load.Running, rest)
	case "vllm:num_requests_waiting", "tgi_queue_size", "llamacpp:requests_deferred":
		s.addLoad(&s.load.Waiting, rest)
	case "vllm:kv_cache_usage_perc", "sglang:token_usage", "llamacpp:kv_cache_usage_ratio":
		addMean(&s.usage, rest)
	case "vllm:gpu_cache_usage_perc":
		addMean(&s.oldUsage, rest)
	case "vllm:prompt_tokens_total", "vllm:generation_tokens_total", "sglang:prompt_tokens_total",
		"sglang:generation_tokens_total", "llamacpp:prompt_tokens_total", "llamacpp:tokens_predicted_total",
		"llamacpp:n_decode_total", "tgi_request_count":
		s.load.CountsSteps = s.load.CountsSteps || string(name) == "vllm:generation_tokens_total"
		if v, ok := sample(rest); ok {
			s.load.Work += v
		}
	case "vllm:cache_config_info":
		s.cacheConfig(rest)
	case "vllm:lora_requests_info":
		s.lora(rest)
	case "sglang:lora_pool_slots_total":
		if v, ok := sample(rest); ok && v > 0 && v <= maxModels {
			s.load.MaxAdapters = int(v)
		}
	case "vllm:engine_sleep_state":
		s.sleepState(rest)
	case "sglang:num_running_reqs":
		s.running.add(rest)
	case "sglang:num_queue_reqs":
		s.waiting.add(rest)
	case "sglang:max_total_num_tokens":
		s.tokens.add(rest)
	case "sglang:hicache_host_total_tokens":
		s.hostTokens.add(rest)
	case "vllm:prompt_tokens_cached_by_source_total":
		s.cachedBySource(rest)
	case "sglang:page_size":
		if v, ok := sample(rest); ok && v > 0 && v < 1<<20 {
			s.pages = int(v)
		}
	case "vllm:external_prefix_cache_queries_total": // every vLLM has it, and only a connector moves it
		if v, ok := sample(rest); ok && v > 0 {
			s.load.Connector = max(s.load.Connector, otherConnector)
		}
	default:
		s.load.Connector = max(s.load.Connector, connectorOf(name))
		s.load.Offloads = s.load.Offloads || bytes.HasPrefix(name, []byte("vllm:kv_offload")) || bytes.HasPrefix(name, []byte("lmcache:"))
	}
}

// connectorOf returns the KV connector that a metric belongs to.
func connectorOf(name []byte) connector {
	has := func(prefix string) bool { return len(name) >= len(prefix) && string(name[:len(prefix)]) == prefix }
	switch {
	case has("vllm:nixl_"):
		return nixlConnector
	case has("vllm:kv_offload"), has("vllm:mooncake_"), has("vllm:hf3fs_"), has("lmcache:"):
		return otherConnector
	}
	return noConnector
}

// hasKnownPrefix looks at a name's first letter: process_, vllm:, sglang:, tgi_, llamacpp:.
func hasKnownPrefix(c byte) bool { return c == 'p' || c == 'v' || c == 's' || c == 't' || c == 'l' }

func (s *scraper) addLoad(to *float64, rest []byte) {
	rank := 0
	after := eachLabel(rest, func(name, value []byte) {
		if string(name) == "engine" {
			rank = number(value)
		}
	})
	if v, ok := sampleValue(after); ok && v >= 0 {
		*to += v
		s.load.RankRequests.set(rank, s.load.RankRequests[rank]+v)
		s.load.Known = true
	}
}

func addMean(to *mean, rest []byte) {
	if v, ok := sample(rest); ok {
		to.add(v)
	}
}

// cacheConfig sizes the cache: in tokens where vLLM says so, else in blocks.
func (s *scraper) cacheConfig(rest []byte) {
	var tokens, blocks, block int
	after := eachLabel(rest, func(name, value []byte) {
		switch string(name) {
		case "kv_cache_size_tokens":
			tokens = number(value)
		case "num_gpu_blocks":
			blocks = number(value)
		case "kv_offloading_size": // in GiB, and the size of a token is not told
			size, _ := sampleValue(value)
			s.load.Offloads = s.load.Offloads || size > 0
		case "cache_hit_alignment_tokens":
			s.load.HitAlignment = number(value)
		case "block_size":
			block = number(value)
		}
	})
	if v, ok := sampleValue(after); !ok || v == 0 {
		return
	}
	if tokens == 0 && block > 0 && blocks < maxCacheTokens/block {
		tokens = blocks * block
	}
	if tokens < maxCacheTokens {
		s.load.CacheTokens += tokens
	}
	s.load.BlockTokens = max(s.load.BlockTokens, block)
}

// sleepState reads whether any of the engine's schedulers is awake.
func (s *scraper) sleepState(rest []byte) {
	awake := false
	after := eachLabel(rest, func(name, value []byte) {
		awake = awake || string(name) == "sleep_state" && string(value) == "awake"
	})
	if v, ok := sampleValue(after); ok && awake {
		s.slept, s.awake = true, s.awake || v > 0
	}
}

// lora keeps the adapters of the newest series: vLLM leaves the old ones behind,
// each with its time as the value.
func (s *scraper) lora(rest []byte) {
	var names []string
	after := eachLabel(rest, func(name, value []byte) {
		if string(name) == "max_lora" {
			s.load.MaxAdapters = min(number(value), maxModels)
		}
		if n := string(name); n != "running_lora_adapters" && n != "waiting_lora_adapters" {
			return
		}
		for name := range strings.SplitSeq(string(value), ",") {
			if name = strings.TrimSpace(name); name != "" && len(names) < maxModels {
				names = append(names, name)
			}
		}
	})
	if at, ok := sampleValue(after); ok && at >= s.loraAt {
		s.loraAt, s.load.LoRA = at, distinct(names)
	}
}

// number is a count in a label; "None" and nonsense are 0, unknown.
func number(text []byte) int {
	n, err := strconv.ParseInt(string(text), 10, 40)
	if err != nil || n < 0 {
		return 0
	}
	return int(n)
}

// sample is the value behind a name, labels or not.
func sample(rest []byte) (float64, bool) { return sampleValue(eachLabel(rest, nil)) }

func sampleValue(rest []byte) (float64, bool) {
	rest = bytes.TrimLeft(rest, " \t")
	if i := bytes.IndexAny(rest, " \t\r"); i >= 0 {
		rest = rest[:i] // a time stamp follows
	}
	v, err := strconv.ParseFloat(string(rest), 64)
	return v, err == nil && finite(v)
}
