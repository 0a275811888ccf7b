package main

import (
	"slices"
	"strings"
	"testing"
	"time"
)

// Each text is one that other programs or people's habits make of a setting.
func TestSettingsAsPeopleWriteThem(t *testing.T) {
	for text, is := range map[string]func(*settings) bool{
		"debug_headers: True":                         func(s *settings) bool { return s.proxy.DebugHeaders },
		"max_index_bytes: 1Gi":                        func(s *settings) bool { return s.blocks.MaxBytes == 1<<30 },
		"drain_timeout: 30":                           func(s *settings) bool { return s.drainTimeout == 30*time.Second },
		"join: [127.0.0.1:1]\ngossip: false":          nil,
		"gossip: false":                               func(s *settings) bool { return s.cluster.gossip == "" },
		"gossip: 127.0.0.1:1":                         func(s *settings) bool { return s.cluster.gossip != "" },
		"backend: gpu-1=http://a:1":                   func(s *settings) bool { return s.backends[0].ID == "gpu-1" },
		"backend: {id: 010, url: http://a:1/v1}":      func(s *settings) bool { return s.backends[0].ID == "010" && s.backends[0].URL == "http://a:1" },
		"backend: [{url: http://a:1, models: m:8b}]":  func(s *settings) bool { return slices.Equal(s.backends[0].Models, []string{"m:8b"}) },
		"alias: gpt-4 = llama":                        func(s *settings) bool { return s.proxy.Aliases["gpt-4"] == "llama" },
		"alias: {gpt-4: llama, o3: qwen}":             func(s *settings) bool { return s.proxy.Aliases["gpt-4"] == "llama" && len(s.proxy.Aliases) == 2 },
		"fallback: {a: [b, c]}":                       func(s *settings) bool { return slices.Equal(s.proxy.Fallbacks["a"], []string{"b", "c"}) },
		"\xef\xbb\xbf# a mark before it\nzone: eu-1a": func(s *settings) bool { return s.pool.Zone == "eu-1a" },
	} {
		s, err := resolve(sources{file: writeFile(t, "kvca.yaml", text)})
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
	s, err := resolve(sources{env: envIs(map[string]string{"KVCA_BACKEND": "http://a:1, http://b:1,", "KVCA_DEBUG_HEADERS": "1"})})
	if err != nil || len(s.backends) != 2 || !s.proxy.DebugHeaders {
		t.Errorf("%d backends, %v", len(s.backends), err)
	}
}

func TestOneServerUnderTwoIDsIsWarnedOf(t *testing.T) {
	s, err := resolve(sources{flag: flagsAre(map[string][]string{"backend": {"a=http://h:80", "b=http://H/v1", "c=http://h:81"}})})
	if err != nil || len(s.warnings) != 1 || !strings.Contains(s.warnings[0], "backends a and b are one server") {
		t.Errorf("warnings %q, %v", s.warnings, err)
	}
}

func TestSecretsMayBeginWithAByteOrderMark(t *testing.T) {
	const mark = "\xef\xbb\xbf"
	agents := writeFile(t, "agents", mark+"gpu-host-1 "+strings.Repeat("t", 32)+" gpu-1\n")
	key := writeFile(t, "hash.key", mark+"000102030405060708090a0b0c0d0e0f\r\n")
	token := writeFile(t, "token", mark+"0123456789abcdef\r\n")
	file := writeFile(t, "kvca.yaml", "agents_file: "+agents+"\nhash_key_file: "+key+"\nadmin_token_file: "+token+"\nlisten: 127.0.0.1:0\nadmin: 127.0.0.1:0\n")
	if _, errs, code := kvca(t, "", "config", "check", file); code != 0 {
		t.Errorf("code %d, errors %q", code, errs)
	}
	if c, err := readCredentials([]byte("# ours\rgpu-host-1 " + strings.Repeat("t", 32) + " gpu-1\r")); err != nil || len(c.Names()) != 1 {
		t.Errorf("lines that end as on old Macs: agents %q, %v", c.Names(), err)
	}
	if c, err := readCredentials([]byte(mark + "gpu-host-1 " + strings.Repeat("t", 32) + " gpu-1\n")); err != nil || !slices.Equal(c.Names(), []string{"gpu-host-1"}) {
		t.Errorf("agents %q, %v", c.Names(), err)
	}
	if got, err := readAdminToken(token); err != nil || string(got) != "0123456789abcdef" {
		t.Errorf("token %q, %v", got, err)
	}
}
