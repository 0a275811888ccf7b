package config

import (
	"os"
	"strings"
	"testing"

	"kvca/cmd/kvca/test/simtest"
)

func TestEventsVariableIsSplitAtCommas(t *testing.T) {
	s, err := Load(Sources{Env: func(name string) (string, bool) {
		v, ok := map[string]string{
			"KVCA_EVENTS": "a=tcp://h:1,tcp://h:2,b=auto,c=bind:tcp://0.0.0.0:3",
		}[name]
		return v, ok
	}})
	if err != nil {
		t.Fatal(err)
	}
	for id, want := range map[string]string{"a": "tcp://h:1,tcp://h:2", "b": "auto", "c": "bind:tcp://0.0.0.0:3"} {
		if got := s.Index.EventsOf(id, ""); got != want {
			t.Errorf("%s: %q, want %q", id, got, want)
		}
	}
	if got := s.Index.EventsOf("a", "auto"); got != "auto" {
		t.Errorf("the backend's own counts first, got %q", got)
	}
}

func TestIndexSettingsWithoutEffectAreRejected(t *testing.T) {
	agents := simtest.WriteFile(t, "agents", "host a-token-of-more-than-16-bytes a\n")
	for _, c := range []struct {
		flags map[string][]string
		want  string
	}{
		{map[string][]string{"tokens": {"local"}}, "--tokens: local: no tokenizer is configured"},
		{map[string][]string{"simulate-events": {"true"}}, "--simulate-events: there are no simulated backends"},
		{map[string][]string{"agents-file": {agents}, "gossip": {Off}}, "--agents-file: "},
		{map[string][]string{"agents-file": {"/nonexistent"}}, `--agents-file: "/nonexistent" can't be read`},
		{map[string][]string{"agents-file": {simtest.WriteFile(t, "agents", "host short a")}}, "line 1: a token of 5 bytes"},
		{map[string][]string{"tokenizer": {"m=/nonexistent"}}, `--tokenizer: "m=/nonexistent": can't be read`},
		{map[string][]string{"tokenizer": {t.TempDir()}}, "want a directory with tokenizer.json"},
	} {
		_, err := Load(Sources{Flags: c.flags})
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%v: %v, want %q in it", c.flags, err, c.want)
		}
	}
	_, err := Load(Sources{
		File:  simtest.WriteFile(t, "kvca.yaml", "backend:\n  - {id: a, url: http://a:1, events: auto}\n"),
		Flags: map[string][]string{"events": {"a=auto"}},
	})
	if err == nil || !strings.Contains(err.Error(), "--events: a is given twice") {
		t.Errorf("events of a backend given twice: %v", err)
	}
}

func TestAgentsFilesThatOthersReadAreWarnedOf(t *testing.T) {
	for mode, want := range map[os.FileMode]int{0o600: 0, 0o640: 0, 0o644: 1} {
		agents := simtest.WriteFile(t, "agents", "host a-token-of-more-than-16-bytes a\n")
		if err := os.Chmod(agents, mode); err != nil {
			t.Fatal(err)
		}
		s, err := Load(Sources{Flags: map[string][]string{"agents-file": {agents}}})
		if err != nil || len(s.Warnings) != want {
			t.Errorf("mode %v: error %v, warnings %q, want %d", mode, err, s.Warnings, want)
		}
	}
}

func TestIndexOptionsSayWhatIsWrong(t *testing.T) {
	for flag, cases := range map[string]map[string]string{
		"events":         {"tcp://h:1": "want ID=ENDPOINT", "a=http://h": "can't be used", "*=tcp://h:1": "want *=auto", "a=tcp://*:1": "bind:tcp://*:1"},
		"weights":        {"cache=1,tape=2": "names cache, load, tier", "cache=x": `cache: "x" is not a number: want`, "cache=-1": "0 or more"},
		"tier-weights":   {"gpu=2": "--tier-weights: gpu is 2: want 0 to 1", "tape=1": "names cpu, gpu, remote, ssd"},
		"guard":          {"32": "REQUESTS,FACTOR", "-1,1": "--guard: REQUESTS is -1: want", "1,-2": "FACTOR is -2", "5,x": `"5,x": FACTOR: "x" is not a number`},
		"index-fallback": {"m=perhaps": "want [MODEL=]WAY", "=map": "want [MODEL=]WAY"},
		"block-hashes":   {"a=sha256_cbor": "want ID=ALGORITHM/TOKENS", "a=sha256_cbor/0": "want 1 to", "a=md5/16": "md5", "a=xxhash_cbor/16": "seed"},
		"tokens":         {"both": "want one of auto, engine, local"},
	} {
		for value, want := range cases {
			_, err := Load(Sources{Flags: map[string][]string{flag: {value}}})
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("--%s %s: %v, want %q in it", flag, value, err, want)
			}
		}
	}
}
