package socket

import (
	"context"
	"net"
)

// Listen opens a TCP port at HOST:PORT for which IgnoreNewHandshakes works. Go's default, a socket for
// Multipath TCP, takes no filter.
func Listen(address string) (net.Listener, error) {
	var config net.ListenConfig
	config.SetMultipathTCP(false)
	return config.Listen(context.Background(), "tcp", address)
}
