package fleetsync

import (
	"cmp"
	"reflect"
)

// Fleet is the pool of backends as the service sees it. All but Backends is
// called from one goroutine.
type Fleet interface {
	// Backends are all that this node routes to, learned ones included. It may
	// be called from any goroutine.
	Backends() []Backend
	// Add takes a backend that a peer was given (learned), or that an operator gave
	// to all nodes. With the Health "draining" it begins drained.
	Add(b Backend) error
	// Drop removes a backend of any origin, because an operator removed it.
	Drop(id string) error
	// Remove ends a learned backend that no peer names any more.
	Remove(id string) error
	// Drain follows what an operator did at a peer, and the peers that a backend was learned from.
	Drain(id string, on bool) error
	// SetPodNotReady follows the peers that a backend was learned from.
	SetPodNotReady(id string, on bool) error
	// Probe is a hint: a peer sees another health than this node.
	Probe(id string)
	// SetRole changes a learned backend's role to the one that its peer has.
	SetRole(id string, role BackendRole) error
	// SetRoleWaits names the members that keep the roles prefill and decode from taking effect. It
	// is called when they change.
	SetRoleWaits(w RoleWaits)
	// Suspect is a hint: a peer reports the backend unhealthy, and this node sees it healthy. It is
	// called once for each peer that begins to differ so. The fleet tests the backend more
	// thoroughly than by its health check.
	Suspect(id string)
	// FollowCommand gives the peers' Backend.Command when that has changed, "" for none, so that a
	// pause or an update is not taken for a stall.
	FollowCommand(id, command string)
	// FollowSettings gives a learned backend the settings of b. If they can't change in place, as a
	// URL can't, it changes nothing and returns false. The service then removes the backend and
	// adds it again.
	FollowSettings(b Backend) (inPlace bool, err error)
	// ApplyFiles makes a backend what this node's files say, since no command overrules them. One
	// that they don't list becomes a learned one.
	ApplyFiles(id string) error
	// IsSameServer reports whether two backends' URLs differ only in how they are written.
	IsSameServer(url, other string) bool
}

// Backend describes a backend to other nodes.
type Backend struct {
	ID          string   `json:"id"`
	URL         string   `json:"url"`
	Kind        string   `json:"kind,omitempty"`
	Models      []string `json:"models,omitempty"`
	Weight      float64  `json:"weight,omitempty"`
	CacheTokens int      `json:"cache_tokens,omitempty"`
	Slots       int      `json:"slots,omitempty"`
	Zone        string   `json:"zone,omitempty"`
	Lockstep    string   `json:"lockstep,omitempty"`
	Group       string   `json:"group,omitempty"`
	BackendRole
	// ServerName and InsecureSkipVerify say how the engine's certificate is checked.
	ServerName         string `json:"server_name,omitempty"`
	InsecureSkipVerify bool   `json:"insecure_skip_verify,omitempty"`
	// Events is the address of the engine's KV cache events. It is set only for backends added
	// through the admin API.
	Events string `json:"events,omitempty"`
	// Health is the sender's view.
	Health string `json:"health,omitempty"`
	// PodNotReady says that the Health "draining" stands for a pod that is not ready, and not for a
	// drain. A peer that lacks this field then still keeps requests from the pod.
	PodNotReady bool `json:"pod_not_ready,omitempty"`
	// Command is what the sender's control requests do to the engine: CommandRunning, CommandPaused
	// or "".
	Command string `json:"command,omitempty"`
	// Learned means that the sender got the backend from a peer.
	Learned bool `json:"learned,omitempty"`
	// Source is the key of the sender's discovery source that lists the backend, or 0.
	Source uint64 `json:"source,omitempty"`
	// Instance distinguishes engines that have the same ID, such as by a pod's UID. It may be
	// empty.
	Instance string `json:"instance,omitempty"`
	// GuardedModels are the models that the sender gets from the backend by a key or a certificate,
	// which peers don't learn. IsGuarded is true for such a backend even before it has listed its
	// models.
	GuardedModels []string `json:"guarded_models,omitempty"`
	IsGuarded     bool     `json:"guarded,omitempty"`
	// IsAdded says that the sender has the backend from an operator's command, and not from its
	// files. The service sets it.
	IsAdded bool `json:"added,omitempty"`
	// OverrulesFiles is set in the command to add a backend that files list already. The service
	// sets it.
	OverrulesFiles bool `json:"overrules,omitempty"`
	// KeptFrom is set for a learned backend that the sender keeps although its source is gone. The
	// service sets it, not the fleet.
	KeptFrom ListOrigin `json:"kept_from,omitzero"`
}

// healthDraining is the Health of a backend that takes no new requests.
const healthDraining = "draining"

// IsDraining reports whether the sender drains the backend.
func (b *Backend) IsDraining() bool { return b.Health == healthDraining && !b.PodNotReady }

// shownHealth is the health that the sender's own status shows.
func (b *Backend) shownHealth() string {
	if b.PodNotReady {
		return "unhealthy"
	}
	return b.Health
}

// The values of Backend.Command.
const (
	// CommandRunning says that the engine is busy with a control request, such as a weight update.
	CommandRunning = "running"
	// CommandPaused says that a control request has paused the engine.
	CommandPaused = "paused"
)

// BackendRole is a backend's configured part in split requests.
type BackendRole struct {
	Role          string `json:"role,omitempty"`
	KVTransfer    string `json:"kv_transfer,omitempty"`
	BootstrapPort int    `json:"bootstrap_port,omitempty"`
}

func (r BackendRole) name() string { return cmp.Or(r.Role, "both") }

// RoleWaits names, by backend, the live members that have another role for it, and so keep its role
// from taking effect. They would send whole requests to prefill engines, which look idle to them
// while the other members keep such requests away.
type RoleWaits map[string][]string

// settings returns b without the sender's view of it. Every field that is not named here counts as
// a setting.
func (b Backend) settings() Backend {
	b.Health = ""
	b.PodNotReady = false
	b.Command = ""
	b.Learned = false
	b.Source = 0
	b.Instance = ""
	b.GuardedModels = nil
	b.IsGuarded = false
	b.IsAdded = false
	b.OverrulesFiles = false
	b.KeptFrom = ListOrigin{}
	return b
}

func sameSettings(a, b Backend) bool { return sameBackend(a.settings(), b.settings()) }

func sameBackend(a, b Backend) bool {
	if len(a.Models) == 0 && len(b.Models) == 0 {
		a.Models = b.Models // an empty list equals none
	}
	return reflect.DeepEqual(a, b)
}

// asLearned returns a peer's backend as this node takes it over.
func asLearned(b Backend) Backend {
	b.Learned = true
	b.IsAdded = false
	b.KeptFrom = ListOrigin{}
	if b.Health != healthDraining {
		b.Health = ""
	}
	return b
}
