package node

import (
	"bufio"
	"io"
	"net/http"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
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

// openIdleConnection returns a connection to a listener that has had one request.
func openIdleConnection(t *testing.T, r *virtualNode, flag string) (probe func() error) {
	t.Helper()
	conn, err := r.clientHost.Dial(t.Context(), r.listeners.byFlag(flag).Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	probe = func() error {
		io.WriteString(conn, "HEAD /healthz HTTP/1.1\r\nHost: a\r\n\r\n")
		_, err := http.ReadResponse(bufio.NewReader(conn), &http.Request{Method: http.MethodHead})
		return err
	}
	if err := probe(); err != nil {
		t.Fatal(err)
	}
	return probe
}

func TestIdleConnectionsOutlastEnvoysHourAndDelayNoDrain(t *testing.T) {
	longtest.SkipIfShort(t)
	inVirtualTime(t, map[string][]string{"health-interval": {"1h"}}, func(t *testing.T, r *virtualNode) {
		probeClient, probeAdmin := openIdleConnection(t, r, "listen"), openIdleConnection(t, r, "admin")
		time.Sleep(61 * time.Minute)
		if err := probeClient(); err != nil {
			t.Errorf("a client's connection after an hour: %v", err)
		}
		if probeAdmin() == nil {
			t.Error("the admin API, which has no limit on connections, has kept one for an hour")
		}
		began := time.Now()
		r.drainClients(time.Minute)
		if took := time.Since(began); took > time.Second || probeClient() == nil {
			t.Errorf("the drain took %v, and must close the idle connection at once", took)
		}
	})
}
