package config

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestCheckWarnsOfGroupsAndSizesInDiscoveryFiles(t *testing.T) {
	source := func(backends int, group string) string {
		var list strings.Builder
		for i := range backends {
			fmt.Fprintf(&list, "- {url: \"http://e%d\", group: %s}\n", i, group)
		}
		file := filepath.Join(t.TempDir(), "backends.yaml")
		if err := os.WriteFile(file, []byte(list.String()), 0o600); err != nil {
			t.Fatal(err)
		}
		return "file:" + file
	}
	full := func() string { return source(4096, "next") }
	for name, c := range map[string]struct{ sources, want []string }{
		"right":             {[]string{source(2, "next")}, nil},
		"misspelled":        {[]string{source(2, "nxet")}, []string{"names the group next", "the group nxet has no share"}},
		"beside DNS":        {[]string{source(2, "nxet"), "dns://engines:8000"}, []string{"the group nxet has no share"}},
		"too long":          {[]string{source(4100, "next")}, []string{"lists 4100 backends"}},
		"too long together": {[]string{full(), full(), full(), full(), source(1, "next")}, []string{"backends to 16385"}},
	} {
		s, err := Check(Sources{Flags: map[string][]string{
			"discover": c.sources, "group-share": {"next=10"}, "listen": {"127.0.0.1:0"}, "admin": {"127.0.0.1:0"},
		}})
		if err != nil || len(s.Warnings) != len(c.want) {
			t.Fatalf("%s: error %v, warnings %q, want %q", name, err, s.Warnings, c.want)
		}
		for i, want := range c.want {
			if !strings.Contains(s.Warnings[i], want) {
				t.Errorf("%s: %q lacks %q", name, s.Warnings[i], want)
			}
		}
	}
}
