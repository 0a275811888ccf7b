package config

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestGroupSharesAreChecked(t *testing.T) {
	for shares, want := range map[string]string{
		"next=12.5%":    "map[next:12.5] [] <nil>",
		"nxet=10":       "names the group nxet, which no listed backend is in",
		"":              "the group next has no share",
		"next=101":      "100",
		"next=60 b=50":  "add up to 110 %",
		"next=1 next=2": "given twice",
		"next":          "want GROUP=PERCENT",
		"a/b=1":         "can't name a group",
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
