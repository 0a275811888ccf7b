//go:build !linux || !(amd64 || arm64)

package socket

import "net"

// Supported says whether Wrap and HasInput do anything on this system.
const Supported = false

// Wrap returns c.
func Wrap(c net.Conn) net.Conn { return c }

// HasInput returns false.
func HasInput(net.Conn) bool { return false }
