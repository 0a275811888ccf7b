package sim

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

// Disturbance is a failure or a configuration change that happens to a node or a backend at a given
// time.
type Disturbance struct {
	At   time.Duration
	Kind Kind
	// Target is the number of the node or backend, from 0.
	Target int
	// Down is how long a restarted backend refuses connections.
	Down time.Duration
}

// AddBackends returns the disturbances that keep the backends in the range [first, end) out of the
// fleet until the given time.
func AddBackends(first, end int, at time.Duration) []Disturbance {
	var list []Disturbance
	for number := first; number < end; number++ {
		list = append(list, Disturbance{At: at, Kind: AddBackend, Target: number})
	}
	return list
}

// Kind is the type of a Disturbance.
type Kind int

const (
	// RestartBackend breaks a backend's requests. The backend refuses connections for Down, and
	// comes back with an empty cache.
	RestartBackend Kind = iota + 1
	// RemoveBackend removes a backend from the gateways. Its running requests continue.
	RemoveBackend
	// AddBackend adds a removed backend to the gateways as a new one. If this is a backend's first
	// disturbance, the backend does not exist until then.
	AddBackend
	// KillNode breaks a node's connections, and makes it refuse new ones.
	KillNode
	// StartNode restarts a killed node with empty state.
	StartNode
	// FlushDirectly empties a backend's cache without notifying any gateway. Its requests continue.
	FlushDirectly
	// FlushThroughGateway does the same through a control request, so KVCA's nodes know of it.
	FlushThroughGateway
)

var kindNames = [...]string{"", "restart backend", "remove backend", "add backend", "kill node", "start node", "flush directly", "flush through the gateway"}

// String is the kind's name in messages.
func (k Kind) String() string {
	if k < RestartBackend || k > FlushThroughGateway {
		return fmt.Sprintf("kind %d", int(k))
	}
	return kindNames[k]
}

func (k Kind) ofNode() bool { return k == KillNode || k == StartNode }

// isFault reports whether it breaks or strands requests.
func (k Kind) isFault() bool {
	return k != AddBackend && k != FlushDirectly && k != FlushThroughGateway
}

// latest is the limit for a disturbance's time and for its duration.
const latest = 10_000 * time.Hour

func (d *Disturbance) check(nodes, backends int) error {
	most := backends
	if d.Kind.ofNode() {
		most = nodes
	}
	switch {
	case d.Kind < RestartBackend || d.Kind > FlushThroughGateway:
		return fmt.Errorf("%v: want one of the kinds", d.Kind)
	case d.Target < 0 || d.Target >= most:
		return fmt.Errorf("%v %d: want 0 to %d", d.Kind, d.Target, most-1)
	case d.At < 0 || d.Down < 0 || d.At > latest || d.Down > latest:
		return fmt.Errorf("%v at %v, down for %v: want 0s to %v", d.Kind, d.At, d.Down, latest)
	}
	return nil
}

// disturb schedules the disturbances. Backends that are only added later are removed before the run
// begins.
func (s *simulation) disturb() {
	seen := make(map[int]bool)
	inOrder := func(a, b Disturbance) int { return cmp.Compare(a.At, b.At) }
	for _, d := range slices.SortedStableFunc(slices.Values(s.cfg.Disturb), inOrder) {
		if d.Kind == AddBackend && !seen[d.Target] {
			s.remove(d.Target)
		}
		if !d.Kind.ofNode() {
			seen[d.Target] = true
		}
		s.loop.at(d.At, func() { s.happen(d) })
	}
}

func (s *simulation) happen(d Disturbance) {
	switch d.Kind {
	case RestartBackend:
		s.restart(d.Target, d.Down)
	case RemoveBackend:
		s.remove(d.Target)
	case AddBackend:
		s.add(d.Target)
	case KillNode:
		s.kill(d.Target)
	case StartNode:
		s.start(d.Target)
	case FlushDirectly, FlushThroughGateway:
		s.flush(d.Target, d.Kind == FlushThroughGateway)
	}
}

// flushFollower is a gateway that forgets what a backend has cached when it forwards a cache flush.
type flushFollower interface{ flushed(backend int) }

func (s *simulation) flush(backend int, isKnown bool) {
	v := s.engines.servers[backend]
	v.advance()
	v.Clear()
	v.arm()
	if gate, ok := s.gate.(flushFollower); ok && isKnown {
		gate.flushed(backend)
	}
}

// remove takes a backend out of the configuration, if it is there.
func (s *simulation) remove(backend int) {
	if v := s.engines.servers[backend]; v.listed {
		v.listed = false
		s.gate.removed(backend)
	}
}

// add puts a removed backend back into the configuration.
func (s *simulation) add(backend int) {
	v := s.engines.servers[backend]
	if v.listed {
		return
	}
	v.listed = true
	s.gate.added(backend)
	if !v.up {
		s.gate.lost(backend)
	}
}

// restart stops a backend that is up and starts it again. The gateways notice one hop later that it
// is down, from their broken connections, and at once that it is back.
func (s *simulation) restart(backend int, down time.Duration) {
	v := s.engines.servers[backend]
	if !v.up {
		return
	}
	broken := s.engines.stop(backend)
	s.loop.after(hop, func() {
		if v.listed {
			s.gate.lost(backend)
		}
	})
	for _, j := range broken {
		s.later(j, hop, func() { s.broken(j) })
	}
	s.loop.after(max(down, hop), func() {
		s.engines.start(backend)
		if v.listed {
			s.gate.back(backend)
		}
	})
}

// kill stops a node, which breaks its connections to clients and engines.
func (s *simulation) kill(node int) {
	if !s.clients.up[node] {
		return
	}
	s.clients.up[node] = false
	s.gate.killed(node)
	for _, j := range s.clients.at(node) {
		s.orphaned(j)
	}
}

// start restarts a killed node. Clients use it again once it is ready.
func (s *simulation) start(node int) {
	if s.clients.up[node] || s.starting[node] {
		return
	}
	s.starting[node] = true
	s.gate.started(node, func() {
		s.clients.up[node], s.starting[node] = true, false
	})
}
