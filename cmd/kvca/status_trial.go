package main

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"time"

	"kvca/proxy"
)

// writeTrials prints what the groups of each model have answered since the shares were set, and the verdicts.
func writeTrials(w io.Writer, groups []proxy.GroupStatus) {
	for len(groups) > 0 {
		n := slices.IndexFunc(groups, func(g proxy.GroupStatus) bool { return g.Model != groups[0].Model })
		if n < 0 {
			n = len(groups)
		}
		writeTrial(w, groups[:n])
		groups = groups[n:]
	}
}

// writeTrial is writeTrials for one model. It prints nothing before its first attempt.
func writeTrial(w io.Writer, groups []proxy.GroupStatus) {
	since := groups[0].Trial.Since
	if since.IsZero() {
		return
	}
	fmt.Fprintf(w, "\n%s since %s\n", groups[0].Model, since.UTC().Format(time.DateTime+" MST"))
	fmt.Fprintln(w, "GROUP\tANSWERS\tOF ALL\tERRORS\tTOKENS\tLOAD\tCACHED\tTTFT\tTPOT")
	for i := range groups {
		t := &groups[i].Trial
		fmt.Fprintf(w, "%s\t%d\t%s\t%d\t%s\t%s\t%s\t%s\t%s\n", cmp.Or(groups[i].Group, "(none)"), t.Answers,
			trialFigure("%.1f%%", t.RealPercent, 1), t.Errors, trialFigure("%.0f", t.OutputTokens, 1), trialFigure("%.1f", t.Load, 1),
			trialFigure("%.0f%%", t.CachedShare, 100), meanTime(t.TTFT), meanTime(t.TPOT))
	}
	for i := range groups {
		if t := &groups[i].Trial; t.Comparison != nil {
			fmt.Fprintf(w, "%s against %s: %s\n", groups[i].Group, cmp.Or(t.Against, "the rest"), t.Comparison.Summary)
			for _, m := range t.Comparison.Measures {
				fmt.Fprintf(w, "  %-9s  %s\n", m.Verdict, m.Text)
			}
		}
	}
}

// trialFigure formats a figure, which may be unknown, times a factor.
func trialFigure(format string, figure *float64, factor float64) string {
	if figure == nil {
		return "-"
	}
	return fmt.Sprintf(format, *figure*factor)
}
