package node

import (
	"kvca/cluster"
	"kvca/proxy/backend"
	"kvca/proxy/engine/events"
	"kvca/router"
)

// clusterRegistry registers the pool's backends with the router and the cluster.
type clusterRegistry struct {
	*router.Router
	cluster *cluster.Cluster
	read    *events.Reader
}

// Add makes a backend known here, then to the peers.
func (s clusterRegistry) Add(id string) (*router.Backend, error) {
	b, err := s.Router.Add(id)
	if err == nil {
		s.cluster.Open(b.Slot, id)
	}
	return b, err
}

// Remove stops the peers' updates for a backend before its slot can be reused.
func (s clusterRegistry) Remove(b *router.Backend) {
	s.cluster.Close(b.Slot)
	s.Router.Remove(b)
}

// Void forgets a restarted backend's cache on all nodes.
func (s clusterRegistry) Void(b *router.Backend) {
	s.cluster.Restarted(b.Slot)
	s.read.Void(b.ID)
}

// Flushed forgets a backend's locations on all nodes. The KV index learns of a flush by its event.
func (s clusterRegistry) Flushed(b *router.Backend) { s.cluster.Flushed(b.Slot) }

// localRegistry registers the pool's backends on a node without peers.
type localRegistry struct {
	*router.Router
	read *events.Reader
}

// Void forgets a restarted backend's cache.
func (s localRegistry) Void(b *router.Backend) {
	s.Router.Void(b)
	s.read.Void(b.ID)
}

// Flushed forgets a backend's locations.
func (s localRegistry) Flushed(b *router.Backend) { s.Router.Void(b) }

// poolAdapter lets the cluster read and change the pool. Backends takes no lock that the pool holds while
// calling the cluster.
type poolAdapter struct{ pool *backend.Pool }

// Backends lists all backends with their local health.
func (f *poolAdapter) Backends() []cluster.Backend {
	all := f.pool.Backends()
	list := make([]cluster.Backend, 0, len(all))
	for _, b := range all {
		c := b.Config()
		entry := toPeer(&c)
		entry.Events = "" // a node that learns the backend gets its KV index from this one
		entry.Health = b.Health()
		entry.Command = commandNames[b.Effect()]
		entry.Instance = c.Instance
		list = append(list, entry)
	}
	return list
}

// Add adds a backend that a peer reported.
func (f *poolAdapter) Add(b cluster.Backend) error { return f.pool.Add(fromPeer(&b)) }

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

// Probe rechecks a backend whose health a peer disputes.
func (f *poolAdapter) Probe(id string) { f.pool.Probe(id) }

// Suspect tests the scheduler of a backend that a peer finds unhealthy.
func (f *poolAdapter) Suspect(id string) { f.pool.Suspect(id) }

var _ cluster.Suspecter = (*poolAdapter)(nil)

// commandNames has the names under which peers tell each other the effects of their control requests.
var commandNames = map[backend.Effect]string{backend.Occupies: cluster.CommandRunning, backend.Pauses: cluster.CommandPaused}

// FollowCommand takes what peers have done to a backend.
func (f *poolAdapter) FollowCommand(id, command string) {
	effect := backend.NoEffect
	for e, name := range commandNames {
		if name == command {
			effect = e
		}
	}
	if b := f.pool.Get(id); b != nil {
		b.SetPeersEffect(effect)
	}
}

var _ cluster.CommandFollower = (*poolAdapter)(nil)

// SetRole applies the role that a peer has for a learned backend.
func (f *poolAdapter) SetRole(id string, role cluster.BackendRole) error {
	if b := f.pool.Get(id); b != nil {
		c := b.Config()
		c.Role, c.KVTransfer, c.BootstrapPort = role.Role, role.KVTransfer, role.BootstrapPort
		return f.pool.Change(c)
	}
	return backend.ErrUnknown
}

// FollowSettings applies the settings that a peer has for a learned backend, if they can change in place.
func (f *poolAdapter) FollowSettings(theirs cluster.Backend) (inPlace bool, err error) {
	b := f.pool.Get(theirs.ID)
	if b == nil {
		return false, backend.ErrUnknown
	}
	own := b.Config()
	next := fromPeer(&theirs)
	next.Draining = own.Draining // drains come by Drain
	if !own.Tunable(next) {
		return false, nil
	}
	return true, f.pool.Change(next)
}

var _ cluster.SettingsFollower = (*poolAdapter)(nil)

// SetRoleWaits suspends the roles that some members don't know.
func (f *poolAdapter) SetRoleWaits(w cluster.RoleWaits) { f.pool.SetRoleWaits(backend.RoleWaits(w)) }
