//go:build amd64 || arm64

package socket

import (
	"io"
	"net"
	"testing"
	"time"
)

func TestIgnoreNewHandshakesKeepsTheBacklog(t *testing.T) {
	l, err := Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	early, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	if !IgnoreNewHandshakes(l) {
		t.Fatal("the filter was not attached")
	}
	if late, err := net.DialTimeout("tcp", l.Addr().String(), 100*time.Millisecond); err == nil {
		late.Close()
		t.Error("a new connection was made")
	}
	early.Write([]byte("request"))
	early.Close()
	accepted, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer accepted.Close()
	accepted.SetReadDeadline(time.Now().Add(20 * time.Second))
	if text, err := io.ReadAll(accepted); string(text) != "request" {
		t.Errorf("read %q, %v", text, err)
	}
}
