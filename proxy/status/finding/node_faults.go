package finding

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
	"unicode"

	"kvca/internal/logbuffer"
	"kvca/proxy/status/backendstats"
)

// certificateFaults has one finding for all nodes that share a certificate. An invalid one comes
// before one that expires soon.
func certificateFaults(f *Fleet) []Finding {
	var all sharedFindings
	for _, node := range slices.Sorted(maps.Keys(f.NodeFaults)) {
		for _, c := range f.NodeFaults[node].Certificates {
			all.add(node, describeCertificate(c))
		}
	}
	found := all.list(func(nodes []string) string { return "On " + listSome(nodes) + ", " })
	order := []string{InvalidCertificate, ExpiringCertificate}
	slices.SortStableFunc(found, func(a, b Finding) int { return slices.Index(order, a.Kind) - slices.Index(order, b.Kind) })
	return found
}

// describeCertificate returns a finding whose Problem is to follow "On NODE,". Its advice names no
// flag, since that would get the note about a restart.
func describeCertificate(c backendstats.CertificateFault) Finding {
	f := Finding{
		Kind:   InvalidCertificate,
		Cost:   "New connections to that port are rejected by their clients or peers.",
		Advice: "Renew the certificate, and replace its files. A node loads them within seconds, without a restart.",
	}
	verb := "expired"
	switch {
	case c.IsEarly:
		verb = "becomes valid only"
		f.Advice = "Correct the node's clock, or put a valid certificate into its files."
	case !c.IsExpired:
		verb = "expires"
		f.Kind = ExpiringCertificate
		f.Cost = "After that, new connections to that port are rejected by their clients or peers."
	}
	f.Problem = fmt.Sprintf("the certificate of %s, or one of its chain, %s at %s.", printable(c.Flag), verb, c.Time.UTC().Format(time.RFC3339))
	return f
}

// lostOutputs has one finding for each output that any node loses.
func lostOutputs(f *Fleet) []Finding {
	return slices.Concat(
		lostOutput(f, "Lines of the access log", func(n backendstats.NodeFaults) logbuffer.Loss { return n.AccessLog }, Finding{
			Kind:   LostAccessLog,
			Cost:   "Those requests were served, but they are missing from bills and audits that use that log.",
			Advice: "Free some space on its disk, restart the program that reads it, or lower --access-log-ratio.",
		}),
		lostOutput(f, "Lines of the log", func(n backendstats.NodeFaults) logbuffer.Loss { return n.Log }, Finding{
			Kind:   LostLog,
			Cost:   "Requests are served, but the log may lack the cause of a failure.",
			Advice: "Check the disk or the program that takes the node's standard error. If that program has ended, restart the node with it.",
		}),
		lostOutput(f, "Spans", func(n backendstats.NodeFaults) logbuffer.Loss { return n.Traces }, Finding{
			Kind:   LostTraces,
			Cost:   "Requests are served, but their traces are missing or incomplete.",
			Advice: "Check that the collector runs, keeps up, and takes OTLP over HTTP at the configured address, usually on port 4318. If it is overloaded, lower --trace-ratio.",
		}),
	)
}

// lostOutput returns found with its Problem, or nothing if no node has a loss. It gives the cause
// of the first node.
func lostOutput(f *Fleet, what string, lossOf func(backendstats.NodeFaults) logbuffer.Loss, found Finding) []Finding {
	var nodes []string
	var count int64
	for node, faults := range f.NodeFaults {
		if loss := lossOf(faults); loss.Count > 0 {
			nodes = append(nodes, node)
			count += loss.Count
		}
	}
	if len(nodes) == 0 {
		return nil
	}
	slices.Sort(nodes)
	found.Problem = fmt.Sprintf("%s are lost on %s, %d recently: %s.", what, listSome(nodes), count, printable(lossOf(f.NodeFaults[nodes[0]]).Cause))
	return []Finding{found}
}

// printable shortens a text from a peer or a collector, and removes what could control a terminal.
func printable(text string) string {
	return fmt.Sprintf("%.200s", strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return ' '
		}
		return r
	}, text))
}
