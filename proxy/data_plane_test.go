package proxy

import (
	"context"
	"net"
	"net/http"
	"testing"
	"time"

	"kvca/bench/lab/simenvoy"
	"kvca/proxy/picker"
)

// dataPlane is an Envoy, and the picker that it asks.
type dataPlane struct {
	*simenvoy.Plane
	server *picker.Server
}

// behindDataPlane is inVirtualFleet for clients that reach engines through a data plane.
func behindDataPlane(t *testing.T, name string, test func(*virtualFleet, *dataPlane), options ...rigOption) {
	inVirtualFleet(t, name, func(f *virtualFleet) {
		server, err := picker.New(picker.Config{
			Pick: f.proxy.Pick, Refused: f.proxy.NoteRefusedStream, Guard: f.proxy.Guard, Ready: f.proxy.Ready, WriteIdle: func() time.Duration { return time.Minute },
		})
		f.must(err)
		defer server.Close()
		go server.Serve(f.listen("picker"))
		envoy, err := simenvoy.New(f.network.Host("envoy").Dial, "picker:80", f.Errorf)
		f.must(err)
		defer envoy.Close()
		plane := &dataPlane{Plane: envoy, server: server}
		f.serve(f.listen("envoy"), &http.Server{Handler: plane})
		f.cut = server.CutRequests
		f.http.Transport.(*http.Transport).DialContext = func(ctx context.Context, network, _ string) (net.Conn, error) {
			return f.dialFrom("client")(ctx, network, "envoy:80")
		}
		test(f, plane)
		f.atRest() // while the connection is open
	}, options...)
}
