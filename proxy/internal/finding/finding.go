// Package finding diagnoses a fleet. It is the one place that decides what is wrong with caches and
// engines, and puts that into words. Status, the dashboard, the log and the metric kvca_findings all show
// what [Diagnose] returns.
//
// A false alarm costs more than a late one, so each rule asks for evidence that uneven traffic does not
// give. The rules look at the last minute, ten for restarts and time limits, or a whole trial, and keep no state.
package finding

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/backendstats"
	"kvca/proxy/internal/control"
	"kvca/proxy/internal/crash"
	"kvca/router"
)

// The kinds of finding.
const (
	PrefixCachingOff  = "prefix_caching_off"
	CacheSaltIgnored  = "cache_salt_ignored"
	SlowEngine        = "slow_engine"
	StaleMetrics      = "stale_metrics"
	SlowTokens        = "slow_tokens"
	TokenGoalMissed   = "time_per_token_missed"
	ChangingPrompt    = "changing_prompt"
	Thrashing         = "thrashing"
	UnfairQueue       = "unfair_queue"
	ConnectionLimit   = "connection_limit"
	IdlePrefill       = "idle_prefill"
	BlockMapFull      = "block_map_full"
	BackendAvoided    = "backend_avoided"
	EngineErrors      = "engine_errors"
	CutStreams        = "cut_streams"
	ProxyTimeLimit    = "proxy_time_limit"
	EmptyAnswers      = "empty_answers"
	CrashingRequest   = "crashing_request"
	RepeatedRestarts  = "repeated_restarts"
	BalancerBackend   = "balancer_backend"
	EmptyGroup        = "empty_group"
	GroupModelDiffers = "group_model_differs"
	WorseGroup        = "worse_group"
	BetterGroup       = "better_group"
	GroupShareMissed  = "group_share_missed"
	RefusedFile       = "refused_file"
	NodesDiffer       = "nodes_differ"
	SlowNode          = "slow_node"
	UnknownModel      = "unknown_model"
	OpenNode          = "open_node"
	KeysNotInForce    = "keys_not_in_force"
	NotJoined         = "not_joined"
	RefusedSettings   = "refused_settings"
	MissingEngineKey  = "missing_engine_key"
	NoLiveSource      = "no_live_source"
	LostWeights       = "lost_weights"
	LostAdapter       = "lost_adapter"
)

// Kinds lists all kinds, in the order of Diagnose's list.
func Kinds() []string {
	return []string{
		OpenNode, KeysNotInForce, NotJoined, RefusedSettings, MissingEngineKey, NoLiveSource,
		InvalidCertificate, ExpiringCertificate,
		SlowNode, OutsideQueue, CrashingRequest, EngineErrors, CutStreams, EmptyAnswers, ProxyTimeLimit, RepeatedRestarts, LostWeights, LostAdapter,
		CutPrompts,
		Thrashing, UnfairQueue, ConnectionLimit, PrefixCachingOff, BalancerBackend, SlowEngine, IdlePrefill, ChangingPrompt, BlockMapFull, BackendAvoided, EmptyGroup,
		GroupModelDiffers, WorseGroup, BetterGroup, GroupShareMissed, RefusedFile, NodesDiffer, CacheSaltIgnored,
		TokenGoalMissed, SlowTokens, StaleMetrics, UnknownModel, LostAccessLog, LostLog, LostTraces,
	}
}

// Finding is one thing that is wrong. Its JSON form is part of /cluster/status. Programs compare findings with ==.
type Finding struct {
	Kind string `json:"kind"`
	// Backend or Model says where. A finding about the node itself has neither.
	Backend string `json:"backend,omitempty"`
	Model   string `json:"model,omitempty"`
	// Backends lists all that have this finding, if there are too many for one each. The texts describe Backend, the first.
	Backends BackendList `json:"backends,omitzero"`
	// Problem, Cost and Advice are whole sentences: what is wrong and where, what that costs, and what to do.
	Problem string `json:"problem"`
	Cost    string `json:"cost"`
	Advice  string `json:"advice"`
}

// Fleet is what a node knows.
type Fleet struct {
	Backends []Backend
	// Suspects are the requests that may have crashed engines.
	Suspects []crash.Suspect
	// TimeLimit is the time after which attempts keep failing.
	TimeLimit backendstats.TimeLimit
	// Losses are the engines that lack adapters or weights that commands have set.
	Losses []control.Loss
	// Overloads are the models whose sessions evict each other.
	Overloads []Overload
	// UnfairQueues are the backends in which requests wait, out of the reach of their tenants' classes and weights.
	UnfairQueues []string
	// SplitObstacles names, by backend, what has kept most of its UnsplittableAnswers from being split. It is nil under --split never.
	SplitObstacles map[string]string
	// Paces are the tenants' times per token. IsAuto says that --max-active is auto.
	Paces  []Pace
	IsAuto bool
	// Changes are the recent changes of tools or system texts, the latest first.
	Changes []Change
	// EmptyGroups have a share of the conversations, and no backend. UnsharedGroups have backends, and no share.
	EmptyGroups, UnsharedGroups []string
	// UndividedModels names, for each group whose share divides no model's traffic, one model that it serves.
	UndividedModels map[string]string
	// Trials are the groups that are compared with another side.
	Trials []Trial
	// Settings is about this node's settings. RefusedByPeers has the refused files of each peer that has any.
	Settings       SettingsReport
	RefusedByPeers map[string]backendstats.RefusedFiles
	// Differences has the parts, such as keys or a flag's name, in which each peer has differed for a while from this node, Node.
	Differences map[string][]string
	Node        string
	// Lags has the nodes that can't keep up.
	Lags map[string]backendstats.Lag
	// NodeFaults has the faults of each node's own certificates and logs.
	NodeFaults map[string]backendstats.NodeFaults
	// IsSalted reports whether a tenant with a cache salt may use one of these models. It may be nil.
	IsSalted func(models []string) bool
	// MapFull says that the block map drops locations for lack of room. MapBytes is its limit.
	MapFull  bool
	MapBytes int64
}

// Backend is one engine, and what it has done for the whole cluster in the last minute.
type Backend struct {
	*backend.Status
	Minute backendstats.Tally
}

// Overload is a model whose engines compute a share of the recent prompts again, and what would end that.
type Overload struct {
	Model, Advice string
	Recomputed    float64
	// OtherPolicy says that its policy is not cost, and may be the cause.
	OtherPolicy bool
}

// Change says where the prompts of a tenant and model have recently changed between turns.
type Change struct {
	Model, Tenant, Where string
	// Cause is "" for a change by the client.
	Cause      router.RewriteCause
	LostTokens int64
}

// Diagnose returns all that is wrong with a fleet, which is nothing for a healthy one. It is never nil.
func Diagnose(f *Fleet) []Finding {
	off := cachingOff(f.Backends)
	balancing := balancers(f.Backends)
	missing := slices.Concat(off, balancing)
	slow := slowEngines(f.Backends, f.Paces)
	found := mergeAlike(slices.Concat(
		membershipFaults(f), certificateFaults(f),
		slowNodes(f), nodesOutsideQueue(f), crashingRequests(f.Suspects), failingEngines(f.Backends), proxyTimeLimit(f.TimeLimit),
		restartingEngines(f.Backends, balancing), lostWeights(f), lostAdapters(f), cutPrompts(f.Backends),
		thrashing(f, missing), unfairQueues(f), connectionLimits(f), missing, slow, idlePrefills(f),
		changingPrompts(f), fullMap(f), avoided(f.Backends), emptyGroups(f),
		differingGroupModels(f), worseSides(f), missedShares(f), refusedFiles(f), differingNodes(f), ignoredSalts(f),
		missedTokenGoals(f), slowTokens(f, slow), staleMetrics(f.Backends), unknownModels(f), lostOutputs(f),
	))
	for i := range found {
		found[i].Advice += f.Settings.restartNote(found[i].Advice)
	}
	return found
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

// sentence gives a phrase its capital letter and its full stop. A flag stays as it is.
func sentence(phrase string) string {
	return strings.ToUpper(phrase[:min(len(phrase), 1)]) + phrase[min(len(phrase), 1):] + "."
}

// BackendList is a list of backends' ids that, unlike a slice, can be compared with ==. The zero value is empty.
// Its JSON form is an array of strings.
type BackendList struct {
	encoded string // as JSON, "" for none
}

// ListBackends returns the list of these ids.
func ListBackends(ids ...string) BackendList {
	if len(ids) == 0 {
		return BackendList{}
	}
	encoded, _ := json.Marshal(ids) // strings: can't fail
	return BackendList{string(encoded)}
}

// IDs returns a copy of the ids, nil for none.
func (l BackendList) IDs() (ids []string) {
	if l.encoded != "" {
		_ = json.Unmarshal([]byte(l.encoded), &ids) // ListBackends has encoded it
	}
	return ids
}

// MarshalJSON implements json.Marshaler.
func (l BackendList) MarshalJSON() ([]byte, error) { return json.Marshal(l.IDs()) }

// UnmarshalJSON implements json.Unmarshaler.
func (l *BackendList) UnmarshalJSON(data []byte) error {
	var ids []string
	if err := json.Unmarshal(data, &ids); err != nil {
		return err
	}
	*l = ListBackends(ids...)
	return nil
}

// maxSeparate is how many backends may have a finding of their own with one kind and advice. It is also how
// many further ones a merged finding names in its text.
const maxSeparate = 3

// mergeAlike puts one finding in the place of many that have the same kind and advice, and keeps the order.
func mergeAlike(findings []Finding) []Finding {
	type remedy struct{ kind, advice string }
	backends := make(map[remedy][]string)
	for _, f := range findings {
		if key := (remedy{f.Kind, f.Advice}); f.Backend != "" {
			backends[key] = append(backends[key], f.Backend)
		}
	}
	merged := []Finding{}
	for _, f := range findings {
		switch ids := backends[remedy{f.Kind, f.Advice}]; {
		case len(ids) <= maxSeparate:
			merged = append(merged, f)
		case f.Backend == ids[0]:
			f.Backends = ListBackends(ids...)
			f.Problem += fmt.Sprintf(" %d more backends have the same finding: %s.", len(ids)-1, listSome(ids[1:]))
			merged = append(merged, f)
		}
	}
	return merged
}

func listSome(ids []string) string {
	if len(ids) <= maxSeparate {
		return strings.Join(ids, ", ")
	}
	return strings.Join(ids[:maxSeparate], ", ") + " and others"
}
