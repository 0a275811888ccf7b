//go:build amd64 || arm64

package socket

import (
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"kvca/cmd/kvca/test/simtest/longtest"
)

func TestUnacknowledgedDistinguishesAVanishedHostFromOneThatDoesNotRead(t *testing.T) {
	longtest.SkipIfShort(t)
	toBusy, _ := connect(t)
	toVanished, far := connect(t)
	raw, err := far.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	raw.Control(func(fd uintptr) {
		dropAll := &unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET}}
		err = unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, dropAll)
	})
	if err != nil {
		t.Fatal(err)
	}
	toVanished.Write([]byte("request"))
	toBusy.SetWriteDeadline(time.Now().Add(1500 * time.Millisecond))
	if _, err := toBusy.Write(make([]byte, 64<<20)); err == nil {
		t.Fatal("the socket's buffers took it all")
	}
	if vanished, busy := Unacknowledged(toVanished), Unacknowledged(toBusy); vanished < time.Second || busy != 0 {
		t.Errorf("vanished host: %v, want over 1s; busy host: %v, want 0", vanished, busy)
	}
}
