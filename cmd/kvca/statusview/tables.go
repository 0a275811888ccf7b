package statusview

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"kvca/internal/printable"
	"kvca/proxy/backend/dialect"
	"kvca/proxy/backend/health"
	"kvca/proxy/kvindex/kvlookup"
	"kvca/proxy/status/accounting"
	"kvca/proxy/status/clusterstatus"
	"kvca/proxy/status/finding"
	"kvca/router/fleet"
	"kvca/state"
)

const memberTitles = "MEMBER\tSTATE\tREADY\tVERSION\tLINK\tADDRESS"

func memberRow(m *state.Member) string {
	return strings.Join([]string{m.Name, m.State, yesNo(m.Ready), cmp.Or(m.Version, "-"), m.Link, cmp.Or(m.Address, "-")}, "\t")
}

var backendColumns = []column[clusterstatus.BackendStatus]{
	{"BACKEND", func(b *clusterstatus.BackendStatus) string { return b.ID }, nil},
	{"ROLE", func(b *clusterstatus.BackendStatus) string { return cmp.Or(b.Role, unknown) }, ifDifferent},
	{"HEALTH", func(b *clusterstatus.BackendStatus) string { return b.Health }, nil},
	{"LIMITED BY", limitedBy, ifAny},
	{"ACTIVE", func(b *clusterstatus.BackendStatus) string { return shortCount(b.Active) }, nil},
	{"RUNNING", func(b *clusterstatus.BackendStatus) string { return engineCount(b, b.Running) }, asDetail},
	{"BACKLOG", func(b *clusterstatus.BackendStatus) string { return engineCount(b, b.Waiting) }, nil},
	{"KV", kvUsage, nil},
	{"RESPONSES", func(b *clusterstatus.BackendStatus) string { return shortCount(b.LastMinute.Answers) }, asDetail},
	{"ERRORS", func(b *clusterstatus.BackendStatus) string { return shortCount(b.LastMinute.Errors) }, ifAny},
	{"CACHED", func(b *clusterstatus.BackendStatus) string { return percent(b.LastMinute.CachedShare) }, nil},
	{"TTFT", func(b *clusterstatus.BackendStatus) string { return milliseconds(b.LastMinute.TTFT) }, nil},
	{"TPOT", func(b *clusterstatus.BackendStatus) string { return milliseconds(b.LastMinute.TPOT) }, nil},
	{"END TO END", func(b *clusterstatus.BackendStatus) string { return milliseconds(b.LastMinute.Answer) }, asDetail},
	{"MODELS", someModels, ifDifferent},
}

// wideScreen is the width from which LIMITED BY has space for time_per_token. Below it, that limit
// is shown by its column's title.
const wideScreen = 100

// backends adds the table of backends, and their models if it has no column for those.
func (p *page) backends(s *clusterstatus.Status, details bool) {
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

func limitedBy(b *clusterstatus.BackendStatus) string {
	switch {
	case b.Room == nil, b.Active == 0 && !b.Room.Full:
		return unknown
	case b.Room.Full:
		return b.Room.Limit + " (full)"
	}
	return b.Room.Limit
}

func engineCount(b *clusterstatus.BackendStatus, n float64) string {
	if b.LoadUnknown {
		return unknown
	}
	return fmt.Sprintf("%.0f", n)
}

func kvUsage(b *clusterstatus.BackendStatus) string {
	if b.KVUsageUnknown {
		return unknown
	}
	return percent(&b.KVUsage)
}

func someModels(b *clusterstatus.BackendStatus) string {
	const mostModels = 2
	models := strings.Join(b.Models[:min(len(b.Models), mostModels)], ",")
	if len(b.Models) > mostModels {
		models += fmt.Sprintf(" and %d more", len(b.Models)-mostModels)
	}
	return cmp.Or(models, unknown)
}

// engineNotes has each of the backends' notes once.
func engineNotes(s *clusterstatus.Status) (lines []string) {
	backends := make(map[string][]string)
	for _, b := range s.Backends {
		for _, note := range b.Notes {
			backends[note] = append(backends[note], b.ID)
		}
	}
	for _, note := range slices.Sorted(maps.Keys(backends)) {
		lines = append(lines, "Note on "+firstAndCount(backends[note])+": "+note)
	}
	return lines
}

// firstAndCount stands for a list of at least one name, as in "gpu-1 and 3 more".
func firstAndCount(names []string) string {
	if len(names) == 1 {
		return names[0]
	}
	return fmt.Sprintf("%s and %d more", names[0], len(names)-1)
}

// backendProblems says why backends get no requests, and where peers disagree about their health.
func backendProblems(s *clusterstatus.Status) (lines []string) {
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

func problemsOf(b *clusterstatus.BackendStatus) (lines []string) {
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
		lines = append(lines, b.ID+" gets no prefill requests, because its KV transfers fail: "+transferAdvice(b.KVTransfer))
	}
	if len(b.RoleWaitsFor) > 0 {
		lines = append(lines, fmt.Sprintf("the role %s of %s is not used until these nodes know it: %s", b.Role, b.ID, strings.Join(b.RoleWaitsFor, ", ")))
	}
	return lines
}

// transferAdvice says what to check at a prefill engine whose transfers fail. KVCA assumes NIXL
// where it can't tell the connector.
func transferAdvice(protocol string) string {
	if protocol == dialect.TransferMooncake {
		return "check its Mooncake connector and its bootstrap_port"
	}
	return "check its NIXL connector and side channel, or set kv_transfer: mooncake if it has that connector; others are not supported"
}

// whyUnused says why a backend gets no requests. It returns "" if it is fine or draining.
func whyUnused(b *clusterstatus.BackendStatus) string {
	switch {
	case b.Standing == "broken":
		return fmt.Sprintf("%s is paused by its circuit breaker: too many requests in a row failed", b.ID)
	case b.Reason == health.ReasonFailing:
		return fmt.Sprintf("%s is failing: %s", b.ID, b.LastError)
	case b.Reason == health.ReasonKeyRefused:
		return fmt.Sprintf("%s requires another API key: %s", b.ID, b.LastError)
	case b.Health == "healthy", b.Health == "draining", b.LastError == "":
		return ""
	}
	return fmt.Sprintf("%s is %s: %s", b.ID, b.Health, b.LastError)
}

// roles adds the backends that take part in disaggregated requests, if any has a role.
func (p *page) roles(s *clusterstatus.Status) {
	hasRole := func(b clusterstatus.BackendStatus) bool { return b.Role == "prefill" || b.Role == "decode" }
	if !slices.ContainsFunc(s.Backends, hasRole) {
		return
	}
	p.table("BACKEND\tROLE\tTRANSFER\tENGINE VERSION\tIN EFFECT", rowsOf(s.Backends, func(b *clusterstatus.BackendStatus) string {
		if !hasRole(*b) && b.KVTransfer == "" {
			return ""
		}
		return strings.Join([]string{b.ID, b.Role, cmp.Or(b.KVTransfer, "-"), cmp.Or(b.EngineVersion, "-"), yesNo(len(b.RoleWaitsFor) == 0)}, "\t")
	}))
}

// discovery adds the discovery sources, if there are any, and their errors.
func (p *page) discovery(s *clusterstatus.Status) {
	p.table("DISCOVERY\tSTATE\tBACKENDS\tLAST RESPONSE\tMODELS", rowsOf(s.Discovery, func(source *state.SourceStatus) string {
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
			lines = append(lines, source.Source+": the list of "+source.BorrowedFrom+" is used until service discovery responds")
		}
	}
	p.notes(lines)
}

// groups adds the groups of each model side by side, if there are any, and their canary
// comparisons.
func (p *page) groups(s *clusterstatus.Status) {
	p.table("GROUP\tMODEL\tSHARE\tIN SERVICE\tBACKENDS", rowsOf(s.Groups, func(g *clusterstatus.GroupStatus) string {
		share := fmt.Sprintf("%g%%", g.SharePercent)
		if g.Rest {
			share += " (rest)"
		}
		return fmt.Sprintf("%s\t%s\t%s\t%d of %d\t%s", cmp.Or(g.Group, "(none)"), g.Model, share, g.Eligible, g.Backends, someOfGroup(s, g))
	}))
	for groups := s.Groups; len(groups) > 0; {
		n := slices.IndexFunc(groups, func(g clusterstatus.GroupStatus) bool { return g.Model != groups[0].Model })
		if n < 0 {
			n = len(groups)
		}
		p.trial(groups[:n])
		groups = groups[n:]
	}
}

// someOfGroup names the first backends of a group.
func someOfGroup(s *clusterstatus.Status, g *clusterstatus.GroupStatus) string {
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

// trial adds what one model's groups have served since the shares were set, and the verdicts. It
// adds nothing before the first attempt.
func (p *page) trial(groups []clusterstatus.GroupStatus) {
	since := groups[0].Trial.Since
	if since.IsZero() {
		return
	}
	p.paragraph()
	p.text("%s since %s", groups[0].Model, since.UTC().Format(time.DateTime+" MST"))
	p.table("GROUP\tRESPONSES\tOF ALL\tERRORS\tTOKENS\tLOAD\tCACHED\tTTFT\tTPOT", rowsOf(groups, func(g *clusterstatus.GroupStatus) string {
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

// shares adds the tenants' settings, and what they hold of each model's engines. Under --max-active
// auto a slot means nothing to an operator, so all is in percent.
func (p *page) shares(s *clusterstatus.Status) {
	if len(s.Queue.Shares) == 0 {
		return
	}
	p.table("TENANT\tCAPACITY OF\tCLASS\tWEIGHT\tRESERVED\tIN USE\tWAITING", rowsOf(s.Queue.Shares, func(t *clusterstatus.SlotShare) string {
		part := func(slots int) string {
			if s.Queue.Auto {
				return percent(new(float64(slots) / float64(max(t.Slots, 1))))
			}
			return fmt.Sprintf("%d of %d", slots, t.Slots)
		}
		return fmt.Sprintf("%s\t%s\t%d\t%g\t%s\t%s\t%d", cmp.Or(t.Tenant, "-"), sharedModel(t), t.Class, t.Weight,
			part(t.Reserved), part(t.Held), t.Waiting)
	}))
}

func sharedModel(t *clusterstatus.SlotShare) string {
	if t.Group != "" {
		return t.Model + " (" + t.Group + ")"
	}
	return t.Model
}

// room adds what is reserved on the backends under --max-active auto.
func (p *page) room(s *clusterstatus.Status) {
	p.table("USAGE OF\tMEMORY\tPREFILL\tSLOTS", rowsOf(s.Backends, func(b *clusterstatus.BackendStatus) string {
		if b.Room == nil {
			return ""
		}
		slots := unknown
		if b.Room.Slots > 0 {
			slots = fmt.Sprint(b.Room.Slots)
		}
		return fmt.Sprintf("%s\t%s\t%.1f s\t%s", b.ID, percent(b.Room.Memory), b.Room.PrefillSeconds, slots)
	}))
}

// usageColumns are the columns for tenants and for models.
func usageColumns(title string) []column[accounting.Row] {
	return []column[accounting.Row]{
		{title, func(r *accounting.Row) string { return cmp.Or(r.Name, "(none)") }, nil},
		{"REQUESTS", func(r *accounting.Row) string { return shortCount(r.Requests) }, nil},
		{"FAILED", func(r *accounting.Row) string { return shortCount(r.Failed) }, ifAny},
		{"429", func(r *accounting.Row) string { return shortCount(r.Refused) }, ifAny},
		{"TOKENS", func(r *accounting.Row) string { return shortCount(r.Tokens()) }, nil},
		{"CACHED", func(r *accounting.Row) string { return percent(r.CachedShare) }, nil},
		{"TTFT P90", func(r *accounting.Row) string { return milliseconds(r.FirstTokenP90) }, nil},
		{"TPOT", func(r *accounting.Row) string { return milliseconds(r.TimePerToken) }, nil},
		{"WAITING", func(r *accounting.Row) string { return shortCount(r.Waiting) }, nil},
		{"SHARE", func(r *accounting.Row) string { return percent(cmp.Or(r.RoomShare, r.Share)) }, nil},
		{"DUE", func(r *accounting.Row) string { return percent(r.DueShare) }, ifAny},
	}
}

// usage adds up to most tenants. Models follow as details, or stand in if clients have no tenant.
func (p *page) usage(u *accounting.Overview, most int, details bool) {
	if u == nil {
		return
	}
	p.requests(u)
	p.tenants(u, most)
	p.users(u)
	if details || !u.HasTenants() {
		titles, rows := tabulate(u.Models, usageColumns("MODEL"), false)
		p.limitedTable(titles, rows, most, "models, less busy")
	}
}

func (p *page) requests(u *accounting.Overview) {
	p.paragraph()
	p.text("Requests to all nodes: %d in the last minute, %d running, %d waiting.", u.Total.Requests, u.Total.Running, u.Total.Waiting)
	if u.Total.OverLimit > 0 {
		p.text("Requests that wait for a concurrency limit: %d.", u.Total.OverLimit)
	}
	p.lackingNodes(u.Lacks)
}

func (p *page) tenants(u *accounting.Overview, most int) {
	if u.HasTenants() {
		titles, rows := tabulate(u.Tenants, usageColumns("TENANT"), false)
		p.limitedTable(titles, rows, most, "tenants, less busy")
	}
}

var userColumns = []column[accounting.UserRow]{
	{"NOTABLE USER", func(r *accounting.UserRow) string { return printable.Line(r.Name()) }, nil},
	{"TENANT", func(r *accounting.UserRow) string { return cmp.Or(r.Tenant, unknown) }, ifAny},
	{"KEY", func(r *accounting.UserRow) string { return cmp.Or(r.Key, unknown) }, ifAny},
	{"REQUESTS", func(r *accounting.UserRow) string { return shortCount(r.Requests) }, nil},
	{"429", func(r *accounting.UserRow) string { return shortCount(r.Refused) }, ifAny},
	{"TOKENS", func(r *accounting.UserRow) string { return shortCount(r.Tokens) }, nil},
	{"RUNNING", func(r *accounting.UserRow) string { return shortCount(r.Running) }, nil},
	{"WAITING", func(r *accounting.UserRow) string { return shortCount(r.Waiting) }, nil},
	{"LONGEST WAIT", func(r *accounting.UserRow) string { return milliseconds(new(1000 * r.LongestWait)) }, nil},
}

// users lists the heaviest users, and those who are rejected or wait.
func (p *page) users(u *accounting.Overview) {
	if len(u.Users) > 0 {
		titles, rows := tabulate(u.Users, userColumns, false)
		p.limitedTable(titles, rows, len(rows), "users")
	}
}

func (p *page) lackingNodes(names []string) {
	if len(names) > 0 {
		p.text("%s", MissingRequests(names))
	}
}

// MissingRequests returns the sentence that follows a total or a list from which nodes are missing.
func MissingRequests(nodes []string) string {
	return "Requests of " + strings.Join(nodes, ", ") + " are missing (stopped, restarted or not responding)."
}

// sessions adds how many sessions run and wait.
func (p *page) sessions(s *clusterstatus.SessionsStatus) {
	if s.WaitS <= 0 {
		return
	}
	seconds := func(s float64) time.Duration { return time.Duration(s * float64(time.Second)) }
	limit := seconds(s.WaitS).String()
	if s.Auto {
		limit = "auto"
	}
	p.limitedTable("SESSIONS OF\tRUNNING\tWAITING\tLONGEST WAIT\tLIMIT\tRECOMPUTED", rowsOf(s.Models, func(m *finding.ModelSessions) string {
		return fmt.Sprintf("%s\t%d\t%d\t%v\t%v\t%.0f%%",
			m.Model, m.Running, m.Waiting, seconds(m.LongestWaitS).Round(100*time.Millisecond), limit, 100*m.Recomputed)
	}), p.maxRows, "models")
}

// details adds the router's internals.
func (p *page) details(s *clusterstatus.Status) {
	p.shares(s)
	p.room(s)
	p.roles(s)
	p.links(s)
	p.table("BACKEND\tOWNER\tGENERATION\tNOVEL\tENGINE\tURL\tMODELS", rowsOf(s.Backends, func(b *clusterstatus.BackendStatus) string {
		url := b.URL
		if b.Learned {
			url += " (learned)"
		}
		return fmt.Sprintf("%s\t%s\t%d\t%d\t%s\t%s\t%s",
			b.ID, b.Owner, b.Generation, b.NovelBlocks, cmp.Or(b.Engine, "-"), url, cmp.Or(strings.Join(b.Models, ", "), "-"))
	}))
	p.capacities(s)
	p.ranks(s)
	p.index(&s.Index)
}

// links adds the block map and the reservations, and how they are kept in sync with each member's.
func (p *page) links(s *clusterstatus.Status) {
	m, r := &s.BlockMap, &s.Reservations
	p.paragraph()
	p.text("block map: %d blocks, %d locations, %.1f of %.1f MiB, %d expired, %d evicted",
		m.Blocks, m.Locations, mebibytes(m.Bytes), mebibytes(m.MaxBytes), m.Expired, m.Evicted)
	p.text("reservations: %d open, %d granted, %d rejected, %d degraded", r.Held, r.Granted, r.Refused, r.Degraded)
	rows := rowsOf(s.Members, func(m *state.Member) string { return linkRow(m, s.Divergence) })
	p.limitedTable("MEMBER\tRTT\tLAG\tDIVERGED\tOWNED\tLOAD\tCLIENTS", rows, len(rows), "members")
}

// linkRow formats a member. Latencies are shown only if its link is up. A member is dirty while
// updates of the block map that it has missed are being repaired. Owned counts the backends whose
// loads it keeps, and Held its reservations.
func linkRow(m *state.Member, divergence map[string]int64) string {
	rtt, lag, diverged := unknown, unknown, unknown
	if m.Link == "up" {
		rtt = fmt.Sprintf("%.2f ms", m.RTTMS)
		lag = fmt.Sprintf("%.0f ms", m.LagMS)
	}
	if n, compared := divergence[m.Name]; compared && m.Link != "self" {
		diverged = fmt.Sprint(n)
	}
	if m.Dirty {
		diverged += " dirty"
	}
	return fmt.Sprintf("%s\t%s\t%s\t%s\t%d\t%d\t%s", m.Name, rtt, lag, diverged, m.Owned, m.Held, m.Client)
}

// capacities adds what the router knows about each backend, and from where.
func (p *page) capacities(s *clusterstatus.Status) {
	if !slices.ContainsFunc(s.Backends, func(b clusterstatus.BackendStatus) bool { return b.Capacity.Kind.From != "" }) {
		return
	}
	p.table("CAPACITY OF\tCACHE\tTOKENS\tSLOTS\tSHARED CONTEXT\tMODEL'S PREFILL TOKENS/S\tLOADED", rowsOf(s.Backends, func(b *clusterstatus.BackendStatus) string {
		c := &b.Capacity
		loaded := fleet.Sourced[string]{Value: cmp.Or(strings.Join(c.Loaded.Value, ","), "none"), From: c.Loaded.From}
		return strings.Join([]string{
			b.ID, withOrigin(c.Kind), withOrigin(c.Tokens), slotsText(c), withOrigin(c.SharedContext), withOrigin(c.Prefill), withOrigin(loaded),
		}, "\t")
	}))
}

func withOrigin[T any](s fleet.Sourced[T]) string {
	if s.From == "" {
		return unknown
	}
	return fmt.Sprintf("%v (%s)", s.Value, s.From)
}

// ranks adds the backends that have data-parallel ranks, if there are any.
func (p *page) ranks(s *clusterstatus.Status) {
	p.table("RANKS OF\tRANKS\tCACHE TOKENS EACH\tREQUESTS ON EACH", rowsOf(s.Backends, func(b *clusterstatus.BackendStatus) string {
		if len(b.Ranks) == 0 {
			return ""
		}
		requests := make([]string, len(b.Ranks))
		for i, rank := range b.Ranks {
			requests[i] = strconv.FormatInt(rank.Requests, 10)
		}
		return fmt.Sprintf("%s\t%d\t%d\t%s", b.ID, len(b.Ranks), b.Ranks[0].CacheTokens, strings.Join(requests, ", "))
	}))
}

// index adds the KV index and its sources, unless it is disabled.
func (p *page) index(x *kvlookup.Status) {
	if len(x.Sources) == 0 && (x.Status == "disabled" || x.Status == "") {
		return
	}
	p.paragraph()
	p.text("precise index: %s, %d entries, %.1f of %.1f MiB", x.Status, x.Entries, mebibytes(x.Bytes), mebibytes(x.MaxBytes))
	for _, t := range x.Tokenizers {
		p.text("tokens of %s: %s", t.Model, cmp.Or(t.Way, t.Problem))
		if local := t.Ways["local"]; strings.HasPrefix(local, "mismatch") {
			p.text("  the tokenizer's directory is not used: %s", local)
		}
	}
	p.table("SOURCE\tRANK\tBY\tSTATE\tBLOCKS\tBLOCK SIZE\tPROBLEM", rowsOf(x.Sources, func(o *kvlookup.Source) string {
		return fmt.Sprintf("%s\t%d\t%s\t%s\t%d\t%d\t%s", o.Backend, o.Rank, o.By, o.State, o.Blocks, o.BlockSize, cmp.Or(o.Problem, "-"))
	}))
}

// slotsText returns a backend's slots, after the slots of the models that have their own number.
func slotsText(c *fleet.Capacity) string {
	if !c.SlotsPerModel || len(c.ModelSlots) == 0 {
		return withOrigin(c.Slots)
	}
	text := ""
	for _, model := range slices.Sorted(maps.Keys(c.ModelSlots)) {
		slots := c.ModelSlots[model]
		if c.Slots.From == fleet.FromConfig {
			slots = min(slots, c.Slots.Value)
		}
		text += fmt.Sprintf("%s: %d, ", model, slots)
	}
	return text + "others: " + withOrigin(c.Slots)
}
