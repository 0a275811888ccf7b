package node

import (
	"io"
	"net"
	"testing"
	"time"

	"kvca/bench/simtest/longtest"
)

func TestIdleConnectionsAreClosedAfterClientIdle(t *testing.T) {
	longtest.SkipIfShort(t)
	r := run(t, map[string][]string{"client-idle": {"1s"}})
	for _, request := range []string{"", "GET /healthz HTTP/1.1\r\nHost: a\r\n\r\n"} {
		conn, err := net.Dial("tcp", r.listeners.byFlag("listen").Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		conn.SetDeadline(time.Now().Add(8 * time.Second))
		io.WriteString(conn, request)
		if _, err := io.ReadAll(conn); err != nil {
			t.Errorf("after %q: %v, want the connection closed", request, err)
		}
	}
}
