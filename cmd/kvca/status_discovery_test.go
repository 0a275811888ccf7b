package main

import (
	"strings"
	"testing"

	"kvca/proxy"
	"kvca/state"
)

func TestStatusShowsSourcesAndWhyTheNodeIsNotReady(t *testing.T) {
	var out strings.Builder
	err := writeStatus(&out, &proxy.Status{Node: "gw-1", NotReady: "it has no backend", Discovery: []state.SourceStatus{
		{Source: "k8s://a", State: state.SourceUnreachable, Backends: 2, Error: "refused", BorrowedFrom: "gw-2", Models: []string{"llama"}},
	}})
	got := strings.Join(strings.Fields(out.String()), " ")
	for _, want := range []string{"k8s://a unreachable 2 never llama", "gw-1 is not ready: it has no backend", "k8s://a: refused", "the list of gw-2"} {
		if err != nil || !strings.Contains(got, want) {
			t.Errorf("error %v; want %q in:\n%s", err, want, &out)
		}
	}
}
