// Package control sends a request that changes an engine's state to all engines of a model, and
// reports each engine's result.
//
// Of each result 16 KiB are kept. All nodes forget an engine's cache when it is flushed, gets new weights or frees
// its memory. If the request names a model, an engine that has not listed its models counts as missed. An abort knows
// a request by its rid, request_id or X-Request-Id. Through --path a command also takes GET, and its results leave
// out the engines' names.
package control

import (
	"net/url"

	"kvca/proxy/backend"
)

// Command is what a control path does to an engine.
type Command struct {
	// VoidsCache says that the engine's cached prompts are gone, or useless, afterwards.
	VoidsCache bool
	// Effect is what it does to the engine's scheduler. Quick commands have none: they hang with a scheduler that
	// hangs, and would excuse it.
	Effect backend.Effect
	// ChangesModels says that the engine's model list changes.
	ChangesModels bool
	// NeedsModel says that it would harm the engines of another model.
	NeedsModel bool
	// NamesAdapter says that the body's lora_name is an adapter to load or unload.
	NamesAdapter bool
	// UnderBase says that the engine serves that adapter as BASE:NAME, as SGLang does.
	UnderBase bool
	// Otherwise is the path of the same command at an engine that lacks this one; "" for none.
	Otherwise string
	// ReadAbort returns which requests the command ends, without its model. It is nil if it never ends any.
	ReadAbort func(query url.Values, body []byte) Abort
}

var (
	newWeights    = Command{VoidsCache: true, NeedsModel: true, Effect: backend.Occupies}
	vllmAdapter   = Command{ChangesModels: true, NeedsModel: true, NamesAdapter: true}
	sglangAdapter = Command{ChangesModels: true, NeedsModel: true, NamesAdapter: true, UnderBase: true}
)

// Commands are the control paths of SGLang and vLLM. Those that set up a transfer group are left out:
// each engine needs a rank of its own there.
var Commands = map[string]Command{
	"/flush_cache":         {VoidsCache: true, Otherwise: "/reset_prefix_cache"},
	"/reset_prefix_cache":  {VoidsCache: true, Otherwise: "/flush_cache"},
	"/reset_mm_cache":      {},
	"/reset_encoder_cache": {},

	"/update_weights_from_disk":        newWeights,
	"/update_weights_from_tensor":      newWeights,
	"/update_weights_from_distributed": newWeights,
	"/update_weights_from_ipc":         newWeights,
	"/update_weights":                  newWeights,
	"/end_weight_update":               newWeights,
	"/finish_weight_update":            newWeights,
	"/begin_weight_update":             {NeedsModel: true, Effect: backend.Occupies},
	"/start_weight_update":             {NeedsModel: true, Effect: backend.Occupies},
	"/update_weight_version":           {NeedsModel: true},

	"/load_lora_adapter":              sglangAdapter,
	"/load_lora_adapter_from_tensors": sglangAdapter,
	"/unload_lora_adapter":            sglangAdapter,
	"/v1/load_lora_adapter":           vllmAdapter,
	"/v1/unload_lora_adapter":         vllmAdapter,

	"/abort_request":       {ReadAbort: sglangAbort},
	"/abort_requests":      {ReadAbort: vllmAbort},
	"/pause_generation":    {ReadAbort: sglangPause, Effect: backend.Pauses},
	"/continue_generation": {Effect: backend.Resumes},
	"/pause":               {VoidsCache: true, ReadAbort: vllmPause, Effect: backend.Pauses}, // vLLM's default
	"/resume":              {Effect: backend.Resumes},

	"/release_memory_occupation": {VoidsCache: true, Effect: backend.Occupies},
	"/resume_memory_occupation":  {Effect: backend.Occupies},
	"/sleep":                     {VoidsCache: true, Effect: backend.Occupies},
	"/wake_up":                   {Effect: backend.Occupies},

	"/start_profile": {},
	"/stop_profile":  {Effect: backend.Occupies},
}
