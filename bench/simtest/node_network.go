package simtest

import (
	"context"
	"net"
	"strconv"
	"strings"

	"github.com/hashicorp/memberlist"
)

// NodeNetwork lets a whole gateway run on a simulated host, as the Network of package kvca/cmd/kvca/node.
type NodeNetwork struct{ Host *Host }

func portOf(address string) int {
	port, _ := strconv.Atoi(address[strings.LastIndexByte(address, ':')+1:])
	return port
}

// Listen is Host.Listen for the port of HOST:PORT.
func (n NodeNetwork) Listen(address string) (net.Listener, error) {
	return n.Host.Listen(portOf(address))
}

// Gossip is Host.Packet for the port of HOST:PORT.
func (n NodeNetwork) Gossip(address string) memberlist.Transport {
	return n.Host.Packet(portOf(address))
}

// Dial is Host.Dial in the form that http.Transport takes.
func (n NodeNetwork) Dial(ctx context.Context, _, address string) (net.Conn, error) {
	return n.Host.Dial(ctx, address)
}
