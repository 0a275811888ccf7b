package main

import (
	"cmp"
	"fmt"
	"io"

	"kvca/proxy"
)

// writeShares prints each tenant's share of the slots beside what it is due.
func writeShares(w io.Writer, s *proxy.Status) {
	var shares []proxy.SlotShare
	if s.Queue.Shares != nil {
		shares = *s.Queue.Shares
		fmt.Fprintln(w, "\nSLOTS OF\tTENANT\tCLASS\tWEIGHT\tRESERVED\tHELD\tWAITING\tSHARE\tDUE")
	}
	for _, t := range shares {
		slots, of := float64(max(t.Slots, 1)), t.Model
		if t.Group != "" {
			of += " (" + t.Group + ")"
		}
		fmt.Fprintf(w, "%s\t%s\t%d\t%g\t%d\t%d of %d\t%d\t%.0f%%\t%.0f%%\n",
			of, cmp.Or(t.Tenant, "-"), t.Class, t.Weight, t.Reserved, t.Held, t.Slots, t.Waiting, 100*float64(t.Held)/slots, 100*t.Due/slots)
	}
	if s.Queue.Problem != "" {
		fmt.Fprintf(w, "\n%s\n", s.Queue.Problem)
	}
}
