package member

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"

	"github.com/hashicorp/memberlist"
	"github.com/prometheus/client_golang/prometheus"

	"kvca/state"
)

// Resolver turns a name into addresses; *net.Resolver is one.
type Resolver interface {
	LookupNetIP(ctx context.Context, network, host string) ([]netip.Addr, error)
}

// serviceResolver is a Resolver that knows SRV records too; *net.Resolver is one.
type serviceResolver interface {
	LookupSRV(ctx context.Context, service, proto, name string) (string, []*net.SRV, error)
}

// Config configures Members.
type Config struct {
	// Name is this node's, unique in the cluster, 1 to 128 bytes. A name that
	// survives restarts (a pod's of a stateful set) lets the node take its own share
	// of the backends back; a random one moves shares at each restart. Required.
	Name string
	// Cluster is the cluster's name, 1 to 128 bytes, "namespace/name" where addresses
	// are reused. Nodes of another one are refused. Required.
	Cluster string
	// Bind is where gossip listens, TCP and UDP, "ip:port"; port 0 takes a free one.
	// Not used with Transport. Default "127.0.0.1:7946".
	Bind string
	// Advertise is where others reach it, "ip:port" or "ip". Default: Bind's address, which
	// must not be unspecified (0.0.0.0) then.
	Advertise string
	// Join are "host:port" of other nodes; a name may resolve to many. "srv://name" are
	// the targets and ports of the name's SRV records. It may contain
	// this node and nodes that are not there yet. Empty: others join this one.
	Join []string
	// Meta is what the others learn of this node. Cluster and Mixed in it are set by New.
	Meta Meta
	// Mixed accepts nodes with another block size if they set it too. Use it only for a rolling
	// change; without it a wrong block size is refused instead of costing cache hits.
	Mixed bool
	// MaxMembers bounds the active nodes, including this one, from 1 to 256. The nodes that started
	// first are active; the others wait and serve alone. It must be the same on all nodes. Default
	// 256, which is also the most that gossip tracks.
	MaxMembers int
	// Keys encrypt gossip; nil sends it in the clear, and then any host that reaches the port and
	// knows Cluster can pretend to be a node.
	Keys KeySource
	// Transport replaces sockets, in tests.
	Transport memberlist.Transport
	// Resolver resolves names in Join. Default net.DefaultResolver.
	Resolver Resolver
	// Logger gets one line for each event an operator would act on. Default slog.Default().
	Logger *slog.Logger
	// Registerer gets kvca_cluster_*; nil registers nothing.
	Registerer prometheus.Registerer
	// OnChange receives the active members (including this node and suspects) sorted by name, or
	// only this node while it waits. It is called at the start and after changes, which may be
	// coalesced. Like OnFact it runs on Run's goroutine and must not wait for the network.
	OnChange func(live []Member)
	// OnFact receives each new fact, except those passed to Publish. A fact is a small versioned
	// entry that is gossiped to every node, such as that a backend is drained.
	OnFact func(Fact)
	// OnUpdate receives the updates of other members if Meta has Updates. It runs as OnFact does.
	// An update is one packet with a member's loads and cached blocks, sent while the direct
	// connection to it is down.
	OnUpdate func(Update)
}

const defaultPort = 7946

func (c *Config) defaults() {
	c.Bind = cmp.Or(c.Bind, fmt.Sprintf("127.0.0.1:%d", defaultPort))
	c.MaxMembers = cmp.Or(c.MaxMembers, maxKnown)
	c.Logger = cmp.Or(c.Logger, slog.Default())
	if c.Resolver == nil {
		c.Resolver = net.DefaultResolver
	}
	if c.OnChange == nil {
		c.OnChange = func([]Member) {}
	}
	if c.OnFact == nil {
		c.OnFact = func(Fact) {}
	}
	c.Meta.Cluster, c.Meta.Mixed = c.Cluster, c.Mixed
}

// addresses are where the sockets listen and what is advertised; advertise is zero
// where the transport knows.
type addresses struct {
	bind, advertise netip.AddrPort
}

// validate returns all faults at once.
func (c *Config) validate() (addresses, error) {
	var faults state.Faults
	for _, s := range []struct{ what, value string }{{"node name", c.Name}, {"cluster name", c.Cluster}} {
		faults.Want(s.value != "" && len(s.value) <= maxName, "%s %.20q has %d bytes: give it 1 to %d", s.what, s.value, len(s.value), maxName)
	}
	if err := c.Meta.validate(); err != nil {
		faults.Add("own metadata: %w", err)
	} else if _, err := c.Meta.encode(); err != nil {
		faults = append(faults, err)
	}
	faults.Want(c.MaxMembers >= 0 && c.MaxMembers <= maxKnown, "the member limit is %d: want 1 to %d", c.MaxMembers, maxKnown)
	joins, err := c.joins()
	faults = append(faults, err)
	a, err := c.addresses()
	faults = append(faults, err)
	if err == nil {
		faults = append(faults, a.reachableFrom(joins))
	}
	return a, errors.Join(faults...)
}

func (c *Config) joins() ([]target, error) {
	var all []target
	var faults []error
	for _, s := range c.Join {
		t, err := parseTarget(s)
		if err != nil {
			faults = append(faults, err)
			continue
		}
		all = append(all, t)
	}
	return all, errors.Join(faults...)
}

// addresses works out where to listen and what to advertise.
func (c *Config) addresses() (addresses, error) {
	var a addresses
	var err error
	if c.Transport == nil {
		if a.bind, err = netip.ParseAddrPort(c.Bind); err != nil {
			return a, fmt.Errorf("gossip address %q is not ip:port: %w", c.Bind, err)
		}
		a.bind = netip.AddrPortFrom(a.bind.Addr().Unmap(), a.bind.Port())
	}
	switch {
	case c.Advertise != "":
		a.advertise, err = parseAdvertise(c.Advertise, a.bind.Port())
	case a.bind.Addr().IsUnspecified():
		err = errors.New("gossip listens on all addresses: choose one to advertise")
	default:
		a.advertise = a.bind
	}
	return a, err
}

// parseAdvertise reads "ip:port", or "ip" with the port that is bound.
func parseAdvertise(s string, bound uint16) (netip.AddrPort, error) {
	ap, err := netip.ParseAddrPort(s)
	if err != nil {
		ip, err := netip.ParseAddr(s)
		if err != nil {
			return ap, fmt.Errorf("advertised gossip address %q is not ip:port: give the address others reach, not a name", s)
		}
		ap = netip.AddrPortFrom(ip, bound)
	}
	if ap.Addr().IsUnspecified() {
		return ap, fmt.Errorf("advertised gossip address %q is unspecified: give the address others reach", s)
	}
	return netip.AddrPortFrom(ap.Addr().Unmap(), ap.Port()), nil
}

// reachableFrom rejects advertising a loopback address while joining another host.
func (a addresses) reachableFrom(joins []target) error {
	if !a.advertise.Addr().IsLoopback() {
		return nil
	}
	for _, t := range joins {
		if t.ip.IsValid() && !t.ip.IsLoopback() {
			return fmt.Errorf("gossip advertises %s, which %s cannot reach: bind or advertise this host's own address", a.advertise, t)
		}
	}
	return nil
}
