package proxy

import (
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/router"
)

// inMemory puts a rig and its engines on an in-memory network, which virtual time needs. Use it inside simtest.Test.
// Only the Client of one of its servers reaches that network.
func inMemory(t *testing.T) rigOption {
	network := simtest.NewNetwork(1)
	t.Cleanup(func() {
		network.Close()
		time.Sleep(time.Minute) // for handlers that still sleep
	})
	return func(c *rigConfig, _ *router.Config, pc *poolConfig) {
		c.host = network.Host("rig")
		pc.Dial = simtest.NodeNetwork{Host: c.host}.Dial
	}
}

// startServer serves h on the rig's network. The edits apply before the server starts. The caller closes it.
func (g *rig) startServer(h http.Handler, edits ...func(*httptest.Server)) *httptest.Server {
	s := g.unstartedServer(h)
	for _, edit := range edits {
		edit(s)
	}
	s.Start()
	if g.host != nil {
		s.Client().Transport.(*http.Transport).DialContext = simtest.NodeNetwork{Host: g.host}.Dial
	}
	return s
}

func (g *rig) unstartedServer(h http.Handler) *httptest.Server {
	if g.host == nil {
		return httptest.NewUnstartedServer(h)
	}
	port, err := g.host.Listen(0)
	if err != nil {
		g.Fatal(err)
	}
	return &httptest.Server{Listener: port, Config: &http.Server{Handler: h}}
}
