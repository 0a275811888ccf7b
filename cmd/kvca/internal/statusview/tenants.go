package statusview

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"kvca/proxy"
)

// usageColumns are those of tenants, and of models.
func usageColumns(title string) []column[proxy.UsageRow] {
	return []column[proxy.UsageRow]{
		{title, func(r *proxy.UsageRow) string { return cmp.Or(r.Name, "(none)") }, nil},
		{"REQUESTS", func(r *proxy.UsageRow) string { return shortCount(r.Requests) }, nil},
		{"FAILED", func(r *proxy.UsageRow) string { return shortCount(r.Failed) }, ifAny},
		{"429", func(r *proxy.UsageRow) string { return shortCount(r.Refused) }, ifAny},
		{"TOKENS", func(r *proxy.UsageRow) string { return shortCount(r.Tokens()) }, nil},
		{"CACHED", func(r *proxy.UsageRow) string { return percent(r.CachedShare) }, nil},
		{"TTFT P90", func(r *proxy.UsageRow) string { return milliseconds(r.FirstTokenP90) }, nil},
		{"TPOT", func(r *proxy.UsageRow) string { return milliseconds(r.TimePerToken) }, nil},
		{"WAITING", func(r *proxy.UsageRow) string { return shortCount(r.Waiting) }, nil},
		{"SHARE", func(r *proxy.UsageRow) string { return percent(cmp.Or(r.RoomShare, r.Share)) }, nil},
		{"DUE", func(r *proxy.UsageRow) string { return percent(r.DueShare) }, ifAny},
	}
}

// usage adds at most so many tenants. Models follow as details, or stand in if clients have no tenant. Releases up to 0.5.0 report none.
func (p *page) usage(u *proxy.UsageOverview, most int, details bool) {
	if u == nil {
		return
	}
	p.paragraph()
	p.text("Requests to all nodes: %d in the last minute, %d running, %d waiting.", u.Total.Requests, u.Total.Running, u.Total.Waiting)
	p.lackingNodes(u.Lacks)
	if u.HasTenants() {
		titles, rows := tabulate(u.Tenants, usageColumns("TENANT"), false)
		p.limitedTable(titles, rows, most, "tenants, less busy")
	}
	if details || !u.HasTenants() {
		titles, rows := tabulate(u.Models, usageColumns("MODEL"), false)
		p.limitedTable(titles, rows, most, "models, less busy")
	}
}

func (p *page) lackingNodes(names []string) {
	if len(names) > 0 {
		p.text("This lacks the requests of %s: no answer, or an earlier version.", strings.Join(names, ", "))
	}
}

// sessions adds how many sessions run and wait.
func (p *page) sessions(s *proxy.SessionsStatus) {
	if s.WaitS <= 0 {
		return
	}
	seconds := func(s float64) time.Duration { return time.Duration(s * float64(time.Second)) }
	p.table("SESSIONS OF\tRUNNING\tWAITING\tLONGEST WAIT\tLIMIT\tRECOMPUTED", rowsOf(s.Models, func(m *proxy.ModelSessions) string {
		return fmt.Sprintf("%s\t%d\t%d\t%v\t%v\t%.0f%%",
			m.Model, m.Running, m.Waiting, seconds(m.LongestWaitS).Round(100*time.Millisecond), seconds(s.WaitS), 100*m.Recomputed)
	}))
}
