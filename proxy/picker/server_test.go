package picker

import (
	"context"
	"crypto/tls"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	health "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"
)

// checkHealth starts a server, and sends it one health check.
func checkHealth(t *testing.T, cfg Config, client *tls.Config, service string) (serving bool, code codes.Code) {
	server, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	go server.Serve(l)
	transport := insecure.NewCredentials()
	if client != nil {
		transport = credentials.NewTLS(client)
	}
	conn, err := grpc.NewClient(l.Addr().String(), grpc.WithTransportCredentials(transport))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	answer, err := health.NewHealthClient(conn).Check(ctx, &health.HealthCheckRequest{Service: service})
	return answer.GetStatus() == health.HealthCheckResponse_SERVING, status.Code(err)
}

func TestHealthFollowsReadiness(t *testing.T) {
	var ready atomic.Bool
	cfg := Config{Ready: ready.Load}
	for _, state := range []bool{false, true} {
		ready.Store(state)
		for _, service := range []string{"", "liveness", "readiness", "envoy.service.ext_proc.v3.ExternalProcessor"} {
			if serving, code := checkHealth(t, cfg, nil, service); code != codes.OK || serving != (state || service == "liveness") {
				t.Errorf("ready %v, service %q: serving %v, %v", state, service, serving, code)
			}
		}
	}
	if _, code := checkHealth(t, cfg, nil, "other"); code != codes.NotFound {
		t.Errorf("an unknown service: %v", code)
	}
}

func TestAGivenCertificateMakesTLSRequired(t *testing.T) {
	certificate, err := selfSigned()
	if err != nil {
		t.Fatal(err)
	}
	given := &tls.Config{Certificates: []tls.Certificate{certificate}, NextProtos: []string{"h2"}}
	mutual := given.Clone()
	mutual.ClientAuth = tls.RequireAnyClientCert
	anonymous := &tls.Config{InsecureSkipVerify: true}
	for name, c := range map[string]struct {
		server, client *tls.Config
		served         bool
	}{
		"self-signed":           {nil, anonymous, true},
		"self-signed and plain": {nil, nil, true},
		"given":                 {given, anonymous, true},
		"given and plain":       {given, nil, false},
		"no client certificate": {mutual, anonymous, false},
	} {
		if served, code := checkHealth(t, Config{TLS: c.server}, c.client, "liveness"); served != c.served {
			t.Errorf("%s: served %v, %v", name, served, code)
		}
	}
}
