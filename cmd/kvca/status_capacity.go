package main

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"kvca/proxy"
	"kvca/router"
)

// writeCapacities prints what the router knows of each backend, and from where. Nodes up to 0.2.0
// tell none of it.
func writeCapacities(w io.Writer, s *proxy.Status) {
	if !slices.ContainsFunc(s.Backends, func(b proxy.BackendStatus) bool { return b.Capacity.Kind.From != "" }) {
		return
	}
	fmt.Fprintln(w, "\nCAPACITY OF\tCACHE\tTOKENS\tSLOTS\tSHARED CONTEXT\tMODEL'S PREFILL TOKENS/S\tLOADED")
	for i := range s.Backends {
		c := &s.Backends[i].Capacity
		loaded := router.Sourced[string]{Value: cmp.Or(strings.Join(c.Loaded.Value, ","), "none"), From: c.Loaded.From}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\n", s.Backends[i].ID, withOrigin(c.Kind), withOrigin(c.Tokens),
			withOrigin(c.Slots), withOrigin(c.SharedContext), withOrigin(c.Prefill), withOrigin(loaded))
	}
	writeRanks(w, s)
}

// writeRanks prints the backends that have data-parallel ranks, if there are any.
func writeRanks(w io.Writer, s *proxy.Status) {
	heading := "\nRANKS OF\tRANKS\tCACHE TOKENS EACH\tREQUESTS ON EACH\n"
	for i := range s.Backends {
		ranks := s.Backends[i].Ranks
		if len(ranks) == 0 {
			continue
		}
		requests := make([]string, len(ranks))
		for k, rank := range ranks {
			requests[k] = strconv.FormatInt(rank.Requests, 10)
		}
		fmt.Fprintf(w, "%s%s\t%d\t%d\t%s\n", heading, s.Backends[i].ID, len(ranks), ranks[0].CacheTokens, strings.Join(requests, " "))
		heading = ""
	}
}

func withOrigin[T any](s router.Sourced[T]) string {
	if s.From == "" {
		return "-"
	}
	return fmt.Sprintf("%v (%s)", s.Value, s.From)
}
