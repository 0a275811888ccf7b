package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"kvca/proxy"
)

func TestBackendsAreChangedByCommand(t *testing.T) {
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
		{[]string{"drain", "extra", "--wait"}, "extra has no requests any more", "draining"},
		{[]string{"undrain", "extra"}, "extra gets requests again", "unhealthy"},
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

// draining is an admin API whose one backend has ever fewer requests, down to least.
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

func TestDrainWaitsForRequestsAndNoLongerThanItMay(t *testing.T) {
	if out, errs, code := kvca(t, "", "backend", "drain", "--wait", "--admin", draining(t, 2, 0), "gpu-1"); code != 0 || !strings.Contains(out, "no requests any more") {
		t.Errorf("code %d, output %q, errors %q", code, out, errs)
	}
	if out, _, code := kvca(t, "", "backend", "drain", "--wait", "--json", "--admin", draining(t, 0, 0), "gpu-1"); code != 0 || strings.TrimSpace(out) != "" {
		t.Errorf("--json: code %d, and text beside the node's empty answer: %q", code, out)
	}
	_, errs, code := kvca(t, "", "backend", "drain", "gpu-1", "--wait", "--timeout", "10ms", "--admin", draining(t, 9, 3))
	if code != 1 || !strings.Contains(errs, "requests: it stays drained") {
		t.Errorf("code %d, errors %q", code, errs)
	}
}

func backendNamed(s *proxy.Status, id string) *proxy.BackendStatus {
	if i := slices.IndexFunc(s.Backends, func(b proxy.BackendStatus) bool { return b.ID == id }); i >= 0 {
		return &s.Backends[i]
	}
	return nil
}
