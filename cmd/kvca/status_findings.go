package main

import (
	"fmt"
	"io"
	"strings"

	"kvca/proxy"
)

// writeFindings prints the number of findings as a line of the node's summary, and then each of them. Nodes up
// to 0.3.0 make none.
func writeFindings(w io.Writer, s *proxy.Status) {
	switch {
	case s.Findings == nil:
	case len(s.Findings) == 0:
		fmt.Fprintln(w, "findings\tnone")
	default:
		fmt.Fprintf(w, "findings\t%d\n", len(s.Findings))
	}
	for _, f := range s.Findings {
		fmt.Fprintf(w, "\n%s: %s\n  Cost: %s\n  What to do: %s\n", f.Kind, f.Problem, f.Cost, f.Advice)
	}
}

// writeUnhealthy adds a line to the node's summary if backends are down or draining, since those have no finding.
func writeUnhealthy(w io.Writer, s *proxy.Status) {
	out := 0
	for i := range s.Backends {
		if s.Backends[i].Health != "healthy" {
			out++
		}
	}
	if out > 0 {
		fmt.Fprintf(w, "backends\t%d of %d are not healthy: see their table below\n", out, len(s.Backends))
	}
}

// writeLastMinute prints the figures of the backends that were busy, if any was.
func writeLastMinute(w io.Writer, s *proxy.Status) {
	heading := "\nLAST MINUTE\t" + figureTitles + "\n"
	for i := range s.Backends {
		f := &s.Backends[i].LastMinute
		if *f == (proxy.BackendFigures{}) {
			continue
		}
		fmt.Fprintf(w, "%s%s\t%s\n", heading, s.Backends[i].ID, figureCells(f))
		heading = ""
	}
	if heading == "" && len(s.LastMinuteLacks) > 0 {
		fmt.Fprintf(w, "without the requests of %s, which did not answer or run an earlier version\n", strings.Join(s.LastMinuteLacks, ", "))
	}
}

// figureTitles are those of figureCells.
const figureTitles = "ANSWERS\tERRORS\tCACHED\tTTFT\tTPOT\tWHOLE ANSWER"

func figureCells(f *proxy.BackendFigures) string {
	cached := "-"
	if f.CachedShare != nil {
		cached = fmt.Sprintf("%.0f%%", 100**f.CachedShare)
	}
	return fmt.Sprintf("%d\t%d\t%s\t%s\t%s\t%s", f.Answers, f.Errors, cached, meanTime(f.TTFT), meanTime(f.TPOT), meanTime(f.Answer))
}

// meanTime formats milliseconds, which may be unknown.
func meanTime(ms *float64) string {
	switch {
	case ms == nil:
		return "-"
	case *ms < 100:
		return fmt.Sprintf("%.1f ms", *ms)
	case *ms < 1000:
		return fmt.Sprintf("%.0f ms", *ms)
	}
	return fmt.Sprintf("%.1f s", *ms/1000)
}
