package cluster

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/prometheus/client_golang/prometheus"

	"kvca/cluster/link"
	"kvca/cluster/member"
	"kvca/state"
	"kvca/state/blockmap"
	"kvca/state/cbr"
	"kvca/state/chain"
	"kvca/state/ledger"
)

// Config describes this node and the state that it shares.
type Config struct {
	// Node is this node's name: stable over restarts, since ownership follows it,
	// and unique in the cluster.
	Node string
	// Cluster is the cluster's name; nodes of another one are refused.
	Cluster string
	// Boot distinguishes this run of the process from earlier ones under the same name.
	Boot uint64
	// BlockSize and HashKey must be the same on all nodes, or their block hashes
	// mean nothing to each other.
	BlockSize int
	HashKey   chain.Key
	// CBR is the version of the canonical bytes that the hashes are of. Nodes of another one
	// are let in, loads are shared with them, and locations are not. Default: cbr.Version.
	// Tests set others.
	CBR uint8
	// MixedBlockSizes lets nodes with another block size in, for a rolling change:
	// loads are shared with them, locations are not.
	MixedBlockSizes bool

	// Gossip is where membership listens, HOST:PORT, TCP and UDP.
	Gossip string
	// Link accepts the other nodes' connections; Run closes it.
	Link net.Listener
	// WrapConn makes the links' sockets cheaper to use, and may be nil. See link.Config.
	WrapConn func(net.Conn) net.Conn
	// Advertise is the host by which others reach this node; empty for the host of
	// the listeners.
	Advertise string
	// Join are addresses of other nodes' gossip, HOST:PORT; a name may resolve to
	// many. None for a node that waits to be joined.
	Join []string
	// Resolver looks up the names in Join. Default: as member.Config has it.
	Resolver member.Resolver
	// Keys encrypt the gossip, nil for none; TLS protects the links, nil for none.
	Keys member.KeySource
	TLS  link.TLS
	// SharedSecret says that Keys and TLS come from the same secret. With TLS and without this,
	// gossip proves less than a link, so it carries no loads or locations while a link is down.
	SharedSecret bool
	// OnLoopback says that only programs of this host can reach the gossip and link ports.
	OnLoopback bool

	// MaxNodes bounds the active nodes, and must be the same on all. The default and maximum is
	// ledger.MaxHolders.
	MaxNodes int

	// KeyPolicy reports to the peers whether this node's clients need API keys. SetKeyPolicy
	// changes it.
	KeyPolicy member.KeyPolicy
	// OwnerBudget is the timeout for an owner that has recently missed calls; a healthy owner gets
	// HealthyFactor times as long. Either gets at least two round trips, up to 250 ms. After the
	// timeout this node decides alone. Default 3 ms.
	OwnerBudget time.Duration
	// FlushEvery is the minimum interval between two flushes of loads and deltas. Shorter costs
	// more CPU; longer makes peers decide on older data. Default 5 ms.
	FlushEvery time.Duration
	// Client and Admin are this node's HTTP addresses, for display.
	Client, Admin string

	Ledger *ledger.Ledger
	Map    *blockmap.Map
	// FleetKnown is closed once the node's first backends are open. Until then the node can't have
	// their locations, so it waits with being ready. Default: they are open before Run.
	FleetKnown <-chan struct{}
	// Services are the features that share their own state over the links. Default: none.
	Services []Service
	// AgentsOnly refuses the links of other nodes. Keys has to keep them out of the
	// gossip.
	AgentsOnly bool

	Logger     *slog.Logger
	Registerer prometheus.Registerer
	// Now is the router's clock: the monotonic time since the node's epoch.
	Now func() time.Duration
	// Rand gives random numbers; tests seed it.
	Rand func() uint64

	// Transport and Dial replace sockets in tests.
	Transport memberlist.Transport
	Dial      func(ctx context.Context, addr string) (net.Conn, error)
}

// Defaults of Config.
const (
	defaultBudget = 3 * time.Millisecond
	defaultFlush  = 5 * time.Millisecond
)

func (c *Config) validate() error {
	faults := state.Faults{c.validateCore()}
	faults.Want(c.Link != nil, "cluster: Link is nil, want an open listener")
	return errors.Join(faults...)
}

// validateCore sets defaults and checks the fields that a SimNode needs too.
func (c *Config) validateCore() error {
	c.OwnerBudget = cmp.Or(c.OwnerBudget, defaultBudget)
	c.FlushEvery = cmp.Or(c.FlushEvery, defaultFlush)
	c.CBR = cmp.Or(c.CBR, cbr.Version)
	c.MaxNodes = cmp.Or(c.MaxNodes, ledger.MaxHolders)
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	var faults state.Faults
	faults.Want(c.MaxNodes >= 1 && c.MaxNodes <= ledger.MaxHolders, "cluster: MaxNodes is %d, want 1 to %d", c.MaxNodes, ledger.MaxHolders)
	faults.Want(c.Node != "", "cluster: Node is empty, want a name that no other node has")
	faults.Want(c.Cluster != "", "cluster: Cluster is empty, want the cluster's name")
	faults.Want(c.Boot != 0, "cluster: Boot is 0, want a number that tells runs of the process apart")
	faults.Want(c.Ledger != nil && c.Map != nil, "cluster: Ledger and Map must be given")
	faults.Want(c.Now != nil && c.Rand != nil, "cluster: Now and Rand must be given")
	faults.Want(c.OwnerBudget > 0 && c.OwnerBudget <= time.Second, "cluster: OwnerBudget is %v, want more than 0, at most 1s", c.OwnerBudget)
	faults.Want(c.FlushEvery > 0 && c.FlushEvery <= time.Second, "cluster: FlushEvery is %v, want more than 0, at most 1s", c.FlushEvery)
	return errors.Join(faults...)
}

// allowsFallback reports whether gossip is authenticated no less than the links.
func (c *Config) allowsFallback() bool {
	return !c.AgentsOnly && (c.TLS == nil || c.Keys != nil && c.SharedSecret)
}

// fallbackOf returns how updates reach a member without a link, as state.Member.Fallback names it.
func (c *Config) fallbackOf(m *member.Member) string {
	if c.allowsFallback() && m.Meta.Updates {
		return state.FallbackGossip
	}
	return state.FallbackNone
}
