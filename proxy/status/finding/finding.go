// Package finding diagnoses a fleet. It is the one place that decides what is wrong with engines,
// caches, nodes and requests, and describes it. rules.go lists all that can be wrong.
//
// [Diagnose] returns the findings, each with its cost and its advice. Status, the dashboard, the
// log and the metric kvca_findings show them. [Summarize] returns the short lines with which kvca
// status and the dashboard begin. They name the findings, and plain states such as a dead node.
//
// A false alarm costs more than a late one, so each rule requires evidence that uneven traffic does
// not give. The rules look at the last minute, ten for restarts and time limits, or a whole canary
// rollout, and keep no state. Most compare an engine with comparable ones: the other engines that
// get the same requests. backendstats.Counter explains the numbers.
package finding

import (
	"fmt"
	"strings"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/backend/control"
	"kvca/proxy/backend/crash"
	"kvca/proxy/status/backendstats"
	"kvca/router/queue/fairness"
	"kvca/router/ticket"
)

// Finding is one thing that is wrong. Its JSON form is part of /cluster/status.
type Finding struct {
	Kind string `json:"kind"`
	// Backend or Model says where. A finding about the node itself has neither.
	Backend string `json:"backend,omitempty"`
	Model   string `json:"model,omitempty"`
	// Backends lists all backends that have this finding, if there are too many for one each. The
	// texts describe Backend, the first.
	Backends []string `json:"backends,omitempty"`
	// Problem, Cost and Advice are whole sentences: what is wrong and where, what that costs, and
	// what to do.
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
	Overloads []ModelSessions
	// HasRankedTenants says that tenants differ in priority class or weight.
	HasRankedTenants bool
	// SplitObstacles says, by backend, what has kept most of its UnsplittableAnswers from being
	// disaggregated. It is nil under --split never.
	SplitObstacles map[string]string
	// Paces are the tenants' times per token. IsAuto says that --max-active is auto.
	Paces  []Pace
	IsAuto bool
	// IsFair says that --max-active is not set. Contests then has the users who yield.
	IsFair   bool
	Contests []fairness.Contest
	// Changes are the recent changes of tools or system texts, the latest first.
	Changes []PrefixChange
	// EmptyGroups have a share of the conversations, and no backend. UnsharedGroups have backends,
	// and no share.
	EmptyGroups, UnsharedGroups []string
	// UndividedModels names, for each group whose share divides no model's traffic, one model that
	// it serves.
	UndividedModels map[string]string
	// Trials are the groups that are compared with another side.
	Trials []Trial
	// Settings is about this node's settings. RefusedByPeers has the rejected files of each peer
	// that has any.
	Settings       SettingsReport
	RefusedByPeers map[string]backendstats.RefusedFiles
	// Differences has the parts, such as keys or a flag's name, in which each peer has differed for
	// a while from this node, Node.
	Differences map[string][]string
	Node        string
	// Lags has the nodes that can't keep up.
	Lags map[string]backendstats.Lag
	// NodeFaults has the faults of each node's own certificates and logs.
	NodeFaults map[string]backendstats.NodeFaults
	// NeedsSalts reports whether the tenants of these models rely on cache salts. It may be nil.
	NeedsSalts func(models []string) bool
	// MapFull says that the block map drops locations for lack of space. MapBytes is its limit.
	MapFull  bool
	MapBytes int64
}

// Backend is one engine, and what it has done for the whole cluster in the last minute.
type Backend struct {
	*backend.Status
	// The findings read Minute and Figures, which sum it up. The summary reads Figures, and the
	// health that each of Peers sees.
	Minute  backendstats.Tally
	Figures backendstats.Figures
	Peers   map[string]string
}

// hidesLoad reports whether the gateway can't tell when the engine is full.
func (b *Backend) hidesLoad() bool { return b.LoadUnknown && b.Capacity.Slots.Value == 0 }

// hasHiddenQueue reports whether an engine with unknown load and slots has several requests, and
// late first tokens.
func (b *Backend) hasHiddenQueue() bool {
	firstToken := b.Figures.TTFT
	return b.hidesLoad() && b.Active > 1 && firstToken != nil && *firstToken >= float64(longWait.Milliseconds())
}

// backlog is how many requests wait inside the engine. If it does not say, they are those beyond
// its slots.
func (b *Backend) backlog() float64 {
	if slots := int64(b.Capacity.Slots.Value); b.LoadUnknown && slots > 0 {
		return float64(max(b.Active-slots, 0))
	}
	return b.Waiting
}

// engineWait estimates how long requests wait inside the engine, and is 0 while none does. Streams
// show it in their first token. For other responses, the share of time spent waiting is assumed to
// equal the share of requests that wait.
func (b *Backend) engineWait() time.Duration {
	var ms float64
	switch f := &b.Figures; {
	case b.backlog() < 1:
	case f.TTFT != nil:
		ms = *f.TTFT
	case f.Answer != nil && b.LoadUnknown:
		ms = *f.Answer * b.backlog() / float64(b.Active)
	case f.Answer != nil:
		ms = *f.Answer * b.Waiting / (b.Waiting + b.Running)
	}
	return time.Duration(ms * float64(time.Millisecond))
}

// idsOf returns the ids of the backends that are in the given state.
func idsOf(backends []Backend, holds func(*Backend) bool) (ids []string) {
	for i := range backends {
		if holds(&backends[i]) {
			ids = append(ids, backends[i].ID)
		}
	}
	return ids
}

// ModelSessions describes the sessions of one model. Models with the same backends, such as
// adapters, have their sessions counted under one of them.
type ModelSessions struct {
	Model string `json:"model"`
	// Running sessions have a cache reservation, even between two turns. Waiting ones are queued.
	// Both counts are for the whole cluster, and 0 while no session asks for a reservation.
	Running      int     `json:"running"`
	Waiting      int     `json:"waiting"`
	LongestWaitS float64 `json:"longest_wait_s"`
	// TakingTurns says that --session-wait auto has found too many sessions, and queues turns while
	// the caches are full. Gain then estimates how many times as long the engines would work
	// otherwise, and is 0 if that is unknown.
	TakingTurns bool    `json:"taking_turns,omitempty"`
	Gain        float64 `json:"gain,omitempty"`
	// Recomputed is the share of this node's recently sent prompts that engines computed again, 0
	// to 1.
	Recomputed float64 `json:"recomputed"`
	// Overloaded says that this takes much of the fleet's time and will not end by itself, and
	// Advice says what to do then.
	Overloaded bool   `json:"overloaded"`
	Advice     string `json:"advice,omitempty"`
	// OtherPolicy says that an overloaded model's policy is not cost, and may be the cause.
	OtherPolicy bool `json:"-"`
}

// PrefixChange sums up the recent turns of one tenant and model whose tools or system text differed
// from the ones in the turn before. Its JSON form is part of /cluster/status.
type PrefixChange struct {
	Model  string `json:"model"`
	Tenant string `json:"tenant,omitempty"`
	// Cause is what the engine has changed, and "" for a change by the client.
	Cause ticket.RewriteCause `json:"cause,omitempty"`
	// Where is the position of the latest change, such as "byte 79 of the system text".
	Where      string    `json:"where"`
	Requests   int64     `json:"requests"`
	LostTokens int64     `json:"lost_tokens"`
	Last       time.Time `json:"-"` // of the latest request
}

// Diagnose returns all that is wrong with a fleet, which is nothing for a healthy one. It is never
// nil.
func Diagnose(f *Fleet) []Finding {
	var found []Finding
	for _, r := range rules {
		found = append(found, r.find(f)...)
	}
	found = mergeAlike(found)
	for i := range found {
		found[i].Advice += f.Settings.restartNote(found[i].Advice)
	}
	return found
}

// sentence gives a phrase its capital letter and its full stop. A flag stays as it is.
func sentence(phrase string) string {
	return strings.ToUpper(phrase[:min(len(phrase), 1)]) + phrase[min(len(phrase), 1):] + "."
}

// maxSeparate is how many backends may have a finding of their own with one kind and advice. It is
// also how many further ones a merged finding names in its text.
const maxSeparate = 3

// mergeAlike merges the findings that have the same kind and advice into one, and keeps the order.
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
			f.Backends = ids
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
