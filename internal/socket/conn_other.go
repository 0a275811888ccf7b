//go:build !linux || !(amd64 || arm64)

package socket

import (
	"net"
	"time"
)

// Supported says whether Wrap, HasInput and SendAndAwait do anything on this system.
const Supported = false

// Wrap returns c.
func Wrap(c net.Conn) net.Conn { return c }

// HasInput returns false.
func HasInput(net.Conn) bool { return false }

// SendAndAwait sends nothing.
func SendAndAwait(net.Conn, []byte, func()) (sent int, hasInput bool) { return 0, false }

// Unacknowledged returns 0.
func Unacknowledged(net.Conn) time.Duration { return 0 }

// IgnoreNewHandshakes returns false.
func IgnoreNewHandshakes(net.Listener) bool { return false }
