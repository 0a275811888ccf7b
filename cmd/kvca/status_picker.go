package main

import (
	"fmt"
	"io"

	"kvca/proxy"
)

// writePicker writes why the endpoint picker has recently refused streams, if it has.
func writePicker(w io.Writer, s *proxy.Status) {
	if len(s.PickerRefusals) > 0 {
		fmt.Fprintln(w)
	}
	for _, line := range pickerProblems(s) {
		fmt.Fprintln(w, line)
	}
}

// pickerProblems returns a line for each reason for which the endpoint picker has refused streams.
func pickerProblems(s *proxy.Status) []string {
	var lines []string
	for _, r := range s.PickerRefusals {
		lines = append(lines, fmt.Sprintf("streams refused by the picker as %s: %d, the latest from %s: %s", r.Reason, r.Streams, r.From, r.Message))
	}
	return lines
}
