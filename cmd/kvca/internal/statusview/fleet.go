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

// The titles of memberRow and backendRow.
const (
	memberTitles  = "MEMBER\tSTATE\tREADY\tVERSION\tLINK\tADDRESS"
	backendTitles = "BACKEND\tHEALTH\tACTIVE\tRUNNING\tBACKLOG\tKV\tMODELS"
)

func memberRow(m *state.Member) string {
	return strings.Join([]string{m.Name, m.State, yesNo(m.Ready), cmp.Or(m.Version, "-"), m.Link, cmp.Or(m.Address, "-")}, "\t")
}

func backendRow(b *proxy.BackendStatus) string {
	const mostModels = 2
	models := strings.Join(b.Models[:min(len(b.Models), mostModels)], ",")
	if len(b.Models) > mostModels {
		models += fmt.Sprintf(" and %d more", len(b.Models)-mostModels)
	}
	load, kvUsage := fmt.Sprintf("%.0f\t%.0f", b.Running, b.Waiting), percent(&b.KVUsage)
	if b.LoadUnknown {
		load = unknown + "\t" + unknown
	}
	if b.KVUsageUnknown {
		kvUsage = unknown
	}
	return fmt.Sprintf("%s\t%s\t%d\t%s\t%s\t%s", b.ID, b.Health, b.Active, load, kvUsage, cmp.Or(models, "-"))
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

// lastMinute adds the figures of the backends that were busy, if any was.
func (p *page) lastMinute(s *proxy.Status) {
	rows := rowsOf(s.Backends, func(b *proxy.BackendStatus) string {
		f := &b.LastMinute
		if *f == (proxy.BackendFigures{}) {
			return ""
		}
		return fmt.Sprintf("%s\t%d\t%d\t%s\t%s\t%s\t%s",
			b.ID, f.Answers, f.Errors, percent(f.CachedShare), milliseconds(f.TTFT), milliseconds(f.TPOT), milliseconds(f.Answer))
	})
	p.table("LAST MINUTE\tANSWERS\tERRORS\tCACHED\tTTFT\tTPOT\tWHOLE ANSWER", rows)
	if len(rows) > 0 {
		p.lackingNodes(s.LastMinuteLacks)
	}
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
