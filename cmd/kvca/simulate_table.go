package main

import (
	"fmt"
	"io"
	"strings"
	"text/tabwriter"

	"kvca/bench/sim"
	"kvca/bench/trace"
)

// writeResults writes what was played, and the figures of each run.
func writeResults(out io.Writer, s *simulateSettings, t *trace.Trace, results []*sim.Result) error {
	fmt.Fprintf(out, "%s: %s; %s, %s of profile %s%s, seed %d\nEach backend: %s.\n\n",
		t.Name, count(t.Requests(), "request"), count(s.nodes, "node"), count(s.backends, "backend"), s.profile.Name, s.addition(), s.seed, wrapClauses(s.engine))
	doubt := ""
	if s.match == "poor" {
		doubt = " (poor match)"
		fmt.Fprint(out, "These backends match the recording poorly, so the figures may be far off: see the warning.\n\n")
	}
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', tabwriter.AlignRight)
	writeTables(w, results, doubt)
	if s.prefillEngines > 0 {
		for _, r := range results {
			fmt.Fprintf(w, "\n%s: %s split, %.2f s to the last token\n", named(r), count(r.Split, "request"), r.AnswerS)
		}
	}
	if s.sessionWait > 0 || s.trace.file.Lanes > 0 {
		for _, r := range results {
			fmt.Fprintf(w, "\n%s: %s held for %.1f s on average, all work done after %.0f s%s\n", named(r), count(r.Held, "turn"), r.HeldS, r.VirtualS, doubt)
		}
	}
	return w.Flush()
}

// writeTables writes what clients saw, and then what the fleet did. Each table fits 120 columns.
func writeTables(w io.Writer, results []*sim.Result, doubt string) {
	fmt.Fprintln(w, "POLICY\tLAST TOKEN MEAN\tP90\tTPOT\tREQ/S\tTTFT MEAN\tP50\tP90\tP99\t")
	for _, r := range results {
		fmt.Fprintf(w, "%s\t%.2f s\t%.2f s\t%.1f ms\t%.2f\t", named(r)+doubt, r.LastToken.Mean, r.LastToken.P90, 1000*r.TPOTS, r.RequestsPerS)
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t\n", ttftCell(r.TTFT.Mean), ttftCell(r.TTFT.P50), ttftCell(r.TTFT.P90), ttftCell(r.TTFT.P99))
	}
	fmt.Fprintln(w, "\nPOLICY\tHIT\tFOLLOW-UP HIT\tKEPT\tLOAD COV\tMAX/MEAN\tPEER B/S\tDEGRADED\tFAILED\tWALL\t")
	for _, r := range results {
		fmt.Fprintf(w, "%s\t%.3f\t%s\t%s\t%s\t%.3f\t%.0f\t%d\t%d\t%.1f s\t\n",
			named(r), r.HitRate, figure(r.FollowUpHitRate), figure(r.Kept),
			figure(r.LoadCoV), r.MaxMeanComputed, r.PeerBytesPerS, r.Degraded, r.Failed, r.WallS)
	}
}

// ttftCell leaves out the milliseconds of a long time.
func ttftCell(seconds float64) string {
	if seconds >= 10 {
		return fmt.Sprintf("%.1f s", seconds)
	}
	return fmt.Sprintf("%.3f s", seconds)
}

// addition describes the backends that are added during the run, if there are any.
func (s *simulateSettings) addition() string {
	if s.addBackends == 0 {
		return ""
	}
	return fmt.Sprintf(" and %d more after %v", s.addBackends, s.addAfter)
}

// wrapClauses breaks the description of an engine behind its commas and semicolons, so that it fits beside its label.
func wrapClauses(text string) string {
	const width = 104
	if len(text) <= width {
		return text
	}
	cut := strings.LastIndexAny(text[:width], ",;") + 1
	if cut == 0 {
		return text
	}
	return text[:cut] + "\n " + wrapClauses(text[cut:])
}

// named returns the run's policy, marked if it used KV events.
func named(r *sim.Result) string {
	if r.Precise {
		return r.Policy + " (precise)"
	}
	return r.Policy
}

// figure formats a value, or a dash if the run gave nothing to measure it by.
func figure(x float64) string {
	if x == 0 {
		return "-"
	}
	return fmt.Sprintf("%.3f", x)
}

// count is a number of things for people.
func count(n int, thing string) string {
	if n == 1 {
		return "1 " + thing
	}
	return fmt.Sprintf("%d %ss", n, thing)
}
