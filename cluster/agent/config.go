package agent

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	"slices"

	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state"
)

// Config sets the nodes that an agent streams to, and the backends that it describes.
type Config struct {
	// Nodes are the link addresses of nodes, HOST:PORT; the agent begins with one at
	// random and goes on to the next where that one fails.
	Nodes []string
	// Name and Token are its credential. The token is proved, never sent.
	Name  string
	Token []byte
	// TLS protects the link; nil for none: then tokens of prompts can be read on
	// the way.
	TLS link.TLS
	// Backends are what it describes. A node takes only those that it has in the
	// agent's credential.
	Backends []Backend
	// MaxBytes bounds the memory of all blocks together; default 512 MiB. A block
	// of 16 tokens takes about 300 bytes. Less than the engines' caches need leaves
	// out the blocks that come last.
	MaxBytes int64

	Logger *slog.Logger
	// Dial replaces sockets in tests.
	Dial func(ctx context.Context, addr string) (net.Conn, error)
}

// Backend is one engine.
type Backend struct {
	// ID is the backend's id at the nodes.
	ID string
	// Ranks is how many data-parallel ranks it has; default 1.
	Ranks int
}

const defaultMaxBytes = 512 << 20

func (c *Config) validate() error {
	c.MaxBytes = cmp.Or(c.MaxBytes, defaultMaxBytes)
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	var faults state.Faults
	faults.Want(len(c.Nodes) > 0, "agent: Nodes is empty, want at least one node's link address")
	for _, n := range c.Nodes {
		_, _, err := net.SplitHostPort(n)
		faults.Want(err == nil, "agent: node %q: want HOST:PORT", n)
	}
	faults.Want(c.Name != "" && len(c.Name) <= maxAgentName, "agent: Name has %d bytes, want 1 to %d", len(c.Name), maxAgentName)
	faults.Want(len(c.Token) >= minToken && len(c.Token) <= maxToken, "agent: Token has %d bytes, want %d to %d, as in the nodes' file", len(c.Token), minToken, maxToken)
	faults.Want(c.MaxBytes > 0, "agent: MaxBytes is %d, want more than 0", c.MaxBytes)
	faults.Want(len(c.Backends) > 0, "agent: Backends is empty, want at least one")
	c.Backends = slices.Clone(c.Backends)
	seen := make(map[string]bool)
	for i := range c.Backends {
		b := &c.Backends[i]
		b.Ranks = cmp.Or(b.Ranks, 1)
		faults.Want(b.ID != "" && len(b.ID) <= wire.MaxWord, "agent: a backend id of %d bytes, want 1 to %d", len(b.ID), wire.MaxWord)
		faults.Want(!seen[b.ID], "agent: backend %q is listed twice", b.ID)
		faults.Want(b.Ranks > 0 && b.Ranks <= maxRanks, "agent: backend %q: Ranks is %d, want 1 to %d", b.ID, b.Ranks, maxRanks)
		seen[b.ID] = true
	}
	return errors.Join(faults...)
}

// maxRanks is more than engines have.
const maxRanks = 1024
