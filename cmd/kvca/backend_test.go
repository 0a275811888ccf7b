package main

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/status/clusterstatus"
)

func TestBackendsAreChangedByCommand(t *testing.T) {
	longtest.SkipIfShort(t)
	r := run(t, map[string][]string{"simulate": {"1"}, "simulate-speed": {"100"}})
	at := []string{"--admin", r.AdminURL()}
	health := func(id string) string {
		if b := backendNamed(r.status(t), id); b != nil {
			return b.Health
		}
		return "none"
	}
	for _, c := range []struct {
		args       []string
		says, then string
	}{
		{[]string{"add", "extra=http://127.0.0.1:1/v1", "--weight", "2", "--model=m:8b"}, "extra added: http://127.0.0.1:1", "unhealthy"},
		{[]string{"list"}, "m:8b", "unhealthy"},
		{[]string{"drain", "extra", "--wait"}, "extra has no requests any more", "draining"},
		{[]string{"undrain", "extra"}, "extra is unhealthy (unreachable), so it gets no requests yet", "unhealthy"},
		{[]string{"remove", "extra"}, "extra removed", "none"},
	} {
		args := append([]string{"backend", c.args[0]}, append(slices.Clone(c.args[1:]), at...)...)
		out, errs, code := kvca(t, "", args...)
		if code != 0 || !strings.Contains(out, c.says) {
			t.Errorf("%v: code %d, output %q, errors %q", c.args, code, out, errs)
		}
		r.eventually(t, c.then, func() bool { return health("extra") == c.then })
	}
	for want, args := range map[string][]string{
		"no such backend":   {"drain", "extra"},
		"has no scheme":     {"add", "127.0.0.1:1"},
		"want one argument": {"remove"},
		"not defined":       {"drain", "extra", "--wiat"},
	} {
		_, errs, code := kvca(t, "", append([]string{"backend", args[0]}, append(args[1:], at...)...)...)
		if code != 1 || !strings.Contains(errs, want) || strings.Count(errs, "\n") != 1 {
			t.Errorf("%v: code %d, errors %q; want %q", args, code, errs, want)
		}
	}
}

// draining starts a fake admin API with one backend, whose number of requests counts down to least.
func draining(t *testing.T, requests, least int64) string {
	t.Helper()
	var left atomic.Int64
	left.Store(requests)
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost {
			w.WriteHeader(http.StatusNoContent)
			return
		}
		fmt.Fprintf(w, `{"backends":[{"id":"gpu-1","health":"draining","active":%d,"peers":{"gw-2":"draining"}}]}`, max(left.Add(-1), least))
	}))
	t.Cleanup(s.Close)
	return s.URL
}

func TestDrainWaitsForRequestsUntilItsTimeout(t *testing.T) {
	longtest.SkipIfShort(t)
	if out, errs, code := kvca(t, "", "backend", "drain", "--wait", "--admin", draining(t, 2, 0), "gpu-1"); code != 0 || !strings.Contains(out, "no requests any more") {
		t.Errorf("code %d, output %q, errors %q", code, out, errs)
	}
	if out, _, code := kvca(t, "", "backend", "drain", "--wait", "--json", "--admin", draining(t, 0, 0), "gpu-1"); code != 0 || strings.TrimSpace(out) != "" {
		t.Errorf("--json: code %d, and text beside the node's empty answer: %q", code, out)
	}
	_, errs, code := kvca(t, "", "backend", "drain", "gpu-1", "--wait", "--timeout", "1s", "--admin", draining(t, 9, 3))
	if code != 1 || !strings.Contains(errs, "requests: it stays drained") {
		t.Errorf("code %d, errors %q", code, errs)
	}
}

func TestWaitEndsOnlyWhenTheEngineServes(t *testing.T) {
	longtest.SkipIfShort(t)
	var up atomic.Bool
	engine := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if !up.Load() {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		fmt.Fprint(w, `{"data":[{"id":"lone"}]}`)
	}))
	defer engine.Close()
	r := run(t, map[string][]string{"simulate": {"1"}})
	for _, step := range []struct {
		up    bool
		args  string
		code  int
		says  string
		warns bool
	}{
		{true, "add e=" + engine.URL + " --wait", 0, "e gets requests\n", false},
		{true, "drain e", 0, "e was the last healthy backend of lone", true},
		{false, "undrain e --wait --timeout 600ms", 1, "e is unhealthy (not_ready)", false}, // it was healthy a moment ago
		{false, "drain e", 0, "no new requests", false},
		{true, "undrain e --wait", 0, "e gets requests again", false},
	} {
		up.Store(step.up)
		out, errs, code := kvca(t, "", strings.Fields("backend "+step.args+" --admin "+r.AdminURL())...)
		if code != step.code || !strings.Contains(out+errs, step.says) || strings.Contains(errs, "warning") != step.warns {
			t.Errorf("%s: code %d, output %q, errors %q", step.args, code, out, errs)
		}
	}
}

func TestWaitNeedsTheBackendHealthyOnEveryNode(t *testing.T) {
	for peers, want := range map[string]string{
		`{}`:                  "is not known to the node gw-2",
		`{"gw-2":"starting"}`: "is starting for the node gw-2",
		`{"gw-2":"healthy"}`:  "",
	} {
		var s clusterstatus.Status
		text := `{"node":"gw-1","members":[{"name":"gw-1","state":"alive"},{"name":"gw-2","state":"alive"},{"name":"gw-3","state":"left"}],
			"backends":[{"health":"healthy","models":["m"],"peers":` + peers + `}]}`
		if err := json.Unmarshal([]byte(text), &s); err != nil {
			t.Fatal(err)
		}
		if got := notServingEverywhere(&s, &s.Backends[0]); got != want {
			t.Errorf("peers %s: %q, want %q", peers, got, want)
		}
	}
}

func TestBackendIsAddedWithItsCapacity(t *testing.T) {
	r := run(t, map[string][]string{"simulate": {"1"}})
	if _, errs, code := kvca(t, "", "backend", "add", "e=http://127.0.0.1:1", "--slots", "4", "--cache-tokens", "9000", "--admin", r.AdminURL()); code != 0 {
		t.Fatal(errs)
	}
	if c := r.Pool().Get("e").Config(); c.Slots != 4 || c.CacheTokens != 9000 {
		t.Errorf("got %+v", c)
	}
}

func TestMistypedCommandsGetOnlyUsefulHints(t *testing.T) {
	for line, want := range map[string]string{
		"backend show": "want one of list, add", "backend add --slot 4": "want --slots?", "backend add --colour red": "-colour (see",
	} {
		if _, errs, code := kvca(t, "", strings.Fields(line)...); code != 1 || !strings.Contains(errs, want) {
			t.Errorf("%s: code %d and %q, want %q", line, code, errs, want)
		}
	}
}
