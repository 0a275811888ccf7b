package main

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"io/fs"
	"math/big"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/internal/pemtext"
	"kvca/proxy/tenant"
)

// issued is a certificate and its key.
type issued struct {
	*x509.Certificate
	key *ecdsa.PrivateKey
}

// issue returns a certificate for the names, or a CA certificate if there are none. It is
// self-signed if by is nil.
func issue(t *testing.T, by *issued, validFor time.Duration, names ...string) *issued {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	own := &issued{&x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: rand.Text()}, NotAfter: time.Now().Add(validFor),
		DNSNames: names, IsCA: len(names) == 0, BasicConstraintsValid: true,
	}, key}
	if by == nil {
		by = own
	}
	der, err := x509.CreateCertificate(rand.Reader, own.Certificate, by.Certificate, key.Public(), by.key)
	if err == nil {
		own.Certificate, err = x509.ParseCertificate(der)
	}
	if err != nil {
		t.Fatal(err)
	}
	return own
}

func certificateFile(t *testing.T, chain ...*issued) string {
	var list []*x509.Certificate
	for _, c := range chain {
		list = append(list, c.Certificate)
	}
	return simtest.WriteFile(t, "tls.crt", string(pemtext.Encode(list)))
}

// tlsFlags returns the flags of kvca init for a chain.
func tlsFlags(t *testing.T, chain ...*issued) []string {
	der, err := x509.MarshalPKCS8PrivateKey(chain[0].key)
	if err != nil {
		t.Fatal(err)
	}
	key := simtest.WriteFile(t, "tls.key", string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})))
	return []string{"--tls-cert", certificateFile(t, chain...), "--tls-key", key}
}

var twoNodes = []string{"--node", "127.0.0.1", "--node", "b=localhost", "--nginx", "10.0.0.5", "--backend", "gpu-1=http://10.0.0.11:8000"}

// initSetup runs kvca init for twoNodes, and returns the new directory and the output.
func initSetup(t *testing.T, flags ...string) (folder, out string) {
	t.Helper()
	folder = filepath.Join(t.TempDir(), "setup")
	out, errs, code := kvca(t, "", slices.Concat([]string{"init", "--output", folder}, twoNodes, flags)...)
	if code != 0 {
		t.Fatalf("code %d, errors %q", code, errs)
	}
	return folder, out
}

func TestInitWritesSettingsThatPassTheStrictCheck(t *testing.T) {
	const source = "dns://localhost:8000?models=a,b"
	for _, flags := range [][]string{{"--discover", source}, tlsFlags(t, issue(t, nil, 1000*time.Hour, "llm.example.com"))} {
		folder, _ := initSetup(t, flags...)
		for _, node := range []string{"gw-1", "b"} {
			own := filepath.Join(folder, node)
			text := strings.NewReplacer("/etc/kvca", own, "/var/log/kvca", own, "/var/lib/kvca", own).Replace(readPage(t, filepath.Join(own, "kvca.yaml")))
			// With peers on loopback, the check can't detect the host's own address, so pass
			// --advertise.
			if out, errs, code := kvca(t, "", "config", "check", "--strict", "--advertise=127.0.0.1", simtest.WriteFile(t, "kvca.yaml", text)); code != 0 {
				t.Errorf("code %d, output %q, errors %q, for\n%s", code, out, errs, text)
			}
			if !strings.Contains(text, flags[1]) && flags[0] == "--discover" {
				t.Errorf("the source is not whole in\n%s", text)
			}
		}
	}
}

func TestInitKeepsItsSecretsPrivate(t *testing.T) {
	folder, out := initSetup(t, tlsFlags(t, issue(t, nil, time.Hour, "llm.example.com"))...)
	err := filepath.Walk(folder, func(path string, info fs.FileInfo, err error) error {
		if err == nil && info.Mode().Perm()&0o077 != 0 {
			t.Errorf("%s has the mode %v", path, info.Mode())
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	other, _ := initSetup(t)
	seen := make(map[string]bool)
	for _, name := range []string{"client.key", "gw-1/cluster.secret", "gw-1/hash.key", "gw-1/admin.token", "gw-1/read.token"} {
		secret := strings.TrimSpace(readPage(t, filepath.Join(folder, name)))
		if seen[secret] || strings.Contains(out, secret) || strings.Contains(readPage(t, filepath.Join(other, name)), secret) {
			t.Errorf("%s is printed, or used twice", name)
		}
		seen[secret] = true
		if strings.TrimSpace(readPage(t, filepath.Join(folder, strings.Replace(name, "gw-1", "b", 1)))) != secret {
			t.Errorf("%s differs between the nodes", name)
		}
	}
	hash := tenant.Hash(strings.TrimSpace(readPage(t, filepath.Join(folder, "client.key"))))
	if !strings.Contains(readPage(t, filepath.Join(folder, "b/keys.yaml")), hash) {
		t.Error("the keys file lacks the client's key")
	}
}

func TestInitOverwritesNothing(t *testing.T) {
	folder, _ := initSetup(t)
	before := readPage(t, filepath.Join(folder, "client.key"))
	_, errs, code := kvca(t, "", append([]string{"init", "--output", folder}, twoNodes...)...)
	if code != 1 || !strings.Contains(errs, "want a new directory as --output") || readPage(t, filepath.Join(folder, "client.key")) != before {
		t.Errorf("code %d, errors %q", code, errs)
	}
}

func TestInitNamesTheWrongFlagAndLeavesNothing(t *testing.T) {
	root := issue(t, nil, time.Hour)
	middle := issue(t, root, time.Hour)
	good := tlsFlags(t, issue(t, middle, time.Hour, "llm.example.com"), middle)
	with := func(flags ...string) []string { return slices.Concat(twoNodes, flags) }
	for want, flags := range map[string][]string{
		"want --node HOST":            twoNodes[4:],
		"want --nginx ADDRESS":        slices.Concat(twoNodes[:4], twoNodes[6:]),
		"want --backend URL":          twoNodes[:6],
		"--backend: ":                 with("--backend", "ftp://a"),
		"--discover: ":                with("--discover", "nowhere"),
		"can't be a node's name":      with("--node", "../up=10.0.0.3"),
		`"nginx" can't be a node's`:   with("--node", "nginx=10.0.0.3"),
		`"10.0.0.3:80" is not a`:      with("--node", "10.0.0.3:80"),
		`"10.0.0" is not a host`:      with("--node", "10.0.0"),
		`"0.0.0.0" is not a host`:     with("--node", "0.0.0.0"),
		`"a;b" is not a host`:         with("--node", "a;b"),
		"host of another node":        with("--node", "127.0.0.1"),
		"--nginx: ":                   with("--nginx", "10.0.0.0/8"),
		"tenant: ":                    with("--tenant", ""),
		"want both --tls-cert":        with(good[:2]...),
		"--tls-key: ":                 with(good[0], good[1], "--tls-key", tlsFlags(t, root)[3]),
		"has no DNS name":             with(tlsFlags(t, root)...),
		"want host names":             with(tlsFlags(t, issue(t, nil, time.Hour, "a; b"))...),
		"expired":                     with(tlsFlags(t, issue(t, nil, -time.Hour, "llm.example.com"))...),
		"--ca-file FILE with the":     with(good...),
		"the root certificate if the": with(slices.Concat(good, []string{"--ca-file", certificateFile(t, middle)})...),
		"contains no certificate":     with(slices.Concat(good, []string{"--ca-file", good[3]})...),
	} {
		folder := filepath.Join(t.TempDir(), "setup")
		_, errs, code := kvca(t, "", append([]string{"init", "--output", folder}, flags...)...)
		if _, err := os.Stat(folder); code != 1 || !strings.Contains(errs, want) || err == nil {
			t.Errorf("%v: code %d, errors %q, folder left %t: want %q", flags, code, errs, err == nil, want)
		}
	}
}

func TestInitGivesNginxTheRootOfAPrivateCA(t *testing.T) {
	root := issue(t, nil, time.Hour)
	leaf := issue(t, root, time.Hour, "*.example.com")
	for _, flags := range [][]string{tlsFlags(t, leaf, root), append(tlsFlags(t, leaf), "--ca-file", certificateFile(t, root))} {
		folder, _ := initSetup(t, flags...)
		if readPage(t, filepath.Join(folder, "nginx/kvca-ca.crt")) != readPage(t, certificateFile(t, root)) {
			t.Errorf("%v: nginx has another authority", flags)
		}
		if text := readPage(t, filepath.Join(folder, "nginx/kvca.conf")); !strings.Contains(text, "proxy_ssl_name kvca.example.com;") || !strings.Contains(text, "kvca-ca.crt;") {
			t.Errorf("%v: nginx does not verify the nodes by it:\n%s", flags, text)
		}
	}
}

func TestManualHasTheCommandsThatInitPrints(t *testing.T) {
	page := readPage(t, repository+"docs/production.md")
	command := regexp.MustCompile(`(?m)^kvca init (.*\\\n)*.*$`).FindString(page)
	flags := tlsFlags(t, issue(t, nil, time.Hour, "llm.example.com"))
	t.Chdir(t.TempDir())
	out, errs, _ := kvca(t, "", strings.Fields(strings.NewReplacer("\\", "", "tls.crt", flags[1], "tls.key", flags[3]).Replace(command))[1:]...)
	printed := regexp.MustCompile(`(?m)^  (.*\n)`).FindAllStringSubmatch(strings.Replace(out, "--cacert kvca-setup/nginx/kvca-ca.crt ", "", 1), -1)
	if len(printed) == 0 {
		t.Fatalf("no commands in %q; errors %q", out, errs)
	}
	for _, line := range printed {
		if !strings.Contains(page, "\n"+line[1]) {
			t.Errorf("docs/production.md lacks: %s", line[1])
		}
	}
}
