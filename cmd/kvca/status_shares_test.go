package main

import (
	"strings"
	"testing"

	"kvca/proxy"
)

func TestStatusShowsEachTenantsShareBesideItsDue(t *testing.T) {
	var s proxy.Status
	s.Queue.Shares = &[]proxy.SlotShare{{Model: "m", Slots: 8, Tenant: "team", Class: 1, Weight: 2, Reserved: 2, Held: 3, Waiting: 7, Due: 4}}
	s.Queue.Problem = "set --max-active"
	var out strings.Builder
	err := writeStatus(&out, &s)
	if want := "SHARE DUE m team 1 2 2 3 of 8 7 38% 50% set --max-active"; err != nil || !strings.Contains(strings.Join(strings.Fields(out.String()), " "), want) {
		t.Errorf("error %v; want %q in:\n%s", err, want, &out)
	}
}
