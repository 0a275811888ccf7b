package clusterstatus

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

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
