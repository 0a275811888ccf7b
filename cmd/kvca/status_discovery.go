package main

import (
	"cmp"
	"fmt"
	"io"
	"strings"
	"time"

	"kvca/proxy"
)

// writeDiscovery prints the discovery sources, if there are any, and their problems.
func writeDiscovery(w io.Writer, s *proxy.Status) {
	if len(s.Discovery) > 0 {
		fmt.Fprintln(w, "\nDISCOVERY\tSTATE\tBACKENDS\tLAST ANSWER\tMODELS")
	}
	for _, source := range s.Discovery {
		last := "never"
		if !source.LastAnswer.IsZero() {
			last = max(time.Since(source.LastAnswer), 0).Round(time.Second).String() + " ago"
		}
		fmt.Fprintf(w, "%s\t%s\t%d\t%s\t%s\n", source.Source, source.State, source.Backends, last, cmp.Or(strings.Join(source.Models, ","), "-"))
	}
	if problems := discoveryProblems(s); len(problems) > 0 {
		fmt.Fprintf(w, "\n%s\n", strings.Join(problems, "\n"))
	}
}

// discoveryProblems returns a line if the node lacks backends, and one for each fault of a source.
func discoveryProblems(s *proxy.Status) []string {
	var lines []string
	if s.NotReady != "" {
		lines = append(lines, s.Node+" is not ready: "+s.NotReady)
	}
	for _, source := range s.Discovery {
		if source.Error != "" {
			lines = append(lines, source.Source+": "+source.Error)
		}
		if source.BorrowedFrom != "" {
			lines = append(lines, source.Source+": the list of "+source.BorrowedFrom+" is used until the source answers")
		}
	}
	return lines
}
