package main

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"

	"kvca/proxy"
)

// writeGroups prints the groups of each model side by side, if there are any.
func writeGroups(w io.Writer, s *proxy.Status) {
	if len(s.Groups) > 0 {
		fmt.Fprintln(w, "\nGROUP\tMODEL\tSHARE\tIN SERVICE\tBACKENDS")
	}
	for i := range s.Groups {
		g := &s.Groups[i]
		share := fmt.Sprintf("%g%%", g.SharePercent)
		if g.Rest {
			share += " (rest)"
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%d of %d\t%s\n",
			cmp.Or(g.Group, "(none)"), g.Model, share, g.Eligible, g.Backends, someOfGroup(s, g))
	}
	writeTrials(w, s.Groups)
}

// someOfGroup names the first backends of a group.
func someOfGroup(s *proxy.Status, g *proxy.GroupStatus) string {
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
