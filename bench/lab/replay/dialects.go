package main

// contextTokens is the context of every scripted engine, and of each slot of llama.cpp.
const contextTokens = 8192

// dialect describes one kind of engine: how KVCA recognizes it, and what it serves.
type dialect struct {
	name  string
	model string
	apis  []*api
	// pages has the responses to GET by path. A string is sent as plain text, and anything else as JSON.
	pages object
	// backend has settings of the backend that the manual asks for with this engine.
	backend object
	// isProvider marks a hosted API. It needs a key, rejects unknown fields, and is the fallback of a model that is down.
	isProvider bool
	// reportedModel is the name in its responses, if that is not model.
	reportedModel string
	// hasSlots gives it llama.cpp's four slots, with a context for each.
	hasSlots bool
}

func modelList(cards ...object) object { return object{"object": "list", "data": cards} }

func card(id, owner string) object {
	return object{"id": id, "object": "model", "owned_by": owner, "created": 1_700_000_000}
}

func with(o object, field string, value any) object {
	o[field] = value
	return o
}

var ollamaModels = object{"models": []object{{
	"name": "m:latest", "model": "m:latest", "context_length": contextTokens, "capabilities": []string{"completion"},
	"details": object{"format": "gguf", "family": "qwen35"},
}}}

var dialects = []*dialect{
	{
		name: "vllm", model: "m",
		apis: []*api{chat, completions, responses, messages, embeddings, rerank, score, tokenize, countTokens, transcriptions, realtime},
		pages: object{
			"/health":    "",
			"/v1/models": modelList(with(card("m", "vllm"), "max_model_len", contextTokens)),
			"/metrics":   "vllm:num_requests_running 0\nvllm:num_requests_waiting 0\nvllm:kv_cache_usage_perc 0\n",
		},
	},
	{
		name: "sglang", model: "m",
		apis: []*api{chat, completions, responses, messages, embeddings, rerank, score, tokenize, transcriptions, sglangGenerate},
		pages: object{
			"/health": "", "/ready": "", "/health_generate": "",
			"/v1/models":   modelList(with(card("m", "sglang"), "max_model_len", contextTokens)),
			"/server_info": object{"dp_size": 1, "version": "1.0.1", "watchdog_timeout": 300},
			"/metrics":     "sglang:num_running_reqs 0\nsglang:num_queue_reqs 0\nsglang:token_usage 0\n",
		},
	},
	{
		name: "llama.cpp", model: "m", hasSlots: true,
		apis: []*api{chat, completions, responses, messages, embeddings, rerank, tokenize, llamaCompletion},
		pages: object{
			"/health":    object{"status": "ok"},
			"/v1/models": modelList(with(card("m", "llamacpp"), "meta", object{"n_ctx": contextTokens, "n_ctx_train": 131_072})),
			"/props": object{
				"total_slots": slotCount, "default_generation_settings": object{"n_ctx": contextTokens},
				"build_info": "b9222-0000000", "is_sleeping": false,
			},
		},
	},
	{
		name: "ollama", model: "m:latest", backend: object{"slots": slotCount},
		apis: []*api{chat, completions, responses, messages, embeddings, ollamaChat, ollamaGenerate, ollamaEmbed},
		pages: object{
			"/": "Ollama is running", "/api/version": object{"version": "0.40.26"}, "/api/ps": ollamaModels, "/api/tags": ollamaModels,
			"/v1/models": modelList(card("m:latest", "library")),
		},
	},
	{
		name: "tgi", model: "m", apis: []*api{chat, completions, tgiGenerate},
		pages: object{"/health": "", "/v1/models": modelList(with(card("m", "m"), "created", 0))},
	},
	{
		name: "tensorrt-llm", model: "m", apis: []*api{chat, completions, responses},
		pages: object{"/health": "", "/v1/models": modelList(card("m", "tensorrt_llm"))},
	},
	{
		name: "nim", model: "m", apis: []*api{chat, completions},
		pages: object{
			"/v1/models": modelList(card("m", "system")),
			"/metrics":   "num_requests_running 0\nnum_requests_waiting 0\ngpu_cache_usage_perc 0\n",
		},
	},
	{
		name: "llama-swap", model: "m", apis: []*api{chat, messages, embeddings},
		pages: object{
			"/health": "OK", "/v1/models": modelList(card("m", "llama-swap")),
			"/running": object{"running": []object{{"model": "m", "state": "ready"}}},
		},
	},
	{
		name: "lm-studio", model: "m", apis: []*api{chat, responses, embeddings},
		pages: object{
			"/v1/models": modelList(card("m", "organization_owner")),
			"/api/v1/models": object{"models": []object{{
				"key": "m", "loaded_instances": []object{{"id": "m", "config": object{"context_length": contextTokens}}},
			}}},
		},
	},
	{
		name: "generic", model: "m", apis: []*api{chat, completions, responses, messages, embeddings},
		pages: object{"/v1/models": modelList(card("m", "acme"))},
	},
	{
		name: "provider", model: "big", isProvider: true, backend: object{"models": []string{"big"}},
		apis:  []*api{chat, responses, embeddings, transcriptions},
		pages: object{"/v1/models": modelList(card("big", "openai"))},
	},
	{
		name: "provider with dated names", model: "big", reportedModel: "big-2026-08-06", isProvider: true,
		apis:  []*api{chat, responses},
		pages: object{"/v1/models": modelList(card("big", "openai"), card("big-2026-08-06", "openai"))},
	},
}
