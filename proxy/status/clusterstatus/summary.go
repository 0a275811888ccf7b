package clusterstatus

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"kvca/proxy/status/finding"
	"kvca/state"
)

// This file sums up a Status in one line and a short list of problems, with which kvca status and the dashboard begin.

// The levels of a Summary and of a Problem, the worst first. A note does not keep all from being well.
const (
	Fault   = "fault"
	Warning = "warning"
	Note    = "note"
	Well    = "well"
)

// maxProblems bounds those that a Summary lists.
const maxProblems = 12

// Summary says in one line whether all is well, and lists what is not. Its JSON form is part of /cluster/status.
type Summary struct {
	// Level is Fault, Warning or Well.
	Level string `json:"level"`
	// Text is the line. Unless all is well, it quotes the first of Problems and counts the others.
	Text string `json:"text"`
	// Problems has the worst first, and maxProblems at most.
	Problems []Problem `json:"problems"`
}

// Problem is a state that an operator should look at.
type Problem struct {
	Level string `json:"level"`
	// About is the member of Status that has more: usage, findings, members, backends, discovery, queue or index.
	About string `json:"about"`
	Text  string `json:"text"`
}

// Summarize sums up a status. It ignores the status's own summary.
func Summarize(s *Status) *Summary {
	problems := slices.Concat(
		refusalProblems(s), memberProblems(s), discoveryProblems(s), backendProblems(s), pickerProblems(s),
		requestProblems(s), findingProblems(s), indexProblems(s), sessionNotes(s),
	)
	levels := []string{Fault, Warning, Note}
	slices.SortStableFunc(problems, func(a, b Problem) int {
		return cmp.Compare(slices.Index(levels, a.Level), slices.Index(levels, b.Level))
	})
	summary := &Summary{Problems: append([]Problem{}, problems[:min(len(problems), maxProblems)]...)}
	serious := slices.DeleteFunc(problems, func(p Problem) bool { return p.Level == Note })
	if len(serious) == 0 {
		summary.Level = Well
		summary.Text = fmt.Sprintf("All is well: %s, %s.", plural(len(s.Backends), "backend"), plural(aliveMembers(s), "node"))
		return summary
	}
	summary.Level = serious[0].Level
	summary.Text = serious[0].String()
	if len(serious) > 1 {
		summary.Text += fmt.Sprintf(" (1 of %d problems)", len(serious))
	}
	return summary
}

// String returns the text behind its level, as in "Fault: gw-2 is dead".
func (p Problem) String() string {
	words := map[string]string{Fault: "Fault", Warning: "Warning"}
	return cmp.Or(words[p.Level], "Note") + ": " + p.Text
}

func aliveMembers(s *Status) (n int) {
	for _, m := range s.Members {
		if m.State == "alive" {
			n++
		}
	}
	return n
}

// problems collects those that are about one member of Status.
type problems struct {
	about string
	list  []Problem
}

func (p *problems) add(level, format string, args ...any) {
	p.list = append(p.list, Problem{Level: level, About: p.about, Text: fmt.Sprintf(format, args...)})
}

func plural[N int | int64](n N, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}

// someNames lists the first few.
func someNames(names []string) string {
	const most = 4
	if len(names) <= most {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:most], ", "), len(names)-most)
}

// refusalProblems has a fault only for an address that this node has called itself, so no other host can raise one.
func refusalProblems(s *Status) []Problem {
	p := problems{about: "members"}
	for _, n := range s.RefusedNodes {
		switch n.Relation {
		case state.RelationWanted:
			p.add(Fault, "%s can't join the node at %s (%s): %s", s.Node, n.Address, n.Reason, n.Remedy)
		case state.RelationCaller:
			p.add(Warning, "the node at %s is refused (%s): %s", n.Address, n.Reason, n.Remedy)
		default:
			p.add(Note, "gossip from %s is refused (%s): if that node belongs to this cluster, %s", n.Address, n.Reason, n.Remedy)
		}
	}
	return p.list
}

// membershipLevels has the findings that the summary quotes.
var membershipLevels = map[string]string{
	finding.KeysNotInForce: Fault, finding.MissingEngineKey: Fault, finding.NotJoined: Warning,
}

func memberProblems(s *Status) []Problem {
	p := problems{about: "members"}
	if !s.Ready {
		p.add(Fault, "%s is not ready: %s", s.Node, cmp.Or(s.NotReady, "it gets no requests from a load balancer"))
	}
	for _, f := range s.Findings {
		if level := membershipLevels[f.Kind]; level != "" {
			p.add(level, "%s", strings.TrimSuffix(f.Problem, "."))
		}
	}
	for _, name := range s.SlowNodes {
		p.add(Fault, "%s can't keep up with its work: see the finding %s", name, finding.SlowNode)
	}
	for _, m := range s.Members {
		switch {
		case m.State == "dead", m.State == "suspect":
			p.add(Fault, "%s is %s", m.Name, m.State)
		case m.State == "waiting":
			p.add(Warning, "%s waits for a place in the cluster, which is full", m.Name)
		case m.State != "alive":
		case m.Link == "down" && (slices.Contains(s.SlowNodes, m.Name) || slices.Contains(s.SlowNodes, s.Node)):
			p.add(Fault, "%s has no link%s while a node can't keep up", m.Name, fallbackOf(&m))
		case m.Link == "down":
			p.add(Fault, "%s has no link%s: if it still runs, check --link and the firewall", m.Name, fallbackOf(&m))
		case m.Differs != "":
			p.add(Warning, "%s has other settings: %s", m.Name, m.Differs)
		case m.Dirty:
			p.add(Note, "%s has missed updates and is being repaired", m.Name)
		}
	}
	return p.list
}

func fallbackOf(m *state.Member) string {
	if m.Fallback == "" {
		return ""
	}
	return " (fallback: " + m.Fallback + ")"
}

// discoveryProblems has a missing service only while the node lacks backends, because the chart looks for two by default.
func discoveryProblems(s *Status) []Problem {
	p := problems{about: "discovery"}
	lacksBackends := len(s.Backends) == 0 || s.NotReady != ""
	for _, source := range s.Discovery {
		switch {
		case source.Error == "", source.State == state.SourceMissing && !lacksBackends:
		case source.Backends > 0:
			p.add(Warning, "%s: %s", source.Source, source.Error)
		default:
			p.add(Fault, "%s: %s", source.Source, source.Error)
		}
	}
	if len(s.Discovery) > 0 && len(s.Backends) == 0 && len(p.list) == 0 {
		p.add(Warning, "no discovery source lists a ready backend")
	}
	return p.list
}

// backendStates are those that need attention. Each text follows a count of backends.
var backendStates = []struct {
	level, text string
	holds       func(*BackendStatus) bool
}{
	{Fault, "unhealthy", func(b *BackendStatus) bool { return b.Health == "unhealthy" }},
	{Warning, "paused or on trial after failures", func(b *BackendStatus) bool {
		return b.Health == "healthy" && (b.Standing == "broken" || cmp.Or(b.Breaker, "closed") != "closed")
	}},
	{Warning, "starting", func(b *BackendStatus) bool { return b.Health == "starting" }},
	{Warning, "draining", func(b *BackendStatus) bool { return b.Health == "draining" }},
	{Warning, "with a role that not all nodes know", func(b *BackendStatus) bool { return len(b.RoleWaitsFor) > 0 }},
	{Warning, "with KV transfers that fail", func(b *BackendStatus) bool { return b.TransfersPaused }},
	{Warning, "that another node sees as unhealthy", func(b *BackendStatus) bool {
		return b.Health == "healthy" && slices.Contains(slices.Collect(maps.Values(b.Peers)), "unhealthy")
	}},
}

func backendProblems(s *Status) []Problem {
	p := problems{about: "backends"}
	if len(s.Backends) == 0 && len(s.Discovery) == 0 {
		p.add(Warning, "there is no backend yet: add one with --backend or kvca backend add, or on a joined node check --join")
	}
	if len(s.Unpaired) > 0 {
		p.add(Fault, "%s without a pair of a prefill and a decode engine: %s", plural(len(s.Unpaired), "model"), someNames(s.Unpaired))
	}
	for _, state := range backendStates {
		var ids []string
		for i := range s.Backends {
			if state.holds(&s.Backends[i]) {
				ids = append(ids, s.Backends[i].ID)
			}
		}
		if len(ids) > 0 {
			p.add(state.level, "%s %s: %s", plural(len(ids), "backend"), state.text, someNames(ids))
		}
	}
	return p.list
}

func pickerProblems(s *Status) []Problem {
	p := problems{about: "members"}
	for _, r := range s.PickerRefusals {
		p.add(Fault, "the picker refused %s as %s, the latest from %s: %s", plural(r.Streams, "stream"), r.Reason, r.From, r.Message)
	}
	return p.list
}

func findingProblems(s *Status) []Problem {
	p := problems{about: "findings"}
	var kinds []string
	unquoted := slices.DeleteFunc(slices.Clone(s.Findings), func(f finding.Finding) bool { return membershipLevels[f.Kind] != "" })
	for _, f := range unquoted {
		if !slices.Contains(kinds, f.Kind) {
			kinds = append(kinds, f.Kind)
		}
	}
	switch {
	case len(kinds) == 0:
	case slices.Contains(kinds, finding.InvalidCertificate):
		p.add(Fault, "%s: %s", plural(len(unquoted), "finding"), someNames(kinds))
	case len(kinds) == 1 && kinds[0] == finding.BetterGroup:
		p.add(Note, "%s: %s", plural(len(unquoted), "finding"), kinds[0])
	default:
		p.add(Warning, "%s: %s", plural(len(unquoted), "finding"), someNames(kinds))
	}
	return p.list
}

func indexProblems(s *Status) []Problem {
	p := problems{about: "index"}
	var troubled []string
	for _, source := range s.Index.Sources {
		if (source.Problem != "" || source.State == "degraded") && !slices.Contains(troubled, source.Backend) {
			troubled = append(troubled, source.Backend)
		}
	}
	if len(troubled) > 0 {
		p.add(Warning, "the KV events of %s are in trouble: %s", plural(len(troubled), "backend"), someNames(troubled))
	}
	for _, model := range s.Index.Lost {
		p.add(Fault, "the KV events for %s have stopped: the block map decides", model)
	}
	for _, model := range s.Index.Distrusted {
		p.add(Warning, "predictions for %s were wrong: the block map decides for a while", model)
	}
	for _, t := range s.Index.Tokenizers {
		if t.Way == "" {
			p.add(Warning, "prompts of %s can't be tokenized: %s", t.Model, cmp.Or(t.Problem, "no way has worked yet"))
		}
	}
	return p.list
}
