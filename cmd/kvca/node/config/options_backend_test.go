package config

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"kvca/cmd/kvca/test/simtest"
)

func TestGroupSharesAreChecked(t *testing.T) {
	for shares, want := range map[string]string{
		"next=12.5%":    "map[next:12.5] [] <nil>",
		"nxet=10":       "lists the group nxet, which no listed backend is in",
		"":              "the group next has no share",
		"next=101":      "100",
		"next=60 b=50":  "add up to 110 %",
		"next=1 next=2": "given twice",
		"next":          "want GROUP=PERCENT",
		"a/b=1":         "not a valid group name",
	} {
		file := filepath.Join(t.TempDir(), "kvca.yaml")
		if err := os.WriteFile(file, []byte(`backend: [{url: "http://a", group: next}]`), 0o600); err != nil {
			t.Fatal(err)
		}
		s, err := Load(Sources{File: file, Flags: map[string][]string{"group-share": strings.Fields(shares)}})
		got := fmt.Sprint(err)
		if err == nil {
			got = fmt.Sprint(s.Proxy.GroupShares, s.Warnings, err)
		}
		if !strings.Contains(got, want) || (err == nil) != (shares == "next=12.5%" || shares == "nxet=10" || shares == "") {
			t.Errorf("%s: %s, want %q", shares, got, want)
		}
	}
}

func TestMistypedGroupIsRefused(t *testing.T) {
	const share, old = "group_share: [next=0]\n", "backend:\n- http://gpu-1\n"
	for file, refused := range map[string]bool{
		share + old + "- {url: 'http://gpu-2', group: nxet}":                    true,
		share + "discover: ['dns://vllm:8000', 'dns://canary:8000?group=Next']": true,
		share + old + "- {url: 'http://gpu-2', group: next}":                    false,
		share + old: false,
		old + "- {url: 'http://gpu-2', group: next}":                              false,
		share + "backend: [{url: 'http://gpu-1', group: stable}]":                 false,
		share + old + "- {url: 'http://gpu-2', group: a}\ndiscover: ['pool://p']": false,
	} {
		_, err := Load(Sources{File: simtest.WriteFile(t, "kvca.yaml", file)})
		if (err != nil) != refused || refused && !strings.Contains(err.Error(), "no backend is in the group next") {
			t.Errorf("%q: got %v", file, err)
		}
	}
}
