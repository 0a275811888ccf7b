package main

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"kvca/proxy"
	"kvca/proxy/dashboard"
)

// statusScreen is one frame of `status --watch`.
type statusScreen struct {
	status        *proxy.Status
	traffic       *dashboard.Minute // nil: unknown
	fault         error             // why there is no status
	at            time.Time
	width, height int
}

// lines renders the frame to fit the terminal. It drops the least loaded backends first, then
// members.
func (p *statusScreen) lines() []string {
	head := fmt.Sprintf("kvca status  %s  (q or ctrl-C ends)", p.at.Format(time.TimeOnly))
	if p.fault != nil {
		return p.fit([]string{head, "", "no status: " + p.fault.Error(), "asked again every second"})
	}
	lines := append([]string{head}, p.node()...)
	members := append([]string{""}, table(memberTitles, p.members())...)
	backends := append([]string{""}, table(backendTitles, p.backends())...)
	notes := p.notes()
	room := p.height - len(lines) - len(notes)
	keep := min(len(members), max(room-min(len(backends), 6), 3))
	members = shorten(members, keep, "members")
	backends = shorten(backends, room-len(members), "backends, less loaded")
	return p.fit(slices.Concat(lines, members, backends, notes))
}

// fit crops lines to the terminal. The last column stays empty, because some terminals erase it
// with the rest of the line.
func (p *statusScreen) fit(lines []string) []string {
	lines = lines[:min(len(lines), max(p.height, 0))]
	for i, line := range lines {
		if r := []rune(line); len(r) >= p.width {
			lines[i] = string(r[:max(p.width-1, 0)])
		}
	}
	return lines
}

// node returns the summary lines.
func (p *statusScreen) node() []string {
	s := p.status
	m, r := &s.BlockMap, &s.Reservations
	state := "ready"
	if !s.Ready {
		state = "not ready"
	}
	alive := 0
	for i := range s.Members {
		if s.Members[i].State == "alive" {
			alive++
		}
	}
	lines := []string{fmt.Sprintf("%s of %s, %s, %s, %d of %d members alive", s.Node, s.Cluster, s.Version, state, alive, len(s.Members))}
	if p.traffic != nil {
		lines = append(lines, trafficLines(p.traffic)...)
	}
	line := fmt.Sprintf("block map %d locations, %.1f of %.1f MiB; reservations %d held, %d granted, %d refused, %d degraded",
		m.Locations, mebibytes(m.Bytes), mebibytes(m.MaxBytes), r.Held, r.Granted, r.Refused, r.Degraded)
	if x := &s.Index; len(x.Sources) > 0 {
		line += fmt.Sprintf("; precise index %s, %d entries", x.Status, x.Entries)
	}
	return append(lines, line)
}

func (p *statusScreen) members() []string {
	rows := make([]string, 0, len(p.status.Members))
	for i := range p.status.Members {
		rows = append(rows, memberRow(&p.status.Members[i], p.status.Divergence))
	}
	return rows
}

// backends returns the backends' rows: problems first, then by load.
func (p *statusScreen) backends() []string {
	list := slices.SortedFunc(slices.Values(p.status.Backends), func(a, b proxy.BackendStatus) int {
		return cmp.Or(cmp.Compare(healthOrder(&a), healthOrder(&b)), cmp.Compare(b.Active, a.Active),
			cmp.Compare(b.NovelBlocks, a.NovelBlocks), cmp.Compare(a.ID, b.ID))
	})
	rows := make([]string, 0, len(list))
	for _, b := range list {
		rows = append(rows, backendRow(&b))
	}
	return rows
}

// healthOrder is 0 for a backend that something is wrong with, else 1.
func healthOrder(b *proxy.BackendStatus) int {
	if b.Health != "healthy" || b.Standing == "broken" {
		return 0
	}
	return 1
}

// notes returns the first few problems, for display below the tables.
func (p *statusScreen) notes() []string {
	notes := slices.Concat(discoveryProblems(p.status), pickerProblems(p.status), backendProblems(p.status))
	for _, f := range p.status.Findings {
		notes = append(notes, f.Problem)
	}
	for _, m := range p.status.Members {
		if m.Differs != "" {
			notes = append(notes, m.Name+" has other settings: "+m.Differs)
		}
	}
	for _, o := range p.status.Index.Sources {
		if o.Problem != "" {
			notes = append(notes, fmt.Sprintf("events of %s, rank %d: %s", o.Backend, o.Rank, o.Problem))
		}
	}
	if most := max(p.height/4, 1); len(notes) > most {
		notes = append(notes[:most-1], fmt.Sprintf("... %d more notes: kvca status", len(notes)-most+1))
	}
	if len(notes) > 0 {
		notes = append([]string{""}, notes...)
	}
	return notes
}

// table aligns tab-separated rows.
func table(titles string, rows []string) []string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, strings.Join(append([]string{titles}, rows...), "\n"))
	w.Flush() // a Builder never fails
	return strings.Split(strings.TrimSuffix(b.String(), "\n"), "\n")
}

// shorten keeps the first lines of a table, and says how many rows it left out.
func shorten(lines []string, keep int, of string) []string {
	if len(lines) <= keep {
		return lines
	}
	if keep < 3 { // no room for the blank line, the titles and the count
		return nil
	}
	return append(lines[:keep-1:keep-1], fmt.Sprintf("... %d more %s", len(lines)-keep+1, of))
}
