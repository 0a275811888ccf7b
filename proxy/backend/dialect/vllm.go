package dialect

import (
	"bytes"
	"encoding/json"
	"net/http"
	"regexp"
	"slices"
	"strings"
)

var vllm = &Dialect{
	Name:          "vllm",
	CachingAdvice: "Start it with --enable-prefix-caching, and without --no-enable-prefix-caching.",
	owner:         vllmOwner,
	ownsCard:      func(c ModelCard) bool { return c.OwnedBy == rustFrontendOwner },

	cachedTokensFlag: "--enable-prompt-tokens-details",

	TestRequest: &TestRequest{Path: "/v1/completions", Body: oneTokenCompletion},
	PausedPath:  "/is_paused",
	PausePath:   "/pause",
	IsPaused:    vllmIsPaused,

	WeightsPath:        "/weight_info",
	KeepsCacheAtUpdate: true,

	UsesCacheSalt:  true,
	readProperties: readVLLMProperties,

	MayBeNIM:       true,
	metricPrefixes: []string{"vllm:", "lmcache:"},
	metrics: map[string]sampleReader{
		"vllm:num_requests_running":           (*scraper).addRunning,
		"vllm:num_requests_waiting":           (*scraper).addWaiting,
		"vllm:num_requests_waiting_by_reason": readVLLMWaitingReason,
		"vllm:prefix_cache_hits_total":        func(s *scraper, rest []byte) { addCount(&s.load.Scheduler.HitTokens, rest) },
		"vllm:kv_cache_usage_perc":            readVLLMUsage,
		// Up to 0.11. The new name exists from 0.9.2.
		"vllm:gpu_cache_usage_perc":                 (*scraper).addOldUsage,
		"vllm:prompt_tokens_total":                  (*scraper).addWork,
		"vllm:generation_tokens_total":              readVLLMGenerated,
		"vllm:time_to_first_token_seconds_count":    func(s *scraper, rest []byte) { addCount(&s.load.Scheduler.FirstTokens, rest) },
		"vllm:cache_config_info":                    readVLLMCacheConfig,
		"vllm:kv_offload_config_info":               readVLLMOffloadConfig,
		"vllm:simple_kv_offload_info":               readVLLMSimpleOffloadConfig,
		"vllm:lora_requests_info":                   readVLLMAdapters,
		"vllm:engine_sleep_state":                   readVLLMSleepState,
		"vllm:prompt_tokens_cached_by_source_total": readVLLMCachedBySource,
		"vllm:external_prefix_cache_queries_total":  readVLLMExternalQueries,

		"vllm:spec_decode_num_accepted_tokens_per_pos_total": readVLLMDraftPosition,
	},
	readOtherMetric: readVLLMConnector,
	counters: counterNames{
		prompt: "vllm:prompt_tokens_total", generated: "vllm:generation_tokens_total", cached: "vllm:prompt_tokens_cached_total",
		queries: "vllm:prefix_cache_queries_total", hits: "vllm:prefix_cache_hits_total",
	},

	rankSince: map[string]version{"/v1/responses": {0, 35}},

	priority: bodyPriority{lowerFirst: true, paths: []string{ // as of 0.32
		"/v1/embeddings", "/v2/embed", "/pooling", "/classify", "/score", "/v1/score", "/rerank", "/v1/rerank", "/v2/rerank",
		"/v1/chat/completions/batch", "/v1/systemone", "/inference/v1/generate",
	}},

	usagePaths: []string{"/v1/chat/completions", "/v1/completions"},

	AssumesModel: true,

	signs: Signs{RoleEndsPrefill: true},
	errors: errorWords{
		// These come from --max-num-queued-reqs and --max-num-queued-tokens.
		fullQueue: []string{"busy", "backlog"},
		// vLLM says so from 0.35 on. Earlier versions hold the request.
		paused:     []string{"generation is paused"},
		tooLong:    []string{"maximum model length", "max_model_len"},
		badRequest: []string{"badrequesterror"},
	},
}

// The owned_by of the model cards of vLLM's two API servers.
const (
	vllmOwner         = "vllm"
	rustFrontendOwner = "vllm-frontend-rs"
)

// NumbersRanksOverGroup reports whether an engine whose model cards have this owned_by identifies a
// data-parallel rank by its number in the whole group, as vLLM's Rust frontend does. Others count
// from 0 on each host.
func NumbersRanksOverGroup(owner string) bool { return owner == rustFrontendOwner }

// ClosesPortLast reports whether an engine whose model cards have this owned_by computes nothing
// once it has closed its port. vLLM's Python frontend then leaves its open connections silent
// forever. Other servers close the port first.
func ClosesPortLast(owner string) bool { return owner == vllmOwner }

// HasGenerated reports whether the response to a TestRequest with a Body has its token.
func HasGenerated(answer []byte) bool {
	var completion struct {
		Choices []struct {
			Reason string `json:"finish_reason"`
		}
	}
	return json.Unmarshal(answer, &completion) == nil && len(completion.Choices) > 0 && completion.Choices[0].Reason != "abort"
}

func oneTokenCompletion(model string) []byte {
	// This can't fail.
	body, _ := json.Marshal(map[string]any{"model": model, "prompt": "ping", "max_tokens": 1})
	return body
}

func vllmIsPaused(body []byte) bool {
	var answer struct {
		Paused bool `json:"is_paused"`
	}
	return json.Unmarshal(body, &answer) == nil && answer.Paused
}

// vllmMessagesError is how a stream of /v1/messages reports any rejection. vLLM fails to read its
// own error as a chunk, and quotes two letters of the message, and the code.
var vllmMessagesError = regexp.MustCompile(`for ChatCompletionStreamResponse.*?\{'error': \{'message': '(..)\.\.\.[^{}]*'code': (\d{3})\}`)

// readVLLMMessagesError returns the status in such an error, 0 for another text. The message that
// rejects a rank begins with data_parallel_rank.
func readVLLMMessagesError(text []byte) (status int, refusesRank bool) {
	match := vllmMessagesError.FindSubmatch(text)
	if match == nil {
		return 0, false
	}
	status = number(match[2])
	return status, status == http.StatusBadRequest && string(match[1]) == "da"
}

// readVLLMGenerated reads a counter that moves with every step of the scheduler.
func readVLLMGenerated(s *scraper, rest []byte) {
	s.load.CountsSteps = true
	s.addRankStep(rest)
	s.addWork(rest)
	addCount(&s.load.Scheduler.GeneratedTokens, rest)
}

// readVLLMUsage reads the only figure that moves during a long prefill.
func readVLLMUsage(s *scraper, rest []byte) {
	s.addUsage(rest)
	s.addRankStep(rest)
}

func readVLLMWaitingReason(s *scraper, rest []byte) {
	deferred := false
	eachLabel(rest, func(name, value []byte) {
		deferred = deferred || string(name) == "reason" && string(value) == "deferred"
	})
	if deferred {
		addCount(&s.load.Scheduler.Deferred, rest)
	}
}

// readVLLMCacheConfig sizes the cache: in tokens if vLLM reports them, and otherwise in blocks.
func readVLLMCacheConfig(s *scraper, rest []byte) {
	var tokens, blocks, block, stateBlock int
	var stateMode string
	after := eachLabel(rest, func(name, value []byte) {
		switch string(name) {
		case "kv_cache_size_tokens":
			tokens = number(value)
		case "num_gpu_blocks":
			blocks = number(value)
		case "kv_offloading_size": // in GiB, and the size of a token is not reported
			size, _ := sampleValue(value)
			s.load.Offloads = s.load.Offloads || size > 0
		case "cache_hit_alignment_tokens":
			s.load.HitAlignment = number(value)
		// The first label is the smallest block size of any group.
		case "block_size", "effective_attention_block_size":
			block = max(block, number(value))
		case "kv_cache_max_concurrency":
			s.pool.concurrency, _ = sampleValue(value)
		case "mamba_cache_mode": // 0.36 lacks it, and always aligns
			stateMode = string(value)
		case "mamba_block_size":
			stateBlock = number(value)
		case "sliding_window":
			s.pool.windows = number(value) > 0
		case "enable_prefix_caching":
			s.load.PrefixCachingOff = string(value) == "False"
		}
	})
	if v, ok := sampleValue(after); !ok || v == 0 {
		return
	}
	s.pool.linear = stateMode == "align" || stateMode == "" && stateBlock > 0 && !s.load.PrefixCachingOff
	s.pool.isBefore036 = stateMode != ""
	if tokens == 0 && s.pool.linear && block < minLinearBlockTokens {
		block = 0 // 0.21 reports the size from before it enlarged its blocks
	}
	switch {
	case blocks == 1: // a model without a KV cache, such as BERT
	case tokens > 0 && tokens < MaxCacheTokens: // of one rank
		s.load.CacheTokens += tokens
	// Each rank repeats the sum over all ranks.
	case tokens == 0 && block > 0 && blocks < MaxCacheTokens/block:
		s.load.CacheTokens = blocks * block
		s.load.isCacheDerived = true
	}
	s.load.BlockTokens = max(s.load.BlockTokens, block)
	s.pool.ranks++
	s.pool.tokens = tokens
	s.pool.blocks = blocks
}

// readVLLMOffloadConfig reads the size of one rank's offloaded cache in CPU memory. Each tier
// behind that has a series too, without a size.
func readVLLMOffloadConfig(s *scraper, rest []byte) {
	tier := readVLLMTier(s, rest, "cpu_kv_cache_size_tokens")
	s.hostTokens.set(tier.rank, tier.size)
	s.load.HasFurtherTier = s.load.HasFurtherTier || tier.isFurther
}

// readVLLMSimpleOffloadConfig reads the size of one rank's tier, in blocks like the blocks of the
// GPU's pool.
func readVLLMSimpleOffloadConfig(s *scraper, rest []byte) {
	tier := readVLLMTier(s, rest, "capacity_blocks")
	s.pool.tierBlocks.set(tier.rank, tier.size)
	s.pool.isTierLazy = tier.isLazy
}

// vllmTier is what one series says about a tier.
type vllmTier struct {
	rank      int
	size      float64 // 0 if the series lacks it, or has "None"
	isFurther bool    // it lies behind the first
	isLazy    bool    // it gets only the blocks that the GPU is about to evict
}

// readVLLMTier notices a tier, and reads its size from a label.
func readVLLMTier(s *scraper, rest []byte, sizeLabel string) (tier vllmTier) {
	s.noteTierConnector()
	after := eachLabel(rest, func(name, value []byte) {
		switch string(name) {
		case "engine":
			tier.rank = number(value)
		case "tier": // such as 0:primary or 1:fs
			position, _, _ := bytes.Cut(value, []byte(":"))
			tier.isFurther = number(position) > 0
		case "lazy_offload":
			tier.isLazy = string(value) == "true"
		case sizeLabel:
			tier.size = float64(number(value))
		}
	})
	if v, ok := sampleValue(after); !ok || v == 0 {
		return vllmTier{rank: tier.rank}
	}
	return tier
}

func (s *scraper) noteTierConnector() {
	s.load.Offloads = true
	s.load.Connector = max(s.load.Connector, OtherConnector)
}

// readVLLMAdapters keeps the newest series of adapters: vLLM leaves the old ones behind, each with
// its time as the value.
func readVLLMAdapters(s *scraper, rest []byte) {
	end := bytes.LastIndexByte(rest, '}') + 1
	if at, ok := sampleValue(rest[end:]); ok && at >= s.adaptersAt {
		s.adaptersAt = at
		s.adapters = append(s.adapters[:0], rest[:end]...)
	}
}

// readAdapters reads the labels of the series that readVLLMAdapters has kept.
func (s *scraper) readAdapters() {
	var names []string
	eachLabel(s.adapters, func(name, value []byte) {
		switch string(name) {
		case "max_lora":
			s.load.MaxAdapters = min(number(value), MaxModels)
		case "running_lora_adapters", "waiting_lora_adapters":
			for name := range strings.SplitSeq(string(value), ",") {
				if name = strings.TrimSpace(name); name != "" && len(names) < MaxModels {
					names = append(names, name)
				}
			}
		}
	})
	slices.Sort(names)
	s.load.LoRA = slices.Compact(names)
}

// readVLLMSleepState reads whether one of the engine's schedulers is awake.
func readVLLMSleepState(s *scraper, rest []byte) {
	awake := false
	after := eachLabel(rest, func(name, value []byte) {
		awake = awake || string(name) == "sleep_state" && string(value) == "awake"
	})
	if v, ok := sampleValue(after); ok && awake {
		s.awake = s.awake || v > 0
		s.load.Asleep = !s.awake
	}
}

// readVLLMCachedBySource notices hits in a tier, whichever connector has served them.
func readVLLMCachedBySource(s *scraper, rest []byte) {
	tier := false
	after := eachLabel(rest, func(name, value []byte) {
		tier = tier || string(name) == "source" && (string(value) == "host" || string(value) == "disk")
	})
	if hits, ok := sampleValue(after); ok && tier && hits > 0 {
		s.load.Offloads = true
	}
}

// readVLLMExternalQueries reads a counter that every vLLM has, and that only a connector moves.
func readVLLMExternalQueries(s *scraper, rest []byte) {
	if v, ok := sample(rest); ok && v > 0 {
		s.load.Connector = max(s.load.Connector, OtherConnector)
	}
}

// readVLLMConnector notices the KV connector that a metric belongs to.
func readVLLMConnector(s *scraper, name []byte) {
	has := func(prefix string) bool { return bytes.HasPrefix(name, []byte(prefix)) }
	switch {
	case has("vllm:nixl_"):
		s.load.Connector = NIXLConnector
	// Mooncake's store, which does no disaggregation, has other metrics.
	case has("vllm:mooncake_xfer_"), has("vllm:mooncake_num_"):
		s.load.Connector = max(s.load.Connector, MooncakeConnector)
	case has("vllm:kv_offload"), has("vllm:simple_kv_offload"), has("vllm:lmcache_mp_"):
		s.noteTierConnector()
	case has("lmcache:"):
		s.noteTierConnector()
		s.load.SaltlessStore = max(s.load.SaltlessStore, LMCache)
	case has("vllm:mooncake_"):
		s.load.Connector = max(s.load.Connector, OtherConnector)
	case has("vllm:hf3fs_"):
		s.load.Connector = max(s.load.Connector, OtherConnector)
		s.load.SaltlessStore = HF3FS
	}
}

// NIXLTakesTransferID reports whether the NixlPushConnector of a version pairs subrequests by
// transfer_id. An unknown version counts as old.
func NIXLTakesTransferID(vllmVersion string) bool {
	return !parseVersion(vllmVersion).isBefore(version{0, 36})
}

// readVLLMProperties reads what follows from the engine's version.
func readVLLMProperties(get Getter, _ []ModelCard) (Properties, error) {
	text, err := ReadVersion(get)
	p := Properties{Fixed: true}
	if v := parseVersion(text); v != (version{}) && v.isBefore(version{0, 35}) {
		p.IgnoresSaltAt = []string{"/v1/messages"}
	}
	return p, err
}
