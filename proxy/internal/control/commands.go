// Package control sends a request that changes an engine's state to all engines of a model, and
// reports each engine's result.
//
// Of each result 16 KiB are kept. All nodes forget an engine's cache when a command with its arguments clears
// that (CacheEffect). If the request names a model, an engine that has not listed its models counts as missed. An abort knows
// a request by its rid, request_id or X-Request-Id. Through --path a command also takes GET, and its results leave
// out the engines' names.
//
// A StateTracker remembers which adapters and weights commands have set, and finds the engines that lack them. It
// repeats no command.
package control

import (
	"net/url"

	"kvca/proxy/backend"
)

// Command is what a control path does to an engine.
type Command struct {
	// ReadCacheEffect returns what it does to the engine's cached prompts. It is nil if they always stay.
	ReadCacheEffect func(Arguments) CacheEffect
	// Effect is what it does to the engine's scheduler. Quick commands have none: they hang with a scheduler that
	// hangs, and would excuse it.
	Effect backend.Effect
	// ChangesModels says that the engine's model list changes.
	ChangesModels bool
	// NeedsModel says that it would harm the engines of another model.
	NeedsModel bool
	// ReadWeights returns the weights that it sets. It is nil if it never sets any.
	ReadWeights func(Arguments) *WeightsUpdate
	// Adapter is what it does with the adapter that its body names.
	Adapter AdapterAction
	// UnderBase says that the engine serves that adapter as BASE:NAME, as SGLang does.
	UnderBase bool
	// Otherwise is the path of the same command at an engine that lacks this one; "" for none.
	Otherwise string
	// ReadAbort returns which requests the command ends, without its model. It is nil if it never ends any.
	ReadAbort func(query url.Values, body []byte) Abort
}

// NamesAdapter reports whether the body's lora_name is an adapter to load or unload.
func (c *Command) NamesAdapter() bool { return c.Adapter != NoAdapter }

var (
	sglangWeights = Command{ReadCacheEffect: sglangUpdateCacheEffect, ReadWeights: newWeights, NeedsModel: true, Effect: backend.Occupies}
	updateStep    = Command{NeedsModel: true, Effect: backend.Occupies}
	sglangLoad    = Command{ChangesModels: true, NeedsModel: true, Adapter: LoadsAdapter, UnderBase: true}
)

// Commands are the control paths of SGLang and vLLM. Those that need other arguments at each engine are left out, such as
// the ones that set up a transfer group. So are questions, such as for the weights' checksums.
var Commands = map[string]Command{
	"/flush_cache":                   {ReadCacheEffect: flushCacheEffect, Otherwise: "/reset_prefix_cache"},
	"/reset_prefix_cache":            {ReadCacheEffect: resetCacheEffect, Otherwise: "/flush_cache"},
	"/reset_mm_cache":                {},
	"/reset_encoder_cache":           {},
	"/hicache/storage-backend/clear": {},

	"/update_weights_from_disk":        sglangWeights,
	"/update_weights_from_tensor":      sglangWeights,
	"/update_weights_from_distributed": sglangWeights,
	"/update_weights_from_ipc":         sglangWeights,
	"/plugin_weight_update":            sglangWeights,
	"/begin_weight_update":             updateStep,
	"/end_weight_update":               {ReadWeights: finishedWeights, NeedsModel: true, Effect: backend.Occupies},
	"/start_weight_update":             updateStep,
	"/start_draft_weight_update":       updateStep,
	"/update_weights":                  {ReadCacheEffect: vllmUpdateCacheEffect, ReadWeights: newWeights, NeedsModel: true, Effect: backend.Occupies},
	"/finish_weight_update":            {ReadCacheEffect: vllmUpdateCacheEffect, ReadWeights: finishedWeights, NeedsModel: true, Effect: backend.Occupies},
	"/collective_rpc":                  {ReadWeights: rpcWeights, NeedsModel: true, Effect: backend.Occupies},
	"/update_weight_version":           {ReadWeights: finishedWeights, NeedsModel: true},
	"/destroy_weights_update_group":    {NeedsModel: true},
	"/shutdown_weight_transfer_engine": {NeedsModel: true},

	"/load_lora_adapter":              sglangLoad,
	"/load_lora_adapter_from_tensors": sglangLoad,
	"/unload_lora_adapter":            {ChangesModels: true, NeedsModel: true, Adapter: UnloadsAdapter, UnderBase: true},
	"/v1/load_lora_adapter":           {ChangesModels: true, NeedsModel: true, Adapter: LoadsAdapter},
	"/v1/unload_lora_adapter":         {ChangesModels: true, NeedsModel: true, Adapter: UnloadsAdapter},

	"/abort_request":       {ReadAbort: sglangAbort},
	"/abort_requests":      {ReadAbort: vllmAbort},
	"/pause_generation":    {ReadAbort: sglangPause, Effect: backend.Pauses},
	"/continue_generation": {Effect: backend.Resumes},
	"/pause":               {ReadCacheEffect: vllmPauseCacheEffect, ReadAbort: vllmPause, Effect: backend.Pauses},
	"/resume":              {Effect: backend.Resumes},

	"/release_kv_cache_memory":   {ReadCacheEffect: vllmReleaseCacheEffect, Effect: backend.Occupies},
	"/release_memory_occupation": {ReadCacheEffect: sglangReleaseCacheEffect, Effect: backend.Occupies},
	"/resume_memory_occupation":  {Effect: backend.Occupies},
	"/sleep":                     {ReadCacheEffect: vllmSleepCacheEffect, Effect: backend.Occupies},
	"/wake_up":                   {Effect: backend.Occupies},

	"/start_profile": {},
	"/stop_profile":  {Effect: backend.Occupies},

	"/start_expert_distribution_record": {},
	"/stop_expert_distribution_record":  {},
	"/dump_expert_distribution_record":  {},
}
