package main

import (
	"slices"
	"strings"
	"testing"

	"kvca/proxy"
	"kvca/proxy/backend"
)

func TestStatusListsOnlyBackendsWithRanks(t *testing.T) {
	s := &proxy.Status{Backends: make([]proxy.BackendStatus, 2)}
	s.Backends[0].ID = "plain"
	s.Backends[1].ID = "wide"
	s.Backends[1].Capacity.Kind.From = "metrics"
	s.Backends[1].Ranks = []backend.RankStatus{{Requests: 3, CacheTokens: 500}, {Rank: 1, Requests: 7, CacheTokens: 500}}
	var out strings.Builder
	if err := writeStatus(&out, s); err != nil {
		t.Fatal(err)
	}
	_, table, _ := strings.Cut(out.String(), "REQUESTS ON EACH\n")
	row, _, _ := strings.Cut(table, "\n")
	if want := []string{"wide", "2", "500", "3", "7"}; !slices.Equal(strings.Fields(row), want) {
		t.Errorf("want the row %v in:\n%s", want, &out)
	}
}
