// Package control sends a command, which is a request that changes an engine's state, to all
// engines of a model, and reports each engine's result.
//
// Of each result 16 KiB are kept. All nodes forget an engine's cache when a command with its
// arguments clears that (CacheEffect). If the request names a model, an engine that has not listed
// its models counts as missed. An abort identifies a request by its rid, request_id or
// X-Request-Id. A command that the operator opens to clients with --path also takes GET, and its
// results leave out the engines' names.
//
// A StateTracker remembers which adapters and weights commands have set, and finds the engines that
// lack them. An engine that lacks the weights gets no requests. The tracker repeats no command.
//
// # Keeping caches
//
// Flushing, pausing, sleeping, freeing memory and updating weights clear an engine's cache, unless
// the command has one of these options:
//
//	/pause, vLLM's weight updates                  ?clear_cache=false
//	/sleep                                         ?level=0
//	/update_weights_from_*, /plugin_weight_update  "flush_cache": false
//	/release_memory_occupation                     tags without kv_cache
//
// With ?reset_external=false, a flush or an update keeps the contents of a KV connector or a
// storage backend. The response's field workers_flushed counts the engines that cleared their
// cache. It omits the resets that the gateway adds after vLLM's weight updates.
//
// # Bounds
//
// A command waits up to 30 minutes for the engines. The tracker has up to 1,024 adapters with names
// of up to 200 bytes, and the weight updates of 64 models on 8,192 engines.
package control

import (
	"encoding/json"
	"net/url"
	"strings"

	"kvca/proxy/backend"
	"kvca/proxy/backend/bodyfilter"
	"kvca/proxy/backend/health"
)

// Command is what a control path does to an engine.
type Command struct {
	// ReadCacheEffect returns what the command does to the engine's cached prompts. It is nil if
	// they always stay.
	ReadCacheEffect func(Arguments) CacheEffect
	// Effect is what the command does to the engine's scheduler. While a command with
	// health.Occupies runs, an engine without output does not count as hung. So quick commands have
	// no effect: they never end on a hung engine, and would hide the hang.
	Effect health.Effect
	// ChangesModels says that the engine's model list changes.
	ChangesModels bool
	// NeedsModel says that the command would harm the engines of another model.
	NeedsModel bool
	// ReadWeights returns the weights that the command sets. It is nil if it never sets any.
	ReadWeights func(Arguments) *WeightsUpdate
	// ForgetsWeights marks the gateway's own command, which no engine gets: see
	// StateTracker.Forget.
	ForgetsWeights bool
	// Adapter is what the command does with the adapter that its body names.
	Adapter AdapterAction
	// UnderBase says that the engine serves that adapter as BASE:NAME, as SGLang does.
	UnderBase bool
	// Otherwise is the path of the same command at an engine that lacks this one; "" for none.
	Otherwise string
	// ReadAbort returns which requests the command ends, without its model. It is nil if it never
	// ends any.
	ReadAbort func(query url.Values, body []byte) Abort
	// EngineBody returns the body that engines get. It is nil if they get the caller's.
	EngineBody func(body []byte) []byte
}

// NamesAdapter reports whether the body's lora_name is an adapter to load or unload.
func (c *Command) NamesAdapter() bool { return c.Adapter != NoAdapter }

var (
	sglangWeights = Command{ReadCacheEffect: sglangUpdateCacheEffect, ReadWeights: newWeights, NeedsModel: true, Effect: health.Occupies}
	updateStep    = Command{NeedsModel: true, Effect: health.Occupies}
	sglangLoad    = Command{ChangesModels: true, NeedsModel: true, Adapter: LoadsAdapter, UnderBase: true}
)

// Commands are the control paths of SGLang and vLLM. Those that need other arguments at each engine
// are left out, such as the ones that set up a transfer group. So are queries, such as for the
// weights' checksums.
var Commands = map[string]Command{
	"/flush_cache":         {ReadCacheEffect: flushCacheEffect, Otherwise: resetPath},
	resetPath:              {ReadCacheEffect: flushCacheEffect, Otherwise: "/flush_cache"},
	"/reset_mm_cache":      {},
	"/reset_encoder_cache": {},
	storagePath:            {},

	"/update_weights_from_disk":        {ReadCacheEffect: sglangUpdateCacheEffect, ReadWeights: newWeights, ChangesModels: true, NeedsModel: true, Effect: health.Occupies},
	"/update_weights_from_tensor":      sglangWeights,
	"/update_weights_from_distributed": sglangWeights,
	"/update_weights_from_ipc":         sglangWeights,
	"/plugin_weight_update":            sglangWeights,
	"/begin_weight_update":             updateStep,
	"/end_weight_update":               {ReadWeights: finishedWeights, NeedsModel: true, Effect: health.Occupies},
	"/start_weight_update":             updateStep,
	"/start_draft_weight_update":       updateStep,
	"/update_weights":                  {ReadCacheEffect: vllmUpdateCacheEffect, ReadWeights: newWeights, NeedsModel: true, Effect: health.Occupies},
	"/finish_weight_update":            {ReadCacheEffect: vllmUpdateCacheEffect, ReadWeights: finishedWeights, NeedsModel: true, Effect: health.Occupies},
	"/collective_rpc":                  {ReadCacheEffect: rpcCacheEffect, ReadWeights: rpcWeights, NeedsModel: true, Effect: health.Occupies},
	"/update_weight_version":           {ReadWeights: namedWeights, NeedsModel: true},
	"/forget_weight_update":            {ForgetsWeights: true, NeedsModel: true},
	"/destroy_weights_update_group":    {NeedsModel: true},
	"/shutdown_weight_transfer_engine": {NeedsModel: true},

	"/load_lora_adapter":              sglangLoad,
	"/load_lora_adapter_from_tensors": sglangLoad,
	"/unload_lora_adapter":            {ChangesModels: true, NeedsModel: true, Adapter: UnloadsAdapter, UnderBase: true},
	"/v1/load_lora_adapter":           {ChangesModels: true, NeedsModel: true, Adapter: LoadsAdapter},
	"/v1/unload_lora_adapter":         {ChangesModels: true, NeedsModel: true, Adapter: UnloadsAdapter},

	"/abort_request":               {ReadAbort: sglangAbort},
	"/abort_requests":              {ReadAbort: vllmAbort, EngineBody: withVLLMNames},
	"/inference/v1/abort_requests": {ReadAbort: tokenAPIAbort, EngineBody: withVLLMNames},
	"/pause_generation":            {ReadAbort: sglangPause, Effect: health.Pauses},
	"/continue_generation":         {Effect: health.Resumes},
	"/pause":                       {ReadCacheEffect: vllmPauseCacheEffect, ReadAbort: vllmPause, Effect: health.Pauses},
	"/resume":                      {Effect: health.Resumes},

	"/release_kv_cache_memory":   {ReadCacheEffect: vllmReleaseCacheEffect, Effect: health.Occupies},
	"/release_memory_occupation": {ReadCacheEffect: sglangReleaseCacheEffect, Effect: health.Occupies},
	"/resume_memory_occupation":  {Effect: health.Occupies},
	"/sleep":                     {ReadCacheEffect: vllmSleepCacheEffect, Effect: health.Occupies},
	"/wake_up":                   {Effect: health.Occupies},

	"/start_profile": {},
	"/stop_profile":  {Effect: health.Occupies},

	"/start_expert_distribution_record": {},
	"/stop_expert_distribution_record":  {},
	"/dump_expert_distribution_record":  {},
}

// Arguments are the query and the JSON body of a command. Engines reject malformed ones, so those
// read as missing.
type Arguments struct {
	Query url.Values
	Body  []byte
}

// parameter returns the last value of a query parameter, as engines do; "" for none.
func (a Arguments) parameter(name string) string {
	values := a.Query[name]
	if len(values) == 0 {
		return ""
	}
	return values[len(values)-1]
}

// member decodes the last value of a field of the body, and leaves into alone if there is none. The
// rest of the body, which may hold tensors, is not copied.
func (a Arguments) member(name string, into any) {
	values, _ := bodyfilter.Find(a.Body, name)
	if len(values) > 0 {
		_ = json.Unmarshal(values[len(values)-1], into)
	}
}

// text returns a field of the body that is a string, else "".
func (a Arguments) text(name string) (value string) {
	a.member(name, &value)
	return value
}

// parseFlag reads a boolean in the spellings that the engines' web framework accepts.
func parseFlag(text string, otherwise bool) bool {
	switch strings.ToLower(text) {
	case "true", "t", "yes", "y", "on", "1":
		return true
	case "false", "f", "no", "n", "off", "0":
		return false
	}
	return otherwise
}

// WeightsUpdate is what a command says about the weights that it gives to engines.
type WeightsUpdate struct {
	backend.Weights
	Step UpdateStep
}

// UpdateStep is a command's role in an update of the weights.
type UpdateStep uint8

// The steps.
const (
	// LoadsWeights gives the engine all weights, or some of them.
	LoadsWeights UpdateStep = iota
	// FinishesUpdate follows the last of those.
	FinishesUpdate
	// NamesVersion labels the weights that the engine has, and so confirms them.
	NamesVersion
)

// Each of these reads a command as its engine does, and returns nil if it sets no weights.

func newWeights(a Arguments) *WeightsUpdate {
	return &WeightsUpdate{Weights: backend.Weights{Files: a.text("model_path"), Version: a.text("weight_version")}}
}

func finishedWeights(a Arguments) *WeightsUpdate {
	return &WeightsUpdate{Weights: backend.Weights{Version: a.text("weight_version")}, Step: FinishesUpdate}
}

func namedWeights(a Arguments) *WeightsUpdate {
	return &WeightsUpdate{Weights: backend.Weights{Version: a.text("new_version")}, Step: NamesVersion}
}

const reloadMethod = "reload_weights"

// isUpdateMethod knows the usual names of trainers' worker extensions.
func isUpdateMethod(method string) bool { return strings.HasPrefix(method, "update_weight") }

// rpcWeights also knows vLLM's own method. A reload without a path reads the files that the engine
// has read before.
func rpcWeights(a Arguments) *WeightsUpdate {
	method := a.text("method")
	if isUpdateMethod(method) {
		return new(WeightsUpdate)
	}
	var named struct {
		Files string `json:"weights_path"`
	}
	a.member("kwargs", &named)
	if method != reloadMethod || named.Files == "" {
		return nil
	}
	return &WeightsUpdate{Weights: backend.Weights{Files: named.Files}}
}
