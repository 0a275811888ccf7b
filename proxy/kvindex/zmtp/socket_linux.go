package zmtp

import (
	"net"
	"syscall"
)

const tcpUserTimeout = 0x12

// setUserTimeout makes the kernel end a connection whose sent bytes stay unacknowledged for
// unsentTimeout, as when the peer's host has vanished. It sets TCP_USER_TIMEOUT on each connection,
// since not every kernel lets an accepted one inherit it. Where it can't be set, the write timeout
// and the peer's heartbeats remain.
func setUserTimeout(nc net.Conn) {
	t, ok := nc.(*net.TCPConn)
	if !ok {
		return
	}
	raw, err := t.SyscallConn()
	if err != nil {
		return
	}
	_ = raw.Control(func(fd uintptr) {
		_ = syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, tcpUserTimeout, int(unsentTimeout.Milliseconds()))
	})
}
