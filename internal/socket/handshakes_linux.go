//go:build amd64 || arm64

package socket

import (
	"net"

	"golang.org/x/sys/unix"
)

// IgnoreNewHandshakes makes a port of Listen drop the first packet of new connections, and reports whether it
// could. Handshakes that have begun still end, so the listener can accept them all before it closes: the
// kernel resets what is left in its backlog, perhaps behind a request. A client whose packet is dropped
// sends it again a second later, and is then refused.
func IgnoreNewHandshakes(l net.Listener) bool {
	tcp, ok := l.(*net.TCPListener)
	if !ok {
		return false
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return false
	}
	const flagsOffset, syn = 13, 0x02 // in the TCP header, where the filter's data begins
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_B | unix.BPF_ABS, K: flagsOffset},
		{Code: unix.BPF_JMP | unix.BPF_JSET | unix.BPF_K, K: syn, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: 0},
		{Code: unix.BPF_RET | unix.BPF_K, K: 1<<32 - 1},
	}
	var attachErr error
	err = raw.Control(func(fd uintptr) {
		program := &unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
		attachErr = unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, program)
	})
	return err == nil && attachErr == nil
}
