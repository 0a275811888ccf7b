package node

import (
	"context"
	"net"

	"github.com/hashicorp/memberlist"

	"kvca/proxy/socket"
)

// Network replaces the host's sockets, so that tests can run whole nodes in virtual time. Addresses are
// HOST:PORT. Simulated backends, discovery sources and the trace exporter do not use it.
type Network interface {
	// Listen opens a port for streams.
	Listen(address string) (net.Listener, error)
	// Dial connects to a backend, its KV events, or a peer.
	Dial(ctx context.Context, network, address string) (net.Conn, error)
	// Gossip opens the port of --gossip.
	Gossip(address string) memberlist.Transport
}

// listen opens a port.
func (n *Node) listen(address string) (net.Listener, error) {
	if n.network != nil {
		return n.network.Listen(address)
	}
	return socket.Listen(address)
}
