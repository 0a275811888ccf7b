package node

import (
	"io"
	"testing"
	"time"
)

func TestIdleConnectionsAreClosedAfterClientIdle(t *testing.T) {
	inVirtualTime(t, map[string][]string{"client-idle": {"1s"}}, func(t *testing.T, r *virtualNode) {
		for _, request := range []string{"", "GET /healthz HTTP/1.1\r\nHost: a\r\n\r\n"} {
			conn, err := r.clientHost.Dial(t.Context(), r.listeners.byFlag("listen").Addr().String())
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
	})
}
