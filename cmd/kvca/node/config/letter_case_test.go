package config

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"kvca/cmd/kvca/test/simtest"
)

// The test automatically covers a new option whose default is a word.
func TestEachDefaultMayBeWrittenInCapitals(t *testing.T) {
	for _, o := range Options() {
		if o.def == "" || o.Name == "cluster-name" || o.Placeholder == "DURATION" && strings.HasSuffix(o.def, "m") { // 10M is ambiguous
			continue
		}
		lower := mustLoad(t, map[string][]string{o.Name: {o.def}})
		upper, err := Load(Sources{Flags: map[string][]string{o.Name: {strings.ToUpper(o.def)}}})
		if err != nil {
			t.Errorf("%s: %v", o.Name, err)
		} else if o.Placeholder != "SIZE" && !maps.Equal(lower.MoreComparedWithPeers(), upper.MoreComparedWithPeers()) {
			t.Errorf("%s: nodes with %s and %s would report a difference", o.Name, o.def, strings.ToUpper(o.def))
		}
	}
}

func TestKeywordsAreLowercasedAndNamesKeepTheirCase(t *testing.T) {
	for typed, want := range map[string]string{
		"max_active: AUTO":                     "auto",
		"policy: Cache_Aware":                  "cache_aware",
		"log_level: WARNING":                   "warning",
		"model_policy: {Qwen/3B: Round-Robin}": "Qwen/3B=round-robin",
		"index_fallback: Qwen=LOAD":            "Qwen=load",
		"cbr_order: Qwen=System-First":         "Qwen=system-first",
		"events: GPU=Auto":                     "GPU=auto",
		"events: GPU=ipc:///Run/KV":            "GPU=ipc:///Run/KV",
		"block_hashes: GPU=SHA256/16/Seed":     "GPU=sha256/16/Seed",
	} {
		s, err := Load(Sources{File: simtest.WriteFile(t, "kvca.yaml", typed)})
		key, _, _ := strings.Cut(typed, ":")
		if got := textsOf(s.given[key]); err != nil || !slices.Equal(got, []string{want}) {
			t.Errorf("%s: %q, %v; want %s", typed, got, err, want)
		}
	}
}

func TestBackendKeywordsAreCaseInsensitive(t *testing.T) {
	text := "backend: {id: GPU, url: http://a:1, role: Prefill, kv_transfer: NIXL, events: AUTO, lockstep: Host}\ndiscover: dns://b:1?scheme=HTTPS&interval=5S&role=Decode"
	s, err := Load(Sources{File: simtest.WriteFile(t, "kvca.yaml", text)})
	if err != nil {
		t.Fatal(err)
	}
	if b := s.Backends[0]; b.ID != "GPU" || b.Role != "prefill" || b.KVTransfer != "nixl" || b.Events != "auto" || b.Lockstep != "host" {
		t.Errorf("got %+v", b)
	}
}
