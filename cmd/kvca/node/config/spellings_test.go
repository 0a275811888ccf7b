package config

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
)

// Each text is a way in which other programs or people commonly write a setting.
func TestSettingsAsPeopleWriteThem(t *testing.T) {
	for text, is := range map[string]func(*Settings) bool{
		"debug_headers: True":                         func(s *Settings) bool { return s.Proxy.DebugHeaders },
		"max_index_bytes: 1Gi":                        func(s *Settings) bool { return s.BlockMap.MaxBytes == 1<<30 },
		"drain_timeout: 30":                           func(s *Settings) bool { return s.DrainTimeout == 30*time.Second },
		"join: [127.0.0.1:1]\ngossip: false":          nil,
		"gossip: false":                               func(s *Settings) bool { return s.Cluster.Gossip == "" },
		"gossip: 127.0.0.1:1":                         func(s *Settings) bool { return s.Cluster.Gossip != "" },
		"backend: gpu-1=http://a:1":                   func(s *Settings) bool { return s.Backends[0].ID == "gpu-1" },
		"backend: {id: 010, url: http://a:1/v1}":      func(s *Settings) bool { return s.Backends[0].ID == "010" && s.Backends[0].URL == "http://a:1" },
		"backend: [{url: http://a:1, models: m:8b}]":  func(s *Settings) bool { return slices.Equal(s.Backends[0].Models, []string{"m:8b"}) },
		"alias: gpt-4 = llama":                        func(s *Settings) bool { return s.Proxy.Aliases["gpt-4"] == "llama" },
		"alias: {gpt-4: llama, o3: qwen}":             func(s *Settings) bool { return s.Proxy.Aliases["gpt-4"] == "llama" && len(s.Proxy.Aliases) == 2 },
		"fallback: {a: [b, c]}":                       func(s *Settings) bool { return slices.Equal(s.Proxy.Fallbacks["a"], []string{"b", "c"}) },
		"\xef\xbb\xbf# a mark before it\nzone: eu-1a": func(s *Settings) bool { return s.Pool.Zone == "eu-1a" },
	} {
		s, err := Load(Sources{File: simtest.WriteFile(t, "kvca.yaml", text)})
		if is == nil {
			if err == nil {
				t.Errorf("%q was taken", text)
			}
			continue
		}
		if err != nil || !is(s) {
			t.Errorf("%q is misread: %v", text, err)
		}
	}
}

func TestVariableMayEndInAComma(t *testing.T) {
	s, err := Load(Sources{Env: envIs(map[string]string{"KVCA_BACKEND": "http://a:1, http://b:1,", "KVCA_DEBUG_HEADERS": "1"})})
	if err != nil || len(s.Backends) != 2 || !s.Proxy.DebugHeaders {
		t.Errorf("%d backends, %v", len(s.Backends), err)
	}
}

func TestOneServerUnderTwoIDsIsWarnedOf(t *testing.T) {
	s, err := Load(Sources{Flags: map[string][]string{"backend": {"a=http://h:80", "b=http://H/v1", "c=http://h:81"}}})
	if err != nil || len(s.Warnings) != 1 || !strings.Contains(s.Warnings[0], "backends a and b are the same server") {
		t.Errorf("warnings %q, %v", s.Warnings, err)
	}
}

func TestSecretsMayBeginWithAByteOrderMark(t *testing.T) {
	const mark = "\xef\xbb\xbf"
	agents := simtest.WriteFile(t, "agents", mark+"gpu-host-1 "+strings.Repeat("t", 32)+" gpu-1\n")
	key := simtest.WriteFile(t, "hash.key", mark+"000102030405060708090a0b0c0d0e0f\r\n")
	token := simtest.WriteFile(t, "token", mark+"0123456789abcdef\r\n")
	file := simtest.WriteFile(t, "kvca.yaml", "agents_file: "+agents+"\nhash_key_file: "+key+"\nadmin_token_file: "+token+"\nlisten: 127.0.0.1:0\nadmin: 127.0.0.1:0\n")
	if _, err := Check(Sources{File: file}); err != nil {
		t.Error(err)
	}
	if c, err := ParseAgents([]byte("# ours\rgpu-host-1 " + strings.Repeat("t", 32) + " gpu-1\r")); err != nil || len(c.Names()) != 1 {
		t.Errorf("lines that end as on old Macs: agents %q, %v", c.Names(), err)
	}
	if c, err := ParseAgents([]byte(mark + "gpu-host-1 " + strings.Repeat("t", 32) + " gpu-1\n")); err != nil || !slices.Equal(c.Names(), []string{"gpu-host-1"}) {
		t.Errorf("agents %q, %v", c.Names(), err)
	}
	if got, err := readAdminToken(token); err != nil || string(got) != "0123456789abcdef" {
		t.Errorf("token %q, %v", got, err)
	}
}

func TestAdminAddressMayLeaveThePortOut(t *testing.T) {
	for given, want := range map[string]string{
		"127.0.0.2": "127.0.0.2:8081", "0.0.0.0": "0.0.0.0:8081", "localhost": "localhost:8081", "::1": "[::1]:8081", "[::1]": "[::1]:8081",
		":9000": ":9000", "8081": "", "*": "", "http://gw": "",
	} {
		s, err := Load(Sources{Flags: map[string][]string{"admin": {given}}})
		if s.Admin != want || (err == nil) != (want != "") {
			t.Errorf("%q: %q, %v; want %q", given, s.Admin, err, want)
		}
	}
}

func TestEncodingThatChangesTheClusterSecretIsWarnedOf(t *testing.T) {
	const one, two = "0123456789abcdef", "fedcba9876543210"
	for text, warnings := range map[string]int{one + "\r\n" + two + "\r\n": 0, one + "\r": 0, one + "\r" + two: 1, "\xef\xbb\xbf" + one: 1, "\xff\xfe" + one: 1} {
		if s := mustLoad(t, map[string][]string{"cluster-secret-file": {simtest.WriteFile(t, "secret", text)}}); len(s.Warnings) != warnings {
			t.Errorf("%q: warnings %q, want %d", text, s.Warnings, warnings)
		}
	}
}

func TestRequiredProxyHeaderNeedsANetwork(t *testing.T) {
	if _, err := Load(Sources{Flags: map[string][]string{"proxy-protocol-required": {"true"}}}); err == nil || !strings.Contains(err.Error(), "want --proxy-protocol") {
		t.Errorf("got %v", err)
	}
}

func TestEmptyFileIsWarnedOf(t *testing.T) {
	for text, warnings := range map[string]int{"": 1, "{}": 0, "log_level: WARN": 0} {
		if s, err := Load(Sources{File: simtest.WriteFile(t, "kvca.yaml", text)}); err != nil || len(s.Warnings) != warnings {
			t.Errorf("%q: %v, warnings %q, want %d", text, err, s.Warnings, warnings)
		}
	}
}

func TestCertificatesMayBeSavedByAnyEditor(t *testing.T) {
	cert, key, _ := simtest.CertificateFiles(t)
	text, err := os.ReadFile(cert)
	if err != nil {
		t.Fatal(err)
	}
	cert = simtest.WriteFile(t, "tls.crt", "\xef\xbb\xbf"+strings.ReplaceAll(string(text), "\n", "\r"))
	if _, err := Check(Sources{Flags: map[string][]string{"listen": {"127.0.0.1:0"}, "admin": {"127.0.0.1:0"}, "tls-cert": {cert}, "tls-key": {key}}}); err != nil {
		t.Error(err)
	}
}

func TestTraceHeadersAreCheckedWhereAVariableNamesTheCollector(t *testing.T) {
	t.Setenv("OTEL_EXPORTER_OTLP_ENDPOINT", "http://127.0.0.1:1") // the check sends nothing
	for text, want := range map[string]string{"\xef\xbb\xbfa: b\r\n": "<nil>", "a=b\n": "NAME: VALUE", "\xff\xfea\x00:\x00b\x00": "<nil>", "a\x00": "UTF-16"} {
		_, err := Check(Sources{Flags: map[string][]string{"listen": {"127.0.0.1:0"}, "admin": {"127.0.0.1:0"}, "trace-headers-file": {simtest.WriteFile(t, "headers", text)}}})
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%q: %v, want %s", text, err, want)
		}
	}
}
