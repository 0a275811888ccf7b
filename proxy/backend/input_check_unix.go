//go:build unix

package backend

import (
	"net"
	"syscall"
)

// canCheckInput says that inputCheck works on this system's sockets.
const canCheckInput = true

// inputCheck returns a function that reports, without waiting, whether an idle connection has
// received anything: bytes, its end or a reset. The connection is unusable after a true. A
// connection that is no socket always gives false.
func inputCheck(conn net.Conn) func() bool {
	socket, ok := conn.(syscall.Conn)
	if !ok {
		return func() bool { return false }
	}
	raw, rawErr := socket.SyscallConn()
	var readErr error
	read := func(fd uintptr) { _, readErr = syscall.Read(int(fd), make([]byte, 1)) }
	return func() bool { return rawErr != nil || raw.Control(read) != nil || readErr != syscall.EAGAIN }
}
