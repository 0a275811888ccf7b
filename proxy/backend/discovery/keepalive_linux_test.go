package discovery

import (
	"net"
	"syscall"
	"testing"
)

// A watch may be silent for minutes, so only TCP keep-alives reveal that its API server has
// vanished.
func TestAVanishedAPIServerIsNoticedWithin45Seconds(t *testing.T) {
	server, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	var a kubeClient
	if err := a.connect("http://" + server.Addr().String()); err != nil {
		t.Fatal(err)
	}
	conn, err := a.transport.DialContext(t.Context(), "tcp", server.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	raw, err := conn.(*net.TCPConn).SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	option := func(name int) (value int) {
		if failed := raw.Control(func(fd uintptr) { value, err = syscall.GetsockoptInt(int(fd), syscall.IPPROTO_TCP, name) }); failed != nil || err != nil {
			t.Fatal(failed, err)
		}
		return value
	}
	idle, interval, count := option(syscall.TCP_KEEPIDLE), option(syscall.TCP_KEEPINTVL), option(syscall.TCP_KEEPCNT)
	if most := idle + interval*count; most > 45 {
		t.Errorf("it takes %d s: %d s of silence, then %d questions every %d s", most, idle, count, interval)
	}
}
