package finding

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// This file has the table of all findings, and the rules that are too short for a file of their own. Diagnose, the series of kvca_findings
// and the kinds in the OpenAPI file follow from the table, and tests hold the alerts and docs/troubleshoot.md to it.

// The kinds of finding.
const (
	PrefixCachingOff    = "prefix_caching_off"
	CacheSaltIgnored    = "cache_salt_ignored"
	SlowEngine          = "slow_engine"
	StaleMetrics        = "stale_metrics"
	SlowTokens          = "slow_tokens"
	TokenGoalMissed     = "time_per_token_missed"
	ChangingPrompt      = "changing_prompt"
	Thrashing           = "thrashing"
	UnfairQueue         = "unfair_queue"
	ConnectionLimit     = "connection_limit"
	IdlePrefill         = "idle_prefill"
	BlockMapFull        = "block_map_full"
	BackendAvoided      = "backend_avoided"
	EngineErrors        = "engine_errors"
	CutStreams          = "cut_streams"
	ProxyTimeLimit      = "proxy_time_limit"
	EmptyAnswers        = "empty_answers"
	CrashingRequest     = "crashing_request"
	RepeatedRestarts    = "repeated_restarts"
	BalancerBackend     = "balancer_backend"
	EmptyGroup          = "empty_group"
	GroupModelDiffers   = "group_model_differs"
	WorseGroup          = "worse_group"
	BetterGroup         = "better_group"
	GroupShareMissed    = "group_share_missed"
	RefusedFile         = "refused_file"
	NodesDiffer         = "nodes_differ"
	SlowNode            = "slow_node"
	UnknownModel        = "unknown_model"
	KeysNotInForce      = "keys_not_in_force"
	NotJoined           = "not_joined"
	RefusedSettings     = "refused_settings"
	MissingEngineKey    = "missing_engine_key"
	NoLiveSource        = "no_live_source"
	LostWeights         = "lost_weights"
	LostAdapter         = "lost_adapter"
	CutPrompts          = "cut_prompts"
	OutsideQueue        = "outside_queue"
	InvalidCertificate  = "invalid_certificate"
	ExpiringCertificate = "expiring_certificate"
	LostAccessLog       = "lost_access_log"
	LostLog             = "lost_log"
	LostTraces          = "lost_traces"
)

// rule finds some kinds of finding.
type rule struct {
	find  func(*Fleet) []Finding
	kinds []kind
}

// kind is one kind of finding, with the alert of deploy/prometheus/alerts.yaml that reports it.
type kind struct{ name, alert string }

const (
	// commonAlert fires for all kinds except those that it lists. A new kind with this alert needs no change to the alerts.
	commonAlert = "KVCAFinding"
	// goodNews stands in place of the alert of a finding that is no fault.
	goodNews = "none"
)

// rules is in the order in which status lists the findings.
var rules = []rule{
	{membershipFaults, []kind{
		{KeysNotInForce, commonAlert},
		{NotJoined, commonAlert},
		{RefusedSettings, commonAlert},
		{MissingEngineKey, commonAlert},
		{NoLiveSource, commonAlert},
	}},
	{certificateFaults, []kind{{InvalidCertificate, commonAlert}, {ExpiringCertificate, "KVCACertificateExpires"}}},
	{slowNodes, []kind{{SlowNode, commonAlert}}},
	{nodesOutsideQueue, []kind{{OutsideQueue, commonAlert}}},
	{crashingRequests, []kind{{CrashingRequest, commonAlert}}},
	{ofBackends(failingEngines), []kind{{EngineErrors, commonAlert}, {CutStreams, commonAlert}, {EmptyAnswers, commonAlert}}},
	{proxyTimeLimit, []kind{{ProxyTimeLimit, commonAlert}}},
	{ofBackends(restartingEngines), []kind{{RepeatedRestarts, commonAlert}}},
	{lostWeights, []kind{{LostWeights, "KVCABackendLostState"}}},
	{lostAdapters, []kind{{LostAdapter, "KVCABackendLostState"}}},
	{ofBackends(cutPrompts), []kind{{CutPrompts, commonAlert}}},
	{thrashing, []kind{{Thrashing, "KVCASessionsOverloaded"}}},
	{unfairQueues, []kind{{UnfairQueue, commonAlert}}},
	{connectionLimits, []kind{{ConnectionLimit, commonAlert}}},
	{ofBackends(cachingOff), []kind{{PrefixCachingOff, commonAlert}}},
	{ofBackends(balancers), []kind{{BalancerBackend, commonAlert}}},
	{func(f *Fleet) []Finding { return slowEngines(f.Backends, f.Paces) }, []kind{{SlowEngine, commonAlert}}},
	{idlePrefills, []kind{{IdlePrefill, commonAlert}}},
	{changingPrompts, []kind{{ChangingPrompt, commonAlert}}},
	{fullMap, []kind{{BlockMapFull, "KVCAMemoryNearBound"}}},
	{ofBackends(avoided), []kind{{BackendAvoided, commonAlert}}},
	{emptyGroups, []kind{{EmptyGroup, commonAlert}}},
	{differingGroupModels, []kind{{GroupModelDiffers, commonAlert}}},
	{worseSides, []kind{{WorseGroup, commonAlert}, {BetterGroup, goodNews}}},
	{missedShares, []kind{{GroupShareMissed, commonAlert}}},
	{refusedFiles, []kind{{RefusedFile, "KVCAReloadFailed"}}},
	{differingNodes, []kind{{NodesDiffer, "KVCANodesDiffer"}}},
	{ignoredSalts, []kind{{CacheSaltIgnored, commonAlert}}},
	{missedTokenGoals, []kind{{TokenGoalMissed, commonAlert}}},
	{func(f *Fleet) []Finding { return slowTokens(f, slowEngines(f.Backends, f.Paces)) }, []kind{{SlowTokens, commonAlert}}},
	{ofBackends(staleMetrics), []kind{{StaleMetrics, commonAlert}}},
	{unknownModels, []kind{{UnknownModel, commonAlert}}},
	{lostOutputs, []kind{{LostAccessLog, "KVCATelemetryLost"}, {LostLog, "KVCATelemetryLost"}, {LostTraces, "KVCATelemetryLost"}}},
}

// ofBackends adapts a rule that reads only the backends.
func ofBackends(find func([]Backend) []Finding) func(*Fleet) []Finding {
	return func(f *Fleet) []Finding { return find(f.Backends) }
}

// Kinds lists all kinds, in the order of Diagnose's list.
func Kinds() (names []string) {
	for _, r := range rules {
		for _, k := range r.kinds {
			names = append(names, k.name)
		}
	}
	return names
}

func fullMap(f *Fleet) []Finding {
	if !f.MapFull {
		return nil
	}
	return []Finding{{
		Kind:    BlockMapFull,
		Problem: fmt.Sprintf("The block map is full: the %.0f MiB in which this node notes what each engine has cached are used up.", float64(f.MapBytes)/(1<<20)),
		Cost:    "Conversations are forgotten within ten minutes, so their next turns may miss a cache that still holds them.",
		Advice:  "Raise --max-index-bytes on all nodes.",
	}}
}

func unfairQueues(f *Fleet) []Finding {
	if len(f.UnfairQueues) == 0 {
		return nil
	}
	var advice []string
	if !f.IsAuto {
		advice = append(advice, "Set --max-active auto on all nodes, so that requests wait in KVCA while an engine is full.")
	}
	hidesQueue := func(b Backend) bool {
		return b.LoadUnknown && b.Capacity.Slots.Value == 0 && slices.Contains(f.UnfairQueues, b.ID)
	}
	if slices.ContainsFunc(f.Backends, hidesQueue) {
		advice = append(advice, "KVCA can't see when an engine without metrics is full: set the backend's slots to the number of requests that it runs at once.")
	}
	return []Finding{{
		Kind:    UnfairQueue,
		Problem: fmt.Sprintf("Tenants have classes or weights, but requests wait inside %s, where those have no effect.", listSome(f.UnfairQueues)),
		Cost:    "Important requests wait behind all others, and the tenant with the longest prompts gets most of the fleet.",
		Advice:  strings.Join(advice, " "),
	}}
}

// minConnectionWaits is for how long requests must have waited for connections. A burst may reach the limit for a moment.
const minConnectionWaits = 5 * time.Second

func connectionLimits(f *Fleet) (found []Finding) {
	advice := "Raise --max-connections."
	if !f.IsAuto {
		advice += " If the engine is full, set --max-active auto instead."
	}
	for _, b := range f.Backends {
		if b.WaitingForConnection == 0 || b.ConnectionWaitsLasted < minConnectionWaits {
			continue
		}
		found = append(found, Finding{
			Kind: ConnectionLimit, Backend: b.ID,
			Problem: fmt.Sprintf("This node uses all the connections that it may open to %s, and %d requests wait for one.", b.ID, b.WaitingForConnection),
			Cost:    "They wait in no order of priority, although the engine may have room for them.",
			Advice:  advice,
		})
	}
	return found
}

func emptyGroups(f *Fleet) []Finding {
	if len(f.EmptyGroups) == 0 {
		return nil
	}
	cost := "The other backends get those conversations. New engines without a group get ordinary traffic."
	if len(f.UnsharedGroups) > 0 {
		cost = fmt.Sprintf("No share limits the backends in %s: they get ordinary traffic.", listSome(f.UnsharedGroups))
	}
	return []Finding{{
		Kind:    EmptyGroup,
		Problem: fmt.Sprintf("--group-share gives a share to %s, but no backend has that group.", listSome(f.EmptyGroups)),
		Cost:    cost,
		Advice:  "Give the new engines that group, correct its name, or remove the share.",
	}}
}

func differingGroupModels(f *Fleet) (found []Finding) {
	for _, group := range slices.Sorted(maps.Keys(f.UndividedModels)) {
		model := f.UndividedModels[group]
		found = append(found, Finding{
			Kind:    GroupModelDiffers,
			Model:   model,
			Problem: fmt.Sprintf("The group %s serves %s, but no model that the other backends serve.", group, model),
			Cost:    "Its share has no effect: it gets none of their conversations, and all requests for its own model.",
			Advice:  "Start its engines with the others' model name, by --served-model-name for vLLM and SGLang, or remove the share.",
		})
	}
	return found
}

// avoidAdvice has the advice for each reason of a backend.Avoidance that is a fault. A short context is none: a
// fleet may keep one engine for its long prompts.
var avoidAdvice = map[string]string{
	"refusing":        "Compare its version and flags with those of the other engines, and read its log.",
	"client_failures": "Read the engine's log, and drain the backend if it is at fault.",
	"queue_full":      "Add engines, or set --max-active auto and give the backend its slots, so that requests wait in the gateway.",
	"key_refused":     "Correct the backend's api_key_file, or give all engines of the model the same API key.",
	"missing_path":    "Run the same engine and version on all backends of the model.",
	"model_failures":  "Read the server's log: the model's files or its command may be wrong, or it may not fit into memory.",
	"other_model":     "Load that model there, or correct the backend's models. If both names are one model, list both in its models.",
	"skipped":         "Check that the proxy in front lists this backend and finds it healthy.",
}

func avoided(backends []Backend) (found []Finding) {
	for _, b := range backends {
		for _, a := range b.Avoided {
			if avoidAdvice[a.Reason] == "" || a.Reason == "missing_path" && !b.LacksServedPath {
				continue
			}
			found = append(found, Finding{
				Kind: BackendAvoided, Backend: b.ID, Problem: fmt.Sprintf("%s is avoided by some requests: %s.", b.ID, a.Detail),
				Cost: "The other backends take those requests, without the prompts that this one has cached.", Advice: avoidAdvice[a.Reason],
			})
		}
	}
	return found
}
