package statusview

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"kvca/proxy"
)

// groups adds the groups of each model side by side, if there are any, and their trials.
func (p *page) groups(s *proxy.Status) {
	p.table("GROUP\tMODEL\tSHARE\tIN SERVICE\tBACKENDS", rowsOf(s.Groups, func(g *proxy.GroupStatus) string {
		share := fmt.Sprintf("%g%%", g.SharePercent)
		if g.Rest {
			share += " (rest)"
		}
		return fmt.Sprintf("%s\t%s\t%s\t%d of %d\t%s", cmp.Or(g.Group, "(none)"), g.Model, share, g.Eligible, g.Backends, someOfGroup(s, g))
	}))
	for groups := s.Groups; len(groups) > 0; {
		n := slices.IndexFunc(groups, func(g proxy.GroupStatus) bool { return g.Model != groups[0].Model })
		if n < 0 {
			n = len(groups)
		}
		p.trial(groups[:n])
		groups = groups[n:]
	}
}

// someOfGroup names the first backends of a group.
func someOfGroup(s *proxy.Status, g *proxy.GroupStatus) string {
	const most = 3
	var ids []string
	for i := range s.Backends {
		if b := &s.Backends[i]; b.Group == g.Group && slices.Contains(b.Models, g.Model) {
			ids = append(ids, b.ID)
		}
	}
	if len(ids) > most {
		ids = append(ids[:most], "...")
	}
	return strings.Join(ids, ", ")
}

// trial adds what one model's groups have answered since the shares were set, and the verdicts. It adds nothing before the first attempt.
func (p *page) trial(groups []proxy.GroupStatus) {
	since := groups[0].Trial.Since
	if since.IsZero() {
		return
	}
	p.paragraph()
	p.text("%s since %s", groups[0].Model, since.UTC().Format(time.DateTime+" MST"))
	p.table("GROUP\tANSWERS\tOF ALL\tERRORS\tTOKENS\tLOAD\tCACHED\tTTFT\tTPOT", rowsOf(groups, func(g *proxy.GroupStatus) string {
		t := &g.Trial
		return fmt.Sprintf("%s\t%d\t%s\t%d\t%s\t%s\t%s\t%s\t%s", cmp.Or(g.Group, "(none)"), t.Answers,
			figure("%.1f%%", t.RealPercent, 1), t.Errors, figure("%.0f", t.OutputTokens, 1), figure("%.1f", t.Load, 1),
			percent(t.CachedShare), milliseconds(t.TTFT), milliseconds(t.TPOT))
	}))
	for i := range groups {
		if t := &groups[i].Trial; t.Comparison != nil {
			p.text("%s against %s: %s", groups[i].Group, cmp.Or(t.Against, "the rest"), t.Comparison.Summary)
			for _, m := range t.Comparison.Measures {
				p.text("  %-9s  %s", m.Verdict, m.Text)
			}
		}
	}
}
