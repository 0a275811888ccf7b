package statusview

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"kvca/proxy"
	"kvca/proxy/backend"
	"kvca/state"
)

const memberTitles = "MEMBER\tSTATE\tREADY\tVERSION\tLINK\tADDRESS"

func memberRow(m *state.Member) string {
	return strings.Join([]string{m.Name, m.State, yesNo(m.Ready), cmp.Or(m.Version, "-"), m.Link, cmp.Or(m.Address, "-")}, "\t")
}

var backendColumns = []column[proxy.BackendStatus]{
	{"BACKEND", func(b *proxy.BackendStatus) string { return b.ID }, nil},
	{"ROLE", func(b *proxy.BackendStatus) string { return cmp.Or(b.Role, unknown) }, ifDifferent},
	{"HEALTH", func(b *proxy.BackendStatus) string { return b.Health }, nil},
	{"LIMITED BY", limitedBy, ifAny},
	{"ACTIVE", func(b *proxy.BackendStatus) string { return shortCount(b.Active) }, nil},
	{"RUNNING", func(b *proxy.BackendStatus) string { return engineCount(b, b.Running) }, asDetail},
	{"BACKLOG", func(b *proxy.BackendStatus) string { return engineCount(b, b.Waiting) }, nil},
	{"KV", kvUsage, nil},
	{"ANSWERS", func(b *proxy.BackendStatus) string { return shortCount(b.LastMinute.Answers) }, asDetail},
	{"ERRORS", func(b *proxy.BackendStatus) string { return shortCount(b.LastMinute.Errors) }, ifAny},
	{"CACHED", func(b *proxy.BackendStatus) string { return percent(b.LastMinute.CachedShare) }, nil},
	{"TTFT", func(b *proxy.BackendStatus) string { return milliseconds(b.LastMinute.TTFT) }, nil},
	{"TPOT", func(b *proxy.BackendStatus) string { return milliseconds(b.LastMinute.TPOT) }, nil},
	{"WHOLE ANSWER", func(b *proxy.BackendStatus) string { return milliseconds(b.LastMinute.Answer) }, asDetail},
	{"MODELS", someModels, ifDifferent},
}

// wideScreen is the width from which LIMITED BY has room for time_per_token. Below it, that limit goes by its column's title.
const wideScreen = 100

// backends adds the table of backends, and their models if it has no column for those.
func (p *page) backends(s *proxy.Status, details bool) {
	titles, rows := tabulate(s.Backends, backendColumns, details)
	if p.width < wideScreen {
		for i, row := range rows {
			rows[i] = strings.Replace(row, "\ttime_per_token", "\tTPOT", 1)
		}
	}
	p.table(titles, rows)
	if len(rows) > 0 && len(s.Backends[0].Models) > 0 && !strings.Contains(titles, "MODELS") {
		p.text("Each serves %s.", someModels(&s.Backends[0]))
	}
	p.lackingNodes(s.LastMinuteLacks)
}

func limitedBy(b *proxy.BackendStatus) string {
	switch {
	case b.Room == nil, b.Active == 0 && !b.Room.Full:
		return unknown
	case b.Room.Full:
		return b.Room.Limit + " (full)"
	}
	return b.Room.Limit
}

func engineCount(b *proxy.BackendStatus, n float64) string {
	if b.LoadUnknown {
		return unknown
	}
	return fmt.Sprintf("%.0f", n)
}

func kvUsage(b *proxy.BackendStatus) string {
	if b.KVUsageUnknown {
		return unknown
	}
	return percent(&b.KVUsage)
}

func someModels(b *proxy.BackendStatus) string {
	const mostModels = 2
	models := strings.Join(b.Models[:min(len(b.Models), mostModels)], ",")
	if len(b.Models) > mostModels {
		models += fmt.Sprintf(" and %d more", len(b.Models)-mostModels)
	}
	return cmp.Or(models, unknown)
}

// engineNotes has each of the backends' notes once.
func engineNotes(s *proxy.Status) (lines []string) {
	backends := make(map[string][]string)
	for _, b := range s.Backends {
		for _, note := range b.Notes {
			backends[note] = append(backends[note], b.ID)
		}
	}
	for _, note := range slices.Sorted(maps.Keys(backends)) {
		which := backends[note][0]
		if more := len(backends[note]) - 1; more > 0 {
			which += fmt.Sprintf(" and %d more", more)
		}
		lines = append(lines, "Note on "+which+": "+note)
	}
	return lines
}

// backendProblems says why backends get no requests, and where peers disagree about their health.
func backendProblems(s *proxy.Status) (lines []string) {
	for i := range s.Backends {
		lines = append(lines, problemsOf(&s.Backends[i])...)
	}
	return lines
}

// notes adds a paragraph of at most maxRows lines, unless there are no lines.
func (p *page) notes(lines []string) {
	for i, line := range lines[:min(len(lines), p.maxRows)] {
		if i == 0 {
			p.paragraph()
		}
		p.text("%s", line)
	}
}

func problemsOf(b *proxy.BackendStatus) (lines []string) {
	if why := whyUnused(b); why != "" {
		lines = append(lines, why)
	}
	var views []string
	for _, peer := range slices.Sorted(maps.Keys(b.Peers)) {
		if seen := b.Peers[peer]; seen != b.Health {
			views = append(views, seen+" for "+peer)
		}
	}
	if len(views) > 0 {
		lines = append(lines, fmt.Sprintf("%s is %s here, but %s", b.ID, b.Health, strings.Join(views, ", ")))
	}
	if b.TransfersPaused {
		lines = append(lines, b.ID+" gets no prefill legs, because its transfers fail: check its NIXL connector and side channel")
	}
	if len(b.RoleWaitsFor) > 0 {
		lines = append(lines, fmt.Sprintf("the role %s of %s waits for members that don't know it: %s", b.Role, b.ID, strings.Join(b.RoleWaitsFor, ", ")))
	}
	return lines
}

// whyUnused says why a backend gets no requests. It returns "" if it is fine or draining.
func whyUnused(b *proxy.BackendStatus) string {
	switch {
	case b.Standing == "broken":
		return fmt.Sprintf("%s is paused by its breaker: too many requests in a row failed", b.ID)
	case b.Reason == backend.ReasonFailing:
		return fmt.Sprintf("%s is failing: %s", b.ID, b.LastError)
	case b.Reason == backend.ReasonKeyRefused:
		return fmt.Sprintf("%s wants another key: %s", b.ID, b.LastError)
	case b.Health == "healthy", b.Health == "draining", b.LastError == "":
		return ""
	}
	return fmt.Sprintf("%s is %s: %s", b.ID, b.Health, b.LastError)
}

// roles adds the backends that take part in split requests, if any has a role.
func (p *page) roles(s *proxy.Status) {
	hasRole := func(b proxy.BackendStatus) bool { return b.Role == "prefill" || b.Role == "decode" }
	if !slices.ContainsFunc(s.Backends, hasRole) {
		return
	}
	p.table("BACKEND\tROLE\tTRANSFER\tENGINE VERSION\tIN EFFECT", rowsOf(s.Backends, func(b *proxy.BackendStatus) string {
		if !hasRole(*b) && b.KVTransfer == "" {
			return ""
		}
		return strings.Join([]string{b.ID, b.Role, cmp.Or(b.KVTransfer, "-"), cmp.Or(b.EngineVersion, "-"), yesNo(len(b.RoleWaitsFor) == 0)}, "\t")
	}))
}

// discovery adds the discovery sources, if there are any, and their faults.
func (p *page) discovery(s *proxy.Status) {
	p.table("DISCOVERY\tSTATE\tBACKENDS\tLAST ANSWER\tMODELS", rowsOf(s.Discovery, func(source *state.SourceStatus) string {
		last := "never"
		if !source.LastAnswer.IsZero() {
			last = max(time.Since(source.LastAnswer), 0).Round(time.Second).String() + " ago"
		}
		return fmt.Sprintf("%s\t%s\t%d\t%s\t%s", source.Source, source.State, source.Backends, last, cmp.Or(strings.Join(source.Models, ", "), "-"))
	}))
	var lines []string
	for _, source := range s.Discovery {
		if source.Error != "" {
			lines = append(lines, source.Source+": "+source.Error)
		}
		if source.BorrowedFrom != "" {
			lines = append(lines, source.Source+": the list of "+source.BorrowedFrom+" is used until the source answers")
		}
	}
	p.notes(lines)
}
