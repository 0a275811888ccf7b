package node

import (
	"bytes"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"kvca/cluster/secret"
	"kvca/cmd/kvca/node/config"
	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/internal/filewatch"
	"kvca/proxy/listen"
	"kvca/proxy/tenant"
)

// followed is a file that a node reads again while it runs.
type followed struct {
	name string
	file string
	run  func(context.Context)
	// inForce returns the file's active content, as text that can be compared.
	inForce func() string
}

// Whatever happens to a watched file, its last valid content stays active, and the node logs one
// line at ERROR.
func TestDamagedFileKeepsItsLastValidContentActive(t *testing.T) {
	longtest.SkipIfShort(t)
	damages := []struct {
		name string
		do   func(good string) (string, bool) // false: the file is deleted
	}{
		{"emptied", func(string) (string, bool) { return "", true }},
		{"only white space", func(string) (string, bool) { return " \n\n", true }},
		{"deleted", func(string) (string, bool) { return "", false }},
		{"deleted again", func(string) (string, bool) { return "", false }},
		{"garbage", func(string) (string, bool) { return "\x00\xff\n", true }},
		{"half written", func(good string) (string, bool) { return good[:len(good)/2], true }},
	}
	log := new(lockedBuffer)
	for _, f := range openFollowedFiles(t, log) {
		t.Run(f.name, func(t *testing.T) {
			good, before := contentOf(t, f.file), f.inForce()
			simtest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithCancel(t.Context())
				ended := make(chan struct{})
				go func() { defer close(ended); f.run(ctx) }()
				for _, d := range damages {
					logged := len(log.String())
					if text, exists := d.do(good); exists {
						overwrite(t, f.file, text)
					} else if err := os.Remove(f.file); err != nil {
						t.Fatal(err)
					}
					time.Sleep(time.Minute)
					said := log.String()[logged:]
					if n := strings.Count(said, "level=ERROR"); n != 1 {
						t.Errorf("%s: %d errors in the log, want one:\n%s", d.name, n, said)
					}
					if now := f.inForce(); now != before {
						t.Errorf("%s: %s is in force, want %s", d.name, now, before)
					}
					overwrite(t, f.file, good)
					time.Sleep(time.Minute)
				}
				cancel()
				simtest.Receive(t, ended)
			})
		})
	}
}

// openFollowedFiles opens each kind of file as a node does.
func openFollowedFiles(t *testing.T, log io.Writer) []followed {
	t.Helper()
	logger := config.NewLogger(log, "text", nil)
	var list []followed
	add := func(name, file string, run func(context.Context), inForce func() string) {
		list = append(list, followed{name, file, run, inForce})
	}
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	n := &Node{log: logger, files: followedFiles{log: logger}, settings: new(config.Settings)}
	n.settings.Access.AdminTokenFile = simtest.WriteFile(t, "admin.token", "a-token-of-24-characters\n")
	guarded, err := n.protectAdmin(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "let in") }))
	check(err)
	add("admin token", n.settings.Access.AdminTokenFile, n.files.watchers[0], func() string {
		r, w := httptest.NewRequest(http.MethodGet, "/metrics", nil), httptest.NewRecorder()
		r.Header.Set("Authorization", "Bearer a-token-of-24-characters")
		guarded.ServeHTTP(w, r)
		return w.Body.String()
	})

	n.settings.Cluster.AgentsFile = simtest.WriteFile(t, "agents", "gpu-1 a-token-of-some-length a,b\n")
	agents, err := n.openAgents()
	check(err)
	add("agents", n.settings.Cluster.AgentsFile, n.files.watchers[1], func() string { return strings.Join(agents().Names(), " ") })

	file := simtest.WriteFile(t, "cluster.secret", "the secret of a cluster\n")
	source, err := secret.Open(filewatch.New(secret.MaxFileBytes, file), logger)
	check(err)
	add("cluster secret", file, source.Run, func() string {
		_, all := source.GossipKeys()
		return string(bytes.Join(all, []byte(" ")))
	})

	cert, key, ca := simtest.CertificateFiles(t)
	otherCert, _, otherCA := simtest.CertificateFiles(t)
	block, _ := pem.Decode([]byte(contentOf(t, otherCert)))
	peer, err := x509.ParseCertificate(block.Bytes)
	check(err)
	// With three certificates, the first half of the file ends inside the second one.
	overwrite(t, ca, contentOf(t, ca)+contentOf(t, otherCA)+contentOf(t, ca))
	for name, file := range map[string]string{"cluster certificate": cert, "cluster key": key, "cluster authorities": ca} {
		certs, err := secret.Certificates(filewatch.New(secret.MaxFileBytes, cert, key, ca), logger)
		check(err)
		add(name, file, certs.Run, func() string {
			config := certs.Server()
			err := config.VerifyConnection(tls.ConnectionState{PeerCertificates: []*x509.Certificate{peer}})
			return fmt.Sprintf("%x, peer of the second authority: %v", sha256.Sum256(config.Certificates[0].Certificate[0]), err)
		})
	}

	s := newSecured(t)
	clients := simtest.WriteFile(t, "clients.pem", contentOf(t, s.cert)+contentOf(t, otherCA)+contentOf(t, s.cert))
	for name, file := range map[string]string{"certificate": s.cert, "key": s.key, "authorities of clients": clients} {
		served, err := listen.NewTLS(listen.TLSConfig{Listener: "listen", CertFile: s.cert, KeyFile: s.key, ClientCAFile: clients}, logger)
		check(err)
		first, err := served.Config().GetConfigForClient(nil)
		check(err)
		add(name, file, served.Run, func() string {
			config, err := served.Config().GetConfigForClient(nil)
			check(err)
			return fmt.Sprintf("%x, the same authorities: %v", sha256.Sum256(config.Certificates[0].Certificate[0]), config.ClientCAs.Equal(first.ClientCAs))
		})
	}

	keys, err := tenant.Open(s.keys, logger)
	check(err)
	add("keys", s.keys, keys.Run, func() string {
		found, err := keys.Find(http.Header{"X-Api-Key": {s.tenantKey}})
		check(err)
		return found.Name
	})
	return list
}
