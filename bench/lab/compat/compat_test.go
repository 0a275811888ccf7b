package main

import (
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
)

func TestCompareFailsOnlyIfNamesAreGoneOrUnread(t *testing.T) {
	if err := compare(io.Discard, "flags", names{"--a": true}, names{"--a": true, "--b": true}); err != nil {
		t.Errorf("a new flag: %v", err)
	}
	var report strings.Builder
	err := compare(&report, "flags", names{"--a": true, "--b": true}, names{"--a": true})
	if err == nil || !strings.Contains(report.String(), "--b") {
		t.Errorf("a removed flag: error %v, report %q", err, &report)
	}
	if compare(io.Discard, "flags", names{}, names{}) == nil {
		t.Error("a release without flags passes")
	}
}

func TestHelpPageGivesSubcommandsAliasesAndVariables(t *testing.T) {
	c := commandLine{commands: names{}, flags: names{}, variables: names{}}
	subcommands := c.parse([]string{"backend"}, `COMMANDS:
   add      add a backend
   help, h  Shows a list of commands

OPTIONS:
   --output FILE, -o FILE  where to write, unlike --other
   --wait                  wait
                           [$KVCA_WAIT]
`)
	if !slices.Equal(subcommands, []string{"add"}) {
		t.Errorf("subcommands are %v", subcommands)
	}
	if !maps.Equal(c.flags, names{"kvca backend --output VALUE": true, "kvca backend -o VALUE": true, "kvca backend --wait": true}) {
		t.Errorf("flags are %v", c.flags)
	}
	if !maps.Equal(c.variables, names{"KVCA_WAIT for kvca backend --wait": true}) {
		t.Errorf("variables are %v", c.variables)
	}
}

func TestProbeTellsMissingObjectFromMissingRoute(t *testing.T) {
	mux := http.NewServeMux()
	mux.HandleFunc("DELETE /backends/{id}", func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, `{"code":"backend_not_found"}`, http.StatusNotFound)
	})
	server := httptest.NewServer(mux)
	defer server.Close()
	routes, err := probeRoutes(t.Context(), server.URL, []string{"/backends/x", "/other"})
	if err != nil || !maps.Equal(routes, names{"DELETE /backends/x": true}) {
		t.Errorf("routes are %v, error %v", routes, err)
	}
}
