package finding

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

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
	UserYields          = "user_yields"
	ConnectionLimit     = "connection_limit"
	IdlePrefill         = "idle_prefill"
	BlockMapFull        = "block_map_full"
	BackendAvoided      = "backend_avoided"
	EngineErrors        = "engine_errors"
	CutStreams          = "cut_streams"
	ProxyTimeLimit      = "proxy_time_limit"
	EmptyAnswers        = "empty_answers"
	RepeatedToken       = "repeated_token"
	RejectedRequests    = "rejected_requests"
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
	StateFault          = "state_fault"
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

// kind is one kind of finding, with the alert of deploy/prometheus/alerts.yaml that reports it, and
// its mention in the summary.
type kind struct {
	name, alert string
	mention     mention
}

// mention says with which level the summary has a finding, and whether it quotes its Problem or
// only counts it.
type mention struct {
	level    string
	isQuoted bool
}

var (
	fault, quotedFault     = mention{Fault, false}, mention{Fault, true}
	warning, quotedWarning = mention{Warning, false}, mention{Warning, true}
	note                   = mention{Note, false}
)

const (
	// commonAlert fires for all kinds except those that it lists. A new kind with this alert needs
	// no change to the alerts.
	commonAlert = "KVCAFinding"
	// goodNews replaces the alert of a finding that is not a fault.
	goodNews = "none"
)

// rules is in the order in which status lists the findings. The series of kvca_findings and the
// kinds in the OpenAPI file follow from it, and tests keep the alerts and the manual consistent
// with it.
var rules = []rule{
	{membershipFaults, []kind{
		{StateFault, commonAlert, quotedFault},
		{KeysNotInForce, commonAlert, quotedWarning},
		{NotJoined, commonAlert, quotedWarning},
		{RefusedSettings, commonAlert, warning},
		{MissingEngineKey, commonAlert, quotedFault},
		{NoLiveSource, commonAlert, warning},
	}},
	{certificateFaults, []kind{{InvalidCertificate, commonAlert, fault}, {ExpiringCertificate, "KVCACertificateExpires", warning}}},
	{slowNodes, []kind{{SlowNode, commonAlert, warning}}},
	{nodesOutsideQueue, []kind{{OutsideQueue, commonAlert, warning}}},
	{crashingRequests, []kind{{CrashingRequest, commonAlert, warning}}},
	{ofBackends(failingEngines), []kind{
		{EngineErrors, commonAlert, warning}, {CutStreams, commonAlert, warning}, {EmptyAnswers, commonAlert, warning}, {RepeatedToken, commonAlert, warning},
	}},
	{ofBackends(rejectingBackends), []kind{{RejectedRequests, commonAlert, quotedWarning}}},
	{proxyTimeLimit, []kind{{ProxyTimeLimit, commonAlert, warning}}},
	{ofBackends(restartingEngines), []kind{{RepeatedRestarts, commonAlert, warning}}},
	{lostWeights, []kind{{LostWeights, "KVCABackendLostState", warning}}},
	{lostAdapters, []kind{{LostAdapter, "KVCABackendLostState", warning}}},
	{ofBackends(cutPrompts), []kind{{CutPrompts, commonAlert, warning}}},
	{thrashing, []kind{{Thrashing, "KVCASessionsOverloaded", warning}}},
	{unfairQueues, []kind{{UnfairQueue, commonAlert, warning}}},
	{yieldingUsers, []kind{{UserYields, goodNews, note}}},
	{connectionLimits, []kind{{ConnectionLimit, commonAlert, warning}}},
	{ofBackends(cachingOff), []kind{{PrefixCachingOff, commonAlert, warning}}},
	{ofBackends(balancers), []kind{{BalancerBackend, commonAlert, warning}}},
	{func(f *Fleet) []Finding { return slowEngines(f.Backends, f.Paces) }, []kind{{SlowEngine, commonAlert, warning}}},
	{idlePrefills, []kind{{IdlePrefill, commonAlert, warning}}},
	{changingPrompts, []kind{{ChangingPrompt, commonAlert, warning}}},
	{fullMap, []kind{{BlockMapFull, "KVCAMemoryNearBound", warning}}},
	{ofBackends(avoided), []kind{{BackendAvoided, commonAlert, warning}}},
	{emptyGroups, []kind{{EmptyGroup, commonAlert, warning}}},
	{differingGroupModels, []kind{{GroupModelDiffers, commonAlert, warning}}},
	{worseSides, []kind{{WorseGroup, commonAlert, warning}, {BetterGroup, goodNews, note}}},
	{missedShares, []kind{{GroupShareMissed, commonAlert, warning}}},
	{refusedFiles, []kind{{RefusedFile, "KVCAReloadFailed", warning}}},
	{differingNodes, []kind{{NodesDiffer, "KVCANodesDiffer", warning}}},
	{ignoredSalts, []kind{{CacheSaltIgnored, commonAlert, warning}}},
	{missedTokenGoals, []kind{{TokenGoalMissed, commonAlert, warning}}},
	{func(f *Fleet) []Finding { return slowTokens(f, slowEngines(f.Backends, f.Paces)) }, []kind{{SlowTokens, commonAlert, warning}}},
	{ofBackends(staleMetrics), []kind{{StaleMetrics, commonAlert, warning}}},
	{unknownModels, []kind{{UnknownModel, commonAlert, warning}}},
	{lostOutputs, []kind{{LostAccessLog, "KVCATelemetryLost", warning}, {LostLog, "KVCATelemetryLost", warning}, {LostTraces, "KVCATelemetryLost", warning}}},
}

// summaryRules is in the order in which the summary lists the problems of one level. about is their
// Problem.About.
var summaryRules = []struct {
	about string
	check func(*Status, *problems)
}{
	{"members", refusalProblems},
	{"members", memberProblems},
	{"discovery", discoveryProblems},
	{"backends", backendProblems},
	{"backends", backendsThat(Fault, "unhealthy", func(b *Backend) bool { return b.Health == "unhealthy" && b.Standing != "pod_not_ready" })},
	{"backends", backendsThat(Fault, "with a pod that is not ready", func(b *Backend) bool { return b.Standing == "pod_not_ready" })},
	{"backends", backendsThat(Warning, "paused by a circuit breaker, or in slow start after failures", func(b *Backend) bool {
		return b.Health == "healthy" && (b.Standing == "broken" || cmp.Or(b.Breaker, "closed") != "closed")
	})},
	{"backends", backendsThat(Warning, "starting", func(b *Backend) bool { return b.Health == "starting" })},
	{"backends", backendsThat(Warning, "draining", func(b *Backend) bool { return b.Health == "draining" })},
	{"backends", backendsThat(Warning, "with a role that not all nodes know", func(b *Backend) bool { return len(b.RoleWaitsFor) > 0 })},
	{"backends", backendsThat(Warning, "with KV transfers that fail", func(b *Backend) bool { return b.TransfersPaused })},
	{"backends", backendsThat(Warning, "that another node sees as unhealthy", func(b *Backend) bool {
		return b.Health == "healthy" && slices.Contains(slices.Collect(maps.Values(b.Peers)), "unhealthy")
	})},
	{"members", pickerProblems},
	{"usage", unansweredRequests},
	{"usage", gatewayWaits},
	{"backends", engineWaits},
	{"backends", hiddenQueues},
	{"queue", queueProblem},
	{"findings", countedFindings},
	{"index", indexProblems},
	{"usage", sessionNotes},
}

// mentionOf returns how the summary has a kind of finding.
func mentionOf(name string) mention {
	for _, r := range rules {
		if i := slices.IndexFunc(r.kinds, func(k kind) bool { return k.name == name }); i >= 0 {
			return r.kinds[i].mention
		}
	}
	return warning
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
		Problem: fmt.Sprintf("The block map is full: the %.0f MiB in which this node records what each engine has cached are used up.", float64(f.MapBytes)/(1<<20)),
		Cost:    "Conversations are forgotten within ten minutes, so their follow-ups may miss the engine that still has them cached.",
		Advice:  "Raise --max-index-bytes on all nodes.",
	}}
}

// unfairWait is the wait inside an engine from which tenants notice that their priority classes and
// weights have no effect.
const unfairWait = 2 * time.Second

// unfairQueues finds the engines in which requests wait although tenants differ in priority class
// or weight. Under --max-active auto that can last only where the gateway can't see the engine's
// queue.
func unfairQueues(f *Fleet) []Finding {
	hasQueue := func(b *Backend) bool { return !f.throttles() && b.engineWait() >= unfairWait || b.hasHiddenQueue() }
	ids := idsOf(f.Backends, hasQueue)
	if len(ids) == 0 || !f.HasRankedTenants {
		return nil
	}
	var advice []string
	if !f.IsAuto {
		advice = append(advice, "Set --max-active auto on all nodes, so that requests wait in KVCA while an engine is full.")
	}
	if slices.ContainsFunc(f.Backends, func(b Backend) bool { return b.hidesLoad() && hasQueue(&b) }) {
		advice = append(advice, "KVCA can't see when an engine without metrics is full: set the backend's slots to the number of requests that it runs at once.")
	}
	return []Finding{{
		Kind:    UnfairQueue,
		Problem: fmt.Sprintf("Tenants have priority classes or weights, but requests wait inside %s, where those have no effect.", listSome(ids)),
		Cost:    "Important requests wait behind all others, and the tenant with the longest prompts gets most of the fleet.",
		Advice:  strings.Join(advice, " "),
	}}
}

// minConnectionWaits is how long requests must have waited for connections. A burst may reach the
// limit for a moment.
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
			Problem: fmt.Sprintf("This node has reached its limit on connections to %s, and %d requests are waiting for one.", b.ID, b.WaitingForConnection),
			Cost:    "They wait without regard to priority, although the engine may have capacity for them.",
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

// avoidAdvice has the advice for each reason of a backend.Avoidance that is a fault. A short
// context is not one, since a fleet may keep one engine for its long prompts.
var avoidAdvice = map[string]string{
	"refusing":        "Compare its version and flags with those of the other engines, and read its log.",
	"client_failures": "Read the engine's log, and drain the backend if it is faulty.",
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
