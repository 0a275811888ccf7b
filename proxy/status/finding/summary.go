package finding

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"kvca/proxy/kvindex/kvlookup"
	"kvca/proxy/status/accounting"
	"kvca/state"
)

// The levels of a Summary and of a Problem, the worst first. A note does not change the level Well.
const (
	Fault   = "fault"
	Warning = "warning"
	Note    = "note"
	Well    = "well"
)

var worstFirst = []string{Fault, Warning, Note}

func compareLevels(a, b string) int {
	return cmp.Compare(slices.Index(worstFirst, a), slices.Index(worstFirst, b))
}

// maxProblems bounds the problems that a Summary lists.
const maxProblems = 12

// Summary says in one line whether all is well, and lists what is not. Its JSON form is part of
// /cluster/status.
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
	// About is the field of /cluster/status that has more: usage, findings, members, backends,
	// discovery, queue or index.
	About string `json:"about"`
	Text  string `json:"text"`
}

// Status has the parts of /cluster/status that a Summary sums up.
type Status struct {
	Node, NotReady, QueueProblem string
	Ready                        bool
	Members                      []state.Member
	RefusedNodes                 []state.RefusedNode
	SlowNodes, Unpaired          []string
	Discovery                    []state.SourceStatus
	Backends                     []Backend
	PickerRefusals               []PickerRefusal
	Usage                        accounting.Overview
	Findings                     []Finding
	Index                        kvlookup.Status
	Sessions                     []ModelSessions
}

// PickerRefusal sums up the streams of data planes that the endpoint picker has rejected for one
// reason. Its JSON form is part of /cluster/status.
type PickerRefusal struct {
	Reason string `json:"reason"`
	// Streams counts them since the node started.
	Streams int64 `json:"streams"`
	// From is the data plane's address, and Message what it was told, for the latest one.
	From    string `json:"from"`
	Message string `json:"message"`
}

// Summarize applies the summary's rules to a status.
func Summarize(s *Status) *Summary {
	var p problems
	for _, r := range summaryRules {
		p.about = r.about
		r.check(s, &p)
	}
	slices.SortStableFunc(p.list, func(a, b Problem) int { return compareLevels(a.Level, b.Level) })
	summary := &Summary{Problems: append([]Problem{}, p.list[:min(len(p.list), maxProblems)]...)}
	serious := slices.DeleteFunc(p.list, func(p Problem) bool { return p.Level == Note })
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

// String returns the text after its level, as in "Fault: gw-2 is dead".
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

// problems collects what the rules find. about comes from the rule that runs.
type problems struct {
	about string
	list  []Problem
}

func (p *problems) add(level, format string, args ...any) {
	p.list = append(p.list, Problem{Level: level, About: p.about, Text: fmt.Sprintf(format, args...)})
}

// addFor adds a problem of some backends, unless there are none. format has a verb for their count,
// and one for their ids.
func (p *problems) addFor(ids []string, level, format string) {
	if len(ids) > 0 {
		p.add(level, format, plural(len(ids), "backend"), someNames(ids))
	}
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

// refusalProblems has a fault only for an address that this node has called itself, so no other
// host can raise one.
func refusalProblems(s *Status, p *problems) {
	for _, n := range s.RefusedNodes {
		switch n.Relation {
		case state.RelationWanted:
			p.add(Fault, "%s can't join the node at %s (%s): %s", s.Node, n.Address, n.Reason, n.Remedy)
		case state.RelationCaller:
			p.add(Warning, "the node at %s is rejected (%s): %s", n.Address, n.Reason, n.Remedy)
		default:
			p.add(Note, "gossip from %s is rejected (%s): if that node belongs to this cluster, %s", n.Address, n.Reason, n.Remedy)
		}
	}
}

func memberProblems(s *Status, p *problems) {
	if !s.Ready {
		p.add(Fault, "%s is not ready: %s", s.Node, cmp.Or(s.NotReady, "it gets no requests from a load balancer"))
	}
	for _, f := range s.Findings {
		if how := mentionOf(f.Kind); how.isQuoted {
			p.add(how.level, "%s", strings.TrimSuffix(f.Problem, "."))
		}
	}
	for _, name := range s.SlowNodes {
		p.add(Fault, "%s can't keep up with its work: see the finding %s", name, SlowNode)
	}
	for _, m := range s.Members {
		switch {
		case m.State == "dead", m.State == "suspect":
			p.add(Fault, "%s is %s", m.Name, m.State)
		case m.State == "waiting":
			p.add(Warning, "%s is waiting to become active in the cluster, which is full", m.Name)
		case m.State != "alive":
		case m.Link == "down" && (slices.Contains(s.SlowNodes, m.Name) || slices.Contains(s.SlowNodes, s.Node)):
			p.add(Fault, "%s has no link%s while a node can't keep up", m.Name, fallbackOf(&m))
		case m.Link == "down":
			p.add(Fault, "%s has no link%s: if it still runs, check --link and the firewall", m.Name, fallbackOf(&m))
		case m.Differs != "":
			p.add(Warning, "%s has different settings: %s", m.Name, m.Differs)
		case m.Dirty:
			p.add(Note, "%s has missed updates and is being repaired", m.Name)
		}
	}
}

func fallbackOf(m *state.Member) string {
	if m.Fallback == "" {
		return ""
	}
	return " (fallback: " + m.Fallback + ")"
}

// discoveryProblems has a missing service only while the node lacks backends, because the chart
// looks for two by default.
func discoveryProblems(s *Status, p *problems) {
	before := len(p.list)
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
	if len(s.Discovery) > 0 && len(s.Backends) == 0 && len(p.list) == before {
		p.add(Warning, "no discovery source lists a ready backend")
	}
}

func backendProblems(s *Status, p *problems) {
	if len(s.Backends) == 0 && len(s.Discovery) == 0 {
		p.add(Warning, "there is no backend yet: add one with --backend or kvca backend add, or on a joined node check --join")
	}
	if len(s.Unpaired) > 0 {
		p.add(Fault, "%s without a pair of a prefill and a decode engine: %s", plural(len(s.Unpaired), "model"), someNames(s.Unpaired))
	}
}

// backendsThat returns the rule for one state of backends. text follows their count.
func backendsThat(level, text string, holds func(*Backend) bool) func(*Status, *problems) {
	return func(s *Status, p *problems) { p.addFor(idsOf(s.Backends, holds), level, "%s "+text+": %s") }
}

func pickerProblems(s *Status, p *problems) {
	for _, r := range s.PickerRefusals {
		p.add(Fault, "the picker rejected %s as %s, the latest from %s: %s", plural(r.Streams, "stream"), r.Reason, r.From, r.Message)
	}
}

// countedFindings has one problem for all findings that the summary does not quote, with the level
// of the worst.
func countedFindings(s *Status, p *problems) {
	var kinds []string
	count, level := 0, Note
	for _, f := range s.Findings {
		how := mentionOf(f.Kind)
		if how.isQuoted {
			continue
		}
		count++
		if compareLevels(how.level, level) < 0 {
			level = how.level
		}
		if !slices.Contains(kinds, f.Kind) {
			kinds = append(kinds, f.Kind)
		}
	}
	if count > 0 {
		p.add(level, "%s: %s", plural(count, "finding"), someNames(kinds))
	}
}

func indexProblems(s *Status, p *problems) {
	var troubled []string
	for _, source := range s.Index.Sources {
		if (source.Problem != "" || source.State == "degraded") && !slices.Contains(troubled, source.Backend) {
			troubled = append(troubled, source.Backend)
		}
	}
	p.addFor(troubled, Warning, "the KV events of %s have a problem: %s")
	for _, model := range s.Index.Lost {
		p.add(Fault, "the KV events for %s have stopped: routing by the block map", model)
	}
	for _, model := range s.Index.Distrusted {
		p.add(Warning, "predictions for %s were wrong: routing by the block map for a while", model)
	}
	for _, t := range s.Index.Tokenizers {
		if t.Way == "" {
			p.add(Warning, "prompts of %s can't be tokenized: %s", t.Model, cmp.Or(t.Problem, "no method has worked yet"))
		}
	}
}
