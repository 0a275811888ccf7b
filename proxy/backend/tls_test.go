package backend

import (
	"crypto/tls"
	"errors"
	"net/http"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/proxy/backend/upstream"
)

// trusting returns the configuration of a backend that trusts the given CA.
func trusting(t *testing.T, engines *simtest.Authority) Config {
	return Config{CAFile: simtest.WriteFile(t, "ca.pem", engines.PEM)}
}

func withClientCertificate(t *testing.T, c Config, clients *simtest.Authority) Config {
	cert, key := clients.Issue(t, "kvca")
	c.ClientCertFile, c.ClientKeyFile = simtest.WriteFile(t, "client.pem", cert), simtest.WriteFile(t, "client.key", key)
	return c
}

func TestRenewedCAAppliesToOpenConnectionsToo(t *testing.T) {
	withSecureEngine(t, func(t *testing.T, e *secureEngine) {
		old, renewed := simtest.NewAuthority(t, "old"), simtest.NewAuthority(t, "new")
		e.start(old.ServerTLS(t, e.ip()))
		c := trusting(t, old)
		b := e.add("https", c)
		e.wantAvailable()
		rewrite(t, c.CAFile, renewed.PEM)
		time.Sleep(2 * followTime)
		if s := b.Status(); s.Health != "unhealthy" || !strings.Contains(s.LastError, "unknown authority") {
			t.Errorf("an engine whose authority was removed is %s: %s", s.Health, s.LastError)
		}
		e.start(renewed.ServerTLS(t, e.ip()))
		time.Sleep(followTime)
		e.wantAvailable()
		e.wantPost(200, "")
	})
}

func TestRenewedClientCertificateIsSentOnceItHasItsKey(t *testing.T) {
	withSecureEngine(t, func(t *testing.T, e *secureEngine) {
		authority := simtest.NewAuthority(t, "all")
		e.onPost = func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Client", r.TLS.PeerCertificates[0].Subject.CommonName)
		}
		e.start(authority.ServerTLS(t, e.ip(), authority))
		c := withClientCertificate(t, trusting(t, authority), authority)
		b := e.add("https", c)
		want := func(client string, refused int) {
			t.Helper()
			time.Sleep(followTime)
			resp, err := b.Do(t.Context(), http.MethodPost, "/v1/completions", nil, nil)
			if err != nil {
				t.Fatal(err)
			}
			resp.Body.Close()
			if got := resp.Header.Get("Client"); got != client || len(e.RefusedFiles()) != refused {
				t.Errorf("the engine sees %s, want %s; refused: %q", got, client, e.RefusedFiles())
			}
		}
		cert, key := authority.Issue(t, "renewed")
		rewrite(t, c.ClientCertFile, cert)
		want("kvca", 1)
		rewrite(t, c.ClientKeyFile, key)
		want("renewed", 0)
	})
}

func TestStatusAndRequestsReportARejectedClientCertificate(t *testing.T) {
	const missing, untrusted, expired = "set client_cert_file and client_key_file", "reject the client certificate", "expired on 2000-01-02"
	for name, protocol := range map[string]func(*tls.Config){
		"TLS 1.2": func(c *tls.Config) { c.MaxVersion = tls.VersionTLS12 },
		"TLS 1.3": func(*tls.Config) {},
		"HTTP/2":  func(c *tls.Config) { c.NextProtos = []string{"h2"} },
	} {
		for _, cause := range []string{missing, untrusted, expired} {
			withSecureEngine(t, func(t *testing.T, e *secureEngine) {
				var c Config
				if cause != missing {
					c = withClientCertificate(t, c, simtest.NewAuthority(t, "other"))
				}
				if cause == expired {
					time.Sleep(48 * time.Hour)
				}
				authority := simtest.NewAuthority(t, "all")
				server := authority.ServerTLS(t, e.ip(), authority)
				protocol(server)
				e.start(server)
				c.CAFile = trusting(t, authority).CAFile
				b := e.add("https", c)
				if s := b.Status(); s.Health != "unhealthy" || !strings.Contains(s.LastError, cause) {
					t.Errorf("%s: the backend is %s: %s; want %q", name, s.Health, s.LastError, cause)
				}
				if _, err := post(t.Context(), b); upstream.Classify(err, 0) != upstream.ConnectFailure || !strings.Contains(err.Error(), cause) {
					t.Errorf("%s: a request fails as %v: %v; want %q", name, upstream.Classify(err, 0), err, cause)
				}
			})
		}
	}
}

func TestStatusReportsAMissingClientCertificateBehindNginx(t *testing.T) {
	withSecureEngine(t, func(t *testing.T, e *secureEngine) {
		authority := simtest.NewAuthority(t, "all")
		server := authority.ServerTLS(t, e.ip())
		server.ClientAuth = tls.RequestClientCert
		e.keys, e.refusal, e.guardsAll = []string{"none fits"}, http.StatusBadRequest, true
		e.start(server)
		if text := e.add("https", trusting(t, authority)).Status().LastError; !strings.Contains(text, "400; it asks for a client certificate") {
			t.Errorf("status says %q", text)
		}
	})
}

func TestCrashIsNotMistakenForARejectedCertificate(t *testing.T) {
	for sign, c := range map[string]struct {
		version              uint16
		noTickets, hasServed bool
	}{
		"a whole handshake": {version: tls.VersionTLS12, noTickets: true},
		"a session ticket":  {version: tls.VersionTLS13},
		"an earlier answer": {version: tls.VersionTLS13, noTickets: true, hasServed: true},
	} {
		withSecureEngine(t, func(t *testing.T, e *secureEngine) {
			authority := simtest.NewAuthority(t, "all")
			server := authority.ServerTLS(t, e.ip(), authority)
			server.MaxVersion, server.SessionTicketsDisabled = c.version, c.noTickets
			// No session is resumed, as after a restart.
			server.UnwrapSession = func([]byte, tls.ConnectionState) (*tls.SessionState, error) { return nil, nil }
			e.start(server)
			b := e.add("https", withClientCertificate(t, trusting(t, authority), authority))
			if c.hasServed {
				e.wantPost(200, "")
			}
			e.set(func() {
				e.onPost = func(http.ResponseWriter, *http.Request) {
					time.Sleep(time.Second)
					panic(http.ErrAbortHandler)
				}
			})
			if _, err := post(t.Context(), b); upstream.Classify(err, 0) != upstream.BrokenConnection || strings.Contains(err.Error(), "certificate") {
				t.Errorf("after %s the request fails as %v: %v", sign, upstream.Classify(err, 0), err)
			}
		})
	}
}

func TestFrozenHandshakeIsNotMistakenForARejectedCertificate(t *testing.T) {
	withSecureEngine(t, func(t *testing.T, e *secureEngine) {
		authority := simtest.NewAuthority(t, "all")
		server := authority.ServerTLS(t, e.ip(), authority)
		server.MaxVersion = tls.VersionTLS12
		server.VerifyConnection = func(tls.ConnectionState) error {
			time.Sleep(10 * time.Minute)
			return nil
		}
		e.start(server)
		b := e.add("https", withClientCertificate(t, trusting(t, authority), authority))
		if _, _, err := b.askAside(t.Context(), http.MethodGet, "/health", nil); err == nil || !strings.HasPrefix(err.Error(), "no response to the TLS handshake") {
			t.Errorf("got %v", err)
		}
	})
}

func TestHandshakeWaitsForABusyEngineUntilLostAfter(t *testing.T) {
	for busy, isServed := range map[time.Duration]bool{30 * time.Second: true, 10 * time.Minute: false} {
		withSecureEngine(t, func(t *testing.T, e *secureEngine) {
			authority := simtest.NewAuthority(t, "all")
			e.start(authority.ServerTLS(t, e.ip()))
			b := e.add("https", trusting(t, authority))
			began := time.Now()
			e.set(func() { e.busyUntil = began.Add(busy) })
			status, err := post(t.Context(), b)
			if took := time.Since(began); (status == http.StatusOK) != isServed || took.Round(time.Second) != min(busy, e.config.LostAfter) {
				t.Errorf("busy for %v: got %d, %v after %v", busy, status, err, took)
			}
		})
	}
}

func TestSlowProbeHandshakeIsToleratedWhileTheEngineServes(t *testing.T) {
	withSecureEngine(t, func(t *testing.T, e *secureEngine) {
		authority := simtest.NewAuthority(t, "all")
		e.start(authority.ServerTLS(t, e.ip()))
		b := e.add("https", trusting(t, authority))
		e.set(func() { e.busyUntil = time.Now().Add(20 * time.Second) })
		b.client.CloseIdleConnections()
		for range 30 {
			b.ReportBegin()
			time.Sleep(time.Second)
			e.wantAvailable()
		}
		if b.count.probeFailures.Load() == 0 {
			t.Error("no probe was late")
		}
	})
}

func TestHandshakeThatNeverEndsHoldsUpNoLaterProbe(t *testing.T) {
	withSecureEngine(t, func(t *testing.T, e *secureEngine) {
		authority := simtest.NewAuthority(t, "all")
		server := authority.ServerTLS(t, e.ip())
		first := make(chan struct{}, 1)
		server.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) {
			select {
			case first <- struct{}{}:
				time.Sleep(10 * time.Minute)
			default:
			}
			return nil, nil
		}
		e.start(server)
		e.add("https", trusting(t, authority))
		e.wantAvailable()
	})
}

func TestWebSocketUsesHTTP1WithAServerThatPrefersHTTP2(t *testing.T) {
	withSecureEngine(t, func(t *testing.T, e *secureEngine) {
		authority := simtest.NewAuthority(t, "all")
		server := authority.ServerTLS(t, e.ip())
		server.NextProtos = []string{"h2", "http/1.1"}
		e.start(server)
		resp, err := e.add("https", trusting(t, authority)).Upgrade(t.Context(), "/v1/realtime", nil)
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		if resp.ProtoMajor != 1 {
			t.Errorf("got %s", resp.Proto)
		}
	})
}

func TestClientCertificateNeedsItsKeyAndHTTPS(t *testing.T) {
	c := withClientCertificate(t, Config{}, simtest.NewAuthority(t, "one"))
	other := withClientCertificate(t, Config{}, simtest.NewAuthority(t, "other"))
	for want, c := range map[string]Config{
		"want client_key_file":  {URL: "https://h", ClientCertFile: c.ClientCertFile},
		"want client_cert_file": {URL: "https://h", ClientKeyFile: c.ClientKeyFile},
		"want an https URL":     {URL: "http://h", ClientCertFile: c.ClientCertFile, ClientKeyFile: c.ClientKeyFile},
		"are no pair":           {URL: "https://h", ClientCertFile: c.ClientCertFile, ClientKeyFile: other.ClientKeyFile},
	} {
		if err := errors.Join(c.Validate(), c.CheckFiles()); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
