package statusview

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"kvca/proxy/status/accounting"
	"kvca/proxy/status/clusterstatus"
	"kvca/proxy/status/finding"
)

const (
	// maxListedBackends is the largest fleet whose backends are all listed without Options.All.
	maxListedBackends = 20
	// defaultHeight is the screen that output to a pipe or a file fits, in lines.
	defaultHeight = 40
	// minJudgedTokens is the least traffic of a model whose cached share means something.
	minJudgedTokens = 2000
)

// largePage shortens all lists alike until the page fits the screen. Each keeps a row, so a very
// small screen scrolls.
func largePage(s *clusterstatus.Status, o Options) *page {
	height := cmp.Or(o.Height, defaultHeight) - 1 // the shell's prompt takes a line
	unusual, models := unusualBackends(s), modelRows(s)
	for rows := max(min(height, maxUsageRows), 1); ; rows-- {
		p := newPage(o.Width)
		p.maxRows = rows
		p.dropsColumns = true
		p.largeFleet(s, unusual, models)
		if len(p.lines) <= height || rows == 1 {
			return p
		}
	}
}

func (p *page) largeFleet(s *clusterstatus.Status, unusual []clusterstatus.BackendStatus, models []modelRow) {
	p.summary(s)
	p.shortFindings(s.Findings)
	titles, rows := tabulate(unusual, backendColumns, false)
	p.limitedTable(titles, rows, p.maxRows, "backends that need attention")
	p.notes(backendProblems(s))
	if u := s.Usage; u != nil {
		p.requests(u)
		p.tenants(u, p.maxRows)
		p.users(u)
	}
	titles, rows = tabulate(models, modelColumns, false)
	p.limitedTable(titles, rows, p.maxRows, "models")
	if s.Cache != nil {
		p.sharedRemedies(s.Cache.Models)
	}
	p.sessions(&s.Sessions)
	p.groups(s)
	p.paragraph()
	p.text("kvca status --all lists all %d backends, and every model, finding and node.", len(s.Backends))
}

// unusualBackends returns those that get no requests, fail some or have a finding. The worst come
// first.
func unusualBackends(s *clusterstatus.Status) []clusterstatus.BackendStatus {
	return slices.DeleteFunc(worstFirst(s.Backends), func(b clusterstatus.BackendStatus) bool {
		hasFinding := slices.ContainsFunc(s.Findings, func(f finding.Finding) bool { return f.Backend == b.ID })
		return isInService(&b) && b.LastMinute.Errors == 0 && !hasFinding && len(problemsOf(&b)) == 0
	})
}

// shortFindings adds the first findings without their cost.
func (p *page) shortFindings(findings []finding.Finding) {
	most := max(p.maxRows/2, 1) // a finding takes several lines
	for i, f := range findings[:min(len(findings), most)] {
		if i == 0 {
			p.paragraph()
		}
		p.text("%s: %s", f.Kind, f.Problem)
		p.text("  What to do: %s", f.Advice)
	}
	if len(findings) > most {
		p.text("... %d more findings", len(findings)-most)
	}
}

// sharedRemedies adds the first remedies, each once for all models that have it.
func (p *page) sharedRemedies(models []accounting.ModelCache) {
	type remedy struct{ cause, text string }
	var remedies []remedy
	modelsOf := map[remedy][]string{}
	for _, m := range models {
		for _, r := range m.Remedies {
			key := remedy{string(r.Cause), r.Text}
			if modelsOf[key] == nil {
				remedies = append(remedies, key)
			}
			modelsOf[key] = append(modelsOf[key], m.Model)
		}
	}
	for _, r := range remedies[:min(len(remedies), p.maxRows/2)] {
		p.text("What to do (%s) for %s: %s", r.cause, firstAndCount(modelsOf[r]), r.text)
	}
}

// modelRow is what a large fleet shows of one model.
type modelRow struct {
	name              string
	backends, healthy int
	usage             accounting.Row
	// cached and allowed are shares of the prompt tokens in the period of Status.Cache, or nil if
	// they are unknown.
	cached, allowed *float64
}

var modelColumns = []column[modelRow]{
	{"MODEL", func(m *modelRow) string { return m.name }, nil},
	{"HEALTHY", func(m *modelRow) string { return fmt.Sprintf("%d of %d", m.healthy, m.backends) }, nil},
	{"REQUESTS", func(m *modelRow) string { return shortCount(m.usage.Requests) }, nil},
	{"FAILED", func(m *modelRow) string { return shortCount(m.usage.Failed) }, ifAny},
	{"429", func(m *modelRow) string { return shortCount(m.usage.Refused) }, ifAny},
	{"WAITING", func(m *modelRow) string { return shortCount(m.usage.Waiting) }, ifAny},
	{"CACHED", func(m *modelRow) string { return percent(m.cached) }, nil},
	{"ALLOWS", func(m *modelRow) string { return percent(m.allowed) }, nil},
	{"TTFT P90", func(m *modelRow) string { return milliseconds(m.usage.FirstTokenP90) }, nil},
	{"TPOT", func(m *modelRow) string { return milliseconds(m.usage.TimePerToken) }, nil},
}

// modelRows returns the models that backends serve: those with the least share of healthy backends
// first, and then the busiest.
func modelRows(s *clusterstatus.Status) []modelRow {
	rows := map[string]modelRow{}
	for i := range s.Backends {
		for _, name := range s.Backends[i].Models {
			m := rows[name]
			m.name = name
			m.backends++
			if isInService(&s.Backends[i]) {
				m.healthy++
			}
			rows[name] = m
		}
	}
	list := slices.Collect(maps.Values(rows))
	for i := range list {
		list[i].addFigures(s)
	}
	slices.SortFunc(list, func(a, b modelRow) int {
		return cmp.Or(cmp.Compare(a.healthy*b.backends, b.healthy*a.backends), cmp.Compare(b.usage.Requests, a.usage.Requests), strings.Compare(a.name, b.name))
	})
	return list
}

func (m *modelRow) addFigures(s *clusterstatus.Status) {
	if s.Usage != nil {
		if i := slices.IndexFunc(s.Usage.Models, func(u accounting.Row) bool { return u.Name == m.name }); i >= 0 {
			m.usage = s.Usage.Models[i]
		}
	}
	if s.Cache == nil {
		return
	}
	for _, c := range s.Cache.Models {
		if c.Model == m.name && c.CachedTokens != nil && c.NewTokens != nil && c.PromptTokens >= minJudgedTokens {
			m.cached = new(float64(*c.CachedTokens) / float64(c.PromptTokens))
			m.allowed = new(1 - float64(*c.NewTokens)/float64(c.PromptTokens))
		}
	}
}
