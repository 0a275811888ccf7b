//go:build amd64 || arm64

package socket

import (
	"net"
	"time"

	"golang.org/x/sys/unix"
)

// Unacknowledged returns for how long the peer's host has acknowledged nothing while bytes are being
// retransmitted to it. It is 0 if none are, and for all that Wrap left as it was.
//
// Unlike TCP_USER_TIMEOUT this spares a live peer that does not read: its closed window stops the
// sender without a retransmission.
func Unacknowledged(wrapped net.Conn) (silence time.Duration) {
	c, ok := wrapped.(*conn)
	if !ok {
		return 0
	}
	_ = c.raw.Control(func(fd uintptr) { // fails only on a closed connection
		info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
		if err == nil && info.Unacked > 0 && info.Retransmits > 0 {
			silence = time.Duration(info.Last_ack_recv) * time.Millisecond
		}
	})
	return silence
}
