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
	"strings"

	"kvca/proxy/backend"
	"kvca/proxy/backend/control"
	"kvca/proxy/backend/crash"
	"kvca/proxy/status/backendstats"
	"kvca/router/ticket"
)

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
	// NeedsSalts reports whether the tenants of these models rely on cache salts. It may be nil.
	NeedsSalts func(models []string) bool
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
	Cause      ticket.RewriteCause
	LostTokens int64
}

// Diagnose returns all that is wrong with a fleet, which is nothing for a healthy one. It is never nil.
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
