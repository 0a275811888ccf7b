package node

import (
	"fmt"
	"strings"

	"kvca/cluster"
	"kvca/cluster/fleetsync"
	"kvca/proxy/backend"
	"kvca/proxy/backend/health"
	"kvca/proxy/kvindex/events"
	"kvca/router"
	"kvca/router/fleet"
)

// clusterRegistry registers the pool's backends with the router and the cluster.
type clusterRegistry struct {
	*router.Router
	cluster *cluster.Cluster
	read    *events.Reader
}

// Add makes a backend known here, then to the peers.
func (s clusterRegistry) Add(id string) (*fleet.Backend, error) {
	b, err := s.Router.Add(id)
	if err == nil {
		s.cluster.Open(b.Number, id)
	}
	return b, err
}

// Remove stops the peers' updates for a backend before its number can be reused.
func (s clusterRegistry) Remove(b *fleet.Backend) {
	s.cluster.Close(b.Number)
	s.Router.Remove(b)
}

// Void forgets a restarted backend's cache on all nodes.
func (s clusterRegistry) Void(b *fleet.Backend) {
	s.cluster.Restarted(b.Number)
	s.read.Void(b.ID)
}

// Flushed forgets a backend's locations on all nodes. The KV index learns of a flush by its event.
func (s clusterRegistry) Flushed(b *fleet.Backend) { s.cluster.Flushed(b.Number) }

// localRegistry registers the pool's backends on a node without peers.
type localRegistry struct {
	*router.Router
	read *events.Reader
}

// Void forgets a restarted backend's cache.
func (s localRegistry) Void(b *fleet.Backend) {
	s.Router.Void(b)
	s.read.Void(b.ID)
}

// Flushed forgets a backend's locations.
func (s localRegistry) Flushed(b *fleet.Backend) { s.Router.Void(b) }

// poolAdapter lets the cluster read and change the pool. Backends takes no lock that the pool holds
// while calling the cluster.
type poolAdapter struct {
	pool     *backend.Pool
	reloader *reloader
}

// Backends lists all backends with their local health.
func (f *poolAdapter) Backends() []fleetsync.Backend {
	all := f.pool.Backends()
	list := make([]fleetsync.Backend, 0, len(all))
	for _, b := range all {
		c := b.Config()
		entry := toPeer(&c)
		entry.Events = "" // a node that learns the backend gets its KV index from this one
		entry.Health = b.Health()
		if b.Facts().Standing() == fleet.PodNotReady {
			entry.Health = healthDraining
			entry.PodNotReady = true
		}
		entry.Command = commandNames[b.PauseState().Effect()]
		entry.Instance = c.Instance
		if b.IsProvider() { // a node that learns the backend lacks its key, and can't detect this
			entry.Kind = backend.KindProvider
		}
		if !c.Learned && (c.APIKey != "" || c.CAFile != "" || c.ClientCertFile != "") {
			describeGuard(&entry, b.Status())
		}
		list = append(list, entry)
	}
	return list
}

// modelsOf returns a backend's configured models.
func (f *poolAdapter) modelsOf(id string) []string {
	if b := f.pool.Get(id); b != nil {
		return b.Config().Models
	}
	return nil
}

// maxGuardedBytes bounds the names of one backend's models in a roster.
const maxGuardedBytes = 512

// describeGuard tells peers which models this node gets from a backend by files that they can't
// learn. It reports nothing while those files don't help this node either.
func describeGuard(entry *fleetsync.Backend, s backend.Status) {
	entry.IsGuarded = !isShutOut(&s) && s.Health != healthDraining
	room := maxGuardedBytes
	for _, model := range s.BaseModels {
		if room -= len(model) + len(`"",`); entry.IsGuarded && room >= 0 {
			entry.GuardedModels = append(entry.GuardedModels, model)
		}
	}
}

// Add adds a backend that a peer reported.
func (f *poolAdapter) Add(b fleetsync.Backend) error { return f.pool.Add(fromPeer(&b)) }

// Drop removes a backend that an operator removed at a peer.
func (f *poolAdapter) Drop(id string) error { return f.pool.Drop(id) }

// Remove removes a learned backend that no peer lists any more.
func (f *poolAdapter) Remove(id string) error { return f.pool.Forget(id) }

// Drain applies a drain or undrain made at a peer.
func (f *poolAdapter) Drain(id string, on bool) error {
	if on {
		return f.pool.Drain(id)
	}
	return f.pool.Undrain(id)
}

// SetPodNotReady applies what peers have learned about a learned backend's pod.
func (f *poolAdapter) SetPodNotReady(id string, on bool) error { return f.pool.SetPodNotReady(id, on) }

// Probe rechecks a backend whose health a peer disputes.
func (f *poolAdapter) Probe(id string) { f.pool.Probe(id) }

// Suspect tests the scheduler of a backend that a peer finds unhealthy.
func (f *poolAdapter) Suspect(id string) { f.pool.Suspect(id) }

// commandNames has the names under which peers report the effects of their control requests.
var commandNames = map[health.Effect]string{health.Occupies: fleetsync.CommandRunning, health.Pauses: fleetsync.CommandPaused}

// FollowCommand notes that a control request which a peer has sent occupies or pauses a backend.
// Any command that commandNames lacks ends that.
func (f *poolAdapter) FollowCommand(id, command string) {
	effect := health.NoEffect
	for e, name := range commandNames {
		if name == command {
			effect = e
		}
	}
	if b := f.pool.Get(id); b != nil {
		b.SetPeersEffect(effect)
	}
}

// SetRole applies the role that a peer has for a learned backend.
func (f *poolAdapter) SetRole(id string, role fleetsync.BackendRole) error {
	if b := f.pool.Get(id); b != nil {
		c := b.Config()
		c.Role, c.KVTransfer, c.BootstrapPort = role.Role, role.KVTransfer, role.BootstrapPort
		return f.pool.Change(c)
	}
	return backend.ErrUnknown
}

// FollowSettings applies the settings that a peer has for a learned backend, if they can change in
// place.
func (f *poolAdapter) FollowSettings(theirs fleetsync.Backend) (inPlace bool, err error) {
	b := f.pool.Get(theirs.ID)
	if b == nil {
		return false, backend.ErrUnknown
	}
	own := b.Config()
	next := fromPeer(&theirs)
	next.Draining = own.Draining // drains come by Drain
	next.PodNotReady = own.PodNotReady
	if !own.Tunable(next) {
		return false, nil
	}
	return true, f.pool.Change(next)
}

// ApplyFiles makes a backend what the node's files say.
func (f *poolAdapter) ApplyFiles(id string) error { return f.reloader.applyListed(id) }

// IsSameServer compares two backends' URLs.
func (*poolAdapter) IsSameServer(url, other string) bool {
	return backend.Config{URL: url}.Address() == backend.Config{URL: other}.Address()
}

// SetRoleWaits suspends the roles that some members don't know.
func (f *poolAdapter) SetRoleWaits(w fleetsync.RoleWaits) { f.pool.SetRoleWaits(backend.RoleWaits(w)) }

// Below are the forms that a backend's settings take outside the pool: for peers, and for GET
// /config.

// toPeer returns the settings that pass between nodes. Keys and the names of files never do.
func toPeer(c *backend.Config) fleetsync.Backend {
	return fleetsync.Backend{
		ID: c.ID, URL: c.URL, Kind: c.Kind, Models: c.Models, Weight: c.Weight, CacheTokens: c.CacheTokens, Slots: c.Slots,
		Zone: c.Zone, Group: c.Group, Lockstep: c.Lockstep, Events: c.Events,
		ServerName: c.ServerName, InsecureSkipVerify: c.InsecureSkipVerify,
		BackendRole: fleetsync.BackendRole{Role: c.Role, KVTransfer: c.KVTransfer, BootstrapPort: c.BootstrapPort},
		Learned:     c.Learned,
	}
}

// fromPeer is the reverse of toPeer. A backend that the peer drains begins drained.
func fromPeer(b *fleetsync.Backend) backend.Config {
	return backend.Config{
		ID: b.ID, URL: b.URL, Kind: b.Kind, Models: b.Models, Weight: b.Weight, CacheTokens: b.CacheTokens, Slots: b.Slots,
		Zone: b.Zone, Group: b.Group, Lockstep: b.Lockstep, Events: b.Events,
		ServerName: b.ServerName, InsecureSkipVerify: b.InsecureSkipVerify,
		Role: b.Role, KVTransfer: b.KVTransfer, BootstrapPort: b.BootstrapPort,
		Learned: b.Learned, Draining: b.IsDraining(), PodNotReady: b.PodNotReady,
	}
}

// ListedBackend has a backend's settings under the keys of the configuration file. It has the files
// of keys, and never a key.
type ListedBackend struct {
	ID          string   `json:"id"`
	URL         string   `json:"url"`
	Kind        string   `json:"kind,omitempty"`
	Weight      float64  `json:"weight,omitempty"`
	Models      []string `json:"models,omitempty"`
	CacheTokens int      `json:"cache_tokens,omitempty"`
	Slots       int      `json:"slots,omitempty"`
	Zone        string   `json:"zone,omitempty"`
	Group       string   `json:"group,omitempty"`
	Role        string   `json:"role,omitempty"`
	Lockstep    string   `json:"lockstep,omitempty"`

	KVTransfer         string `json:"kv_transfer,omitempty"`
	BootstrapPort      int    `json:"bootstrap_port,omitempty"`
	Events             string `json:"events,omitempty"`
	APIKeyFile         string `json:"api_key_file,omitempty"`
	APIKeyHeader       string `json:"api_key_header,omitempty"`
	AdminKeyFile       string `json:"admin_key_file,omitempty"`
	CAFile             string `json:"ca_file,omitempty"`
	ClientCertFile     string `json:"client_cert_file,omitempty"`
	ClientKeyFile      string `json:"client_key_file,omitempty"`
	ServerName         string `json:"server_name,omitempty"`
	InsecureSkipVerify bool   `json:"insecure_skip_verify,omitempty"`
}

func listedBackend(c *backend.Config) ListedBackend {
	return ListedBackend{
		ID: c.ID, URL: c.URL, Kind: c.Kind, Models: c.Models, Weight: c.Weight, CacheTokens: c.CacheTokens, Slots: c.Slots,
		Zone: c.Zone, Group: c.Group, Lockstep: c.Lockstep, Events: c.Events,
		ServerName: c.ServerName, InsecureSkipVerify: c.InsecureSkipVerify,
		Role: c.Role, KVTransfer: c.KVTransfer, BootstrapPort: c.BootstrapPort,
		APIKeyFile: c.APIKeyFile, APIKeyHeader: c.APIKeyHeader, AdminKeyFile: c.AdminKeyFile, CAFile: c.CAFile,
		ClientCertFile: c.ClientCertFile, ClientKeyFile: c.ClientKeyFile,
	}
}

// digestOfBackends covers the settings that should be equal on all nodes. Nodes compare it during
// an upgrade, so the text must stay as it is. A further setting may appear only in backends that
// have it, as Lockstep does.
func digestOfBackends(list []ListedBackend) string {
	entries := make([]string, len(list))
	for i, b := range list {
		text := fmt.Sprintf("ID:%s URL:%s Weight:%v Models:%v CacheTokens:%d Slots:%d Zone:%s Group:%s Role:%s",
			b.ID, b.URL, b.Weight, b.Models, b.CacheTokens, b.Slots, b.Zone, b.Group, b.Role)
		if b.Lockstep != "" {
			text += " Lockstep:" + b.Lockstep
		}
		if b.Kind != "" {
			text += " Kind:" + b.Kind
		}
		entries[i] = "{" + text + "}"
	}
	return digestOf("[" + strings.Join(entries, " ") + "]")
}
