package dialect

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"kvca/router/fleet"
)

const (
	sglangOwner = "sglang"
	// maxStepLimit bounds a --watchdog-timeout that is set very high to switch the watchdog off.
	maxStepLimit = time.Hour
	// sglangLoadsPath works even without --enable-metrics.
	sglangLoadsPath = "/v1/loads"
	// sglangInterrupted ends a chat of Kimi K3 at a full queue, a failure or an abort. Its streams
	// have no error events.
	sglangInterrupted = "server_interrupted"
)

var sglang = &Dialect{
	Name:          "sglang",
	CachingAdvice: "Start it without --disable-radix-cache.",
	ContextAdvice: "Restart SGLang with a larger --context-length, or without --allow-auto-truncate, so that clients get an error.",
	owner:         sglangOwner,

	metricsFlag:      "--enable-metrics",
	cachedTokensFlag: "--enable-cache-report",

	ReadyPath: "/ready", // from 1.0.1 on; it costs nothing, and fails while the engine is paused
	// With SGLANG_ENABLE_HEALTH_ENDPOINT_GENERATION=false, /health responds without asking the
	// scheduler.
	TestRequest: &TestRequest{Path: "/health_generate"},

	UsesCacheSalt: true,
	// As of 1.0.1. Elsewhere SGLang responds from the base model.
	adapterPaths: []string{
		"/v1/chat/completions", "/v1/completions", "/v1/messages", "/v1/embeddings", "/v2/embed", "/v1/score", "/v1/decisions", "/v1/systemone",
	},
	loraPathPaths: []string{"/v1/chat/completions", "/v1/completions", "/v1/embeddings", "/generate", "/classify"},

	WeightsPath: "/model_info",

	MayBeNIM:       true,
	metricPrefixes: []string{"sglang:"},
	metrics: map[string]sampleReader{
		"sglang:num_running_reqs":          func(s *scraper, rest []byte) { s.running.add(rest) },
		"sglang:num_queue_reqs":            func(s *scraper, rest []byte) { s.waiting.add(rest) },
		"sglang:max_total_num_tokens":      func(s *scraper, rest []byte) { s.tokens.add(rest) },
		"sglang:hicache_host_total_tokens": func(s *scraper, rest []byte) { s.hostTokens.add(rest) },
		"sglang:token_usage":               (*scraper).addUsage,
		"sglang:prompt_tokens_total":       (*scraper).addWork,
		"sglang:generation_tokens_total":   (*scraper).addWork,
		"sglang:realtime_tokens_total":     readSGLangStepTokens,
		"sglang:page_size":                 (*scraper).readBlockTokens,
		"sglang:lora_pool_slots_total":     readSGLangAdapterSlots,
		"sglang:mamba_available_tokens":    func(s *scraper, rest []byte) { s.pools.freeStates.add(rest) },
		"sglang:mamba_evictable_tokens":    func(s *scraper, rest []byte) { s.pools.cachedStates.add(rest) },
		"sglang:mamba_used_tokens":         func(s *scraper, rest []byte) { s.pools.usedStates.add(rest) },
		"sglang:max_total_num_tokens_swa":  func(s *scraper, rest []byte) { s.pools.windowTokens.add(rest) },
		"sglang:spec_num_steps":            func(s *scraper, rest []byte) { s.pools.draftSteps.add(rest) },
	},
	GaugesLag: true, // it updates them at a prefill, then every 40 steps (--decode-log-interval)
	counters: counterNames{
		prompt: "sglang:prompt_tokens_total", generated: "sglang:generation_tokens_total", cached: "sglang:cached_tokens_total",
		omitsZero: true,
	},
	LoadsPath:  sglangLoadsPath,
	ParseLoads: parseSGLangLoads,

	readProperties: readSGLangProperties,
	rankMembers:    map[string]string{"/generate": "routed_dp_rank"},
	priority: bodyPriority{paths: []string{ // as of 1.0.1
		"/v1/completions", "/v1/responses", "/v1/embeddings", "/v2/embed", "/encode", "/classify", "/v1/classify",
	}},

	Transfer: TransferBootstrap,
	ReadMode: func(get Getter) (string, error) { return readWord(get, "/model_info", "disaggregation_mode") },

	fixCard:      nameSGLangAdapter,
	DefaultModel: "default",
	AssumesModel: true,

	// SGLang leaves tools out at tool_choice "none", keeps the client's order of their fields, and
	// joins texts by a space.
	RendersOwnWay: true,

	usagePaths: []string{"/v1/chat/completions", "/v1/completions"},

	signs: Signs{RoleEndsPrefill: true, FailureReason: sglangInterrupted},
	errors: errorWords{
		// --max-queued-requests and SGLANG_REQ_WAITING_TIMEOUT
		fullQueue: []string{"queue", "higher priority", "waiting timeout"},
		tooLong:   []string{"maximum allowed length", "is longer than the maximum", "exceeds the maximum number of tokens"},
		badRequest: []string{ // a streamed /v1/responses calls them server_error
			"disaggregated request received without",
			"temperature must", "top_p must", "top_k must", "min_p must", "_penalty must", "_new_tokens must", "sampling_seed must",
			"logit_bias must", "logit_bias values must", "only one of json_schema", "stop strings are allowed",
		},
	},
	unwrapError: unwrapSGLangError,
	readAbort:   readSGLangAbort,
}

func readSGLangAdapterSlots(s *scraper, rest []byte) {
	if v, ok := sample(rest); ok && v > 0 && v <= MaxModels {
		s.load.MaxAdapters = int(v)
	}
}

// readSGLangProperties reads the engine's flags. Ranks are replicas of the model, or the groups of
// DP attention. The response waits for the scheduler, so it is asked for only once.
func readSGLangProperties(get Getter, _ []ModelCard) (Properties, error) {
	var info struct {
		Replicas      uint16 `json:"dp_size"`
		Groups        uint16 `json:"attn_dp_size"`
		BootstrapPort uint16 `json:"disaggregation_bootstrap_port"`
		APIPort       uint16 `json:"port"`
		MetricsPort   uint16 `json:"metrics_server_port"` // from 1.0.2 on
		// MaxTokens is the smaller of the engine's context and its KV pool.
		MaxTokens   uint32 `json:"max_req_len"`
		CutsPrompts bool   `json:"allow_auto_truncate"`
		// A storage backend may be attached at any time.
		HasTiers        bool    `json:"enable_hierarchical_cache"`
		HasLMCache      bool    `json:"enable_lmcache"`
		Frontend        string  `json:"frontend"`
		WatchdogSeconds float64 `json:"watchdog_timeout"`
		CheckpointPool
		Schedulers []struct {
			Slots uint32 `json:"effective_max_running_requests_per_dp"`
		} `json:"internal_states"`
	}
	err := get("/server_info", &info)
	ranks, slots := min(int(info.Replicas)*max(int(info.Groups), 1), MaxRanks), 0
	if len(info.Schedulers) > 0 {
		slots = min(int(info.Schedulers[0].Slots)*max(ranks, 1), MaxSlots)
	}
	ignoresSaltAt := []string{"/v1/embeddings", "/v1/classify", "/classify", "/v1/score", "/v1/rerank"}
	if info.Frontend == "rust" { // as of 1.0.1
		ignoresSaltAt = append(ignoresSaltAt, "/v1/completions")
	}
	return Properties{
		IgnoresSaltAt:  ignoresSaltAt,
		CheckpointPool: info.CheckpointPool,
		Capacity:       fleet.Capacity{Slots: fleet.Count(slots, fleet.FromEngine)},
		Ranks:          ranks,
		BootstrapPort:  int(info.BootstrapPort),
		APIPort:        int(info.APIPort),
		MetricsPort:    int(info.MetricsPort),
		MaxTokens:      int64(info.MaxTokens),
		StepLimit:      time.Duration(min(max(info.WatchdogSeconds, 0), maxStepLimit.Seconds()) * float64(time.Second)),
		CutsPrompts:    info.CutsPrompts,
		HasStorage:     info.HasTiers || info.HasLMCache,
		Fixed:          info.Replicas > 0 || info.BootstrapPort > 0,
	}, err
}

// unwrapSGLangError reads the 400 of a non-streaming /v1/responses. Where the engine has rejected
// or failed, the message begins with the true status, as in "503: The request queue is full."
func unwrapSGLangError(status int, body []byte) (trueStatus int, text []byte) {
	var answer struct{ Error struct{ Message string } }
	if status != http.StatusBadRequest || json.Unmarshal(body, &answer) != nil {
		return 0, nil
	}
	number, message, found := strings.Cut(answer.Error.Message, ": ")
	trueStatus, _ = strconv.Atoi(number) // 0 for any other beginning
	if !found || trueStatus/100 != 5 && trueStatus != http.StatusTooManyRequests {
		return 0, nil
	}
	return trueStatus, []byte(message)
}

// readSGLangAbort reads an event of /generate. An abort without a status was asked for, by
// /abort_request.
func readSGLangAbort(event []byte) (status int, text []byte) {
	var answer struct {
		Meta struct {
			Reason struct {
				Type, Message string
				Status        int `json:"status_code"`
			} `json:"finish_reason"`
		} `json:"meta_info"`
	}
	if json.Unmarshal(event, &answer) != nil {
		return 0, nil
	}
	reason := answer.Meta.Reason
	if reason.Type != "abort" || reason.Status < http.StatusBadRequest {
		return 0, nil
	}
	return reason.Status, []byte(reason.Message)
}

func parseSGLangLoads(body []byte) (Load, error) {
	var page struct {
		Start float64 `json:"process_start_time"`
		Loads []struct {
			Rank    uint16  `json:"dp_rank"`
			Running uint32  `json:"num_running_reqs"`
			Waiting uint32  `json:"num_waiting_reqs"`
			Tokens  uint32  `json:"max_total_num_tokens"`
			Usage   float64 `json:"token_usage"`
		}
	}
	if err := json.Unmarshal(body, &page); err != nil {
		return Load{}, fmt.Errorf("read %s: %w", sglangLoadsPath, err)
	}
	s := scraper{load: Load{Start: page.Start}}
	for _, l := range page.Loads {
		s.running.set(int(l.Rank), float64(l.Running))
		s.waiting.set(int(l.Rank), float64(l.Waiting))
		s.tokens.set(int(l.Rank), float64(l.Tokens))
		s.usage.add(l.Usage)
	}
	return s.finish(), nil
}

// nameSGLangAdapter renames an adapter to BASE:NAME, which is what requests must say. SGLang lists
// it by its own name, and silently serves that name from the base model.
func nameSGLangAdapter(c *ModelCard) {
	if c.OwnedBy == sglangOwner && c.Parent != "" && c.Parent != c.ID && !strings.HasPrefix(c.ID, c.Parent+":") {
		c.ID = c.Parent + ":" + c.ID
	}
}

// readSGLangStepTokens reads a counter that moves with every step of the scheduler.
func readSGLangStepTokens(s *scraper, rest []byte) {
	eachLabel(rest, func(name, value []byte) {
		switch {
		case string(name) != "mode":
		case string(value) == "prefill_compute":
			s.stepPrefill.add(rest)
		case string(value) == "decode":
			s.stepDecode.add(rest)
		}
	})
}
