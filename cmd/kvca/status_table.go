package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"text/tabwriter"

	"kvca/proxy"
	"kvca/proxy/backend"
	"kvca/state"
)

func fetchStatus(ctx context.Context, admin adminClient) (*proxy.Status, []byte, error) {
	raw, err := admin.call(ctx, http.MethodGet, "/cluster/status", nil)
	if err != nil {
		return nil, nil, err
	}
	s := new(proxy.Status)
	if err := readAnswer(raw, s); err != nil {
		return nil, nil, err
	}
	return s, raw, nil
}

// The titles of the tables.
const (
	memberTitles  = "MEMBER\tSTATE\tREADY\tVERSION\tLINK\tRTT\tLAG\tDIVERGED\tOWNED\tLOAD\tADDRESS\tCLIENTS"
	backendTitles = "BACKEND\tHEALTH\tOWNER\tGENERATION\tACTIVE\tNOVEL\tRUNNING\tBACKLOG\tKV\tENGINE\tMODELS\tURL"
)

// writeStatus prints the node and its findings, then the tables, each with its problems.
func writeStatus(out io.Writer, s *proxy.Status) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	m, r := &s.BlockMap, &s.Reservations
	fmt.Fprintf(w, "node\t%s\n", s.Node)
	fmt.Fprintf(w, "cluster\t%s\n", s.Cluster)
	fmt.Fprintf(w, "version\t%s\n", s.Version)
	fmt.Fprintf(w, "ready\t%s\n", yesNo(s.Ready))
	fmt.Fprintf(w, "block map\t%d blocks, %d locations, %.1f of %.1f MiB, %d expired, %d evicted\n",
		m.Blocks, m.Locations, mebibytes(m.Bytes), mebibytes(m.MaxBytes), m.Expired, m.Evicted)
	fmt.Fprintf(w, "reservations\t%d held, %d granted, %d refused, %d degraded\n", r.Held, r.Granted, r.Refused, r.Degraded)
	if s.Queue.Waiting > 0 {
		fmt.Fprintf(w, "queue\t%d waiting in this node for a free slot\n", s.Queue.Waiting)
	}
	writeMemberProblems(w, s)
	writeUnhealthy(w, s)
	writeFindings(w, s)
	writeGroups(w, s)
	writeLastMinute(w, s)
	fmt.Fprintln(w, "\n"+memberTitles)
	for i := range s.Members {
		fmt.Fprintln(w, memberRow(&s.Members[i], s.Divergence))
	}
	fmt.Fprintln(w, "\n"+backendTitles)
	for i := range s.Backends {
		fmt.Fprintln(w, backendRow(&s.Backends[i]))
	}
	for _, why := range backendProblems(s) {
		fmt.Fprintf(w, "\n%s", why)
	}
	fmt.Fprintln(w)
	writeDiscovery(w, s)
	writePicker(w, s)
	writeShares(w, s)
	writeSessions(w, &s.Sessions)
	writeCapacities(w, s)
	writeRoles(w, s)
	writeIndex(w, s)
	for _, m := range s.Members {
		if m.Fallback != "" {
			fmt.Fprintf(w, "\n%s is alive but has no link (fallback: %s): check --link and the firewall\n", m.Name, m.Fallback)
		}
		if m.Differs != "" {
			fmt.Fprintf(w, "\n%s has other settings: %s\n", m.Name, m.Differs)
		}
	}
	return w.Flush()
}

// writeMemberProblems counts the members that have failed, and those with other settings, if there are any.
func writeMemberProblems(w io.Writer, s *proxy.Status) {
	var failed, differing int
	for _, m := range s.Members {
		switch {
		case m.State == "suspect", m.State == "dead":
			failed++
		case m.State == "alive" && m.Differs != "":
			differing++
		}
	}
	if failed > 0 {
		fmt.Fprintf(w, "members\t%d of %d are suspect or dead: see their table below\n", failed, len(s.Members))
	}
	if differing > 0 {
		fmt.Fprintf(w, "settings\tdiffer on %d of %d members: see the last lines\n", differing, len(s.Members))
	}
}

// writeRoles prints the backends that take part in split requests, if any has a role.
func writeRoles(w io.Writer, s *proxy.Status) {
	hasRole := func(b proxy.BackendStatus) bool { return b.Role == "prefill" || b.Role == "decode" }
	if !slices.ContainsFunc(s.Backends, hasRole) {
		return
	}
	fmt.Fprintln(w, "\nBACKEND\tROLE\tTRANSFER\tENGINE VERSION\tIN EFFECT")
	for _, b := range s.Backends {
		if hasRole(b) || b.KVTransfer != "" {
			fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\n", b.ID, b.Role, cmp.Or(b.KVTransfer, "-"), cmp.Or(b.EngineVersion, "-"), yesNo(len(b.RoleWaitsFor) == 0))
		}
	}
}

// writeIndex prints the KV index and its sources, unless it is disabled.
func writeIndex(w io.Writer, s *proxy.Status) {
	x := &s.Index
	if len(x.Sources) == 0 && (x.Status == "disabled" || x.Status == "") {
		return
	}
	fmt.Fprintf(w, "\nprecise index\t%s, %d entries, %.1f of %.1f MiB\n", x.Status, x.Entries, mebibytes(x.Bytes), mebibytes(x.MaxBytes))
	for _, t := range x.Tokenizers {
		fmt.Fprintf(w, "tokens of %s\t%s\n", t.Model, cmp.Or(t.Way, t.Problem))
		if local := t.Ways["local"]; strings.HasPrefix(local, "mismatch") {
			fmt.Fprintf(w, "\tthe tokenizer's folder is not used: %s\n", local)
		}
	}
	for _, model := range x.Distrusted {
		fmt.Fprintf(w, "tokens of %s\tpredictions were wrong: the block map decides for a while\n", model)
	}
	for _, model := range x.Lost {
		fmt.Fprintf(w, "cache of %s\tits KV events have stopped: the block map decides\n", model)
	}
	fmt.Fprintln(w, "\nSOURCE\tRANK\tBY\tSTATE\tBLOCKS\tBLOCK SIZE\tPROBLEM")
	for _, o := range x.Sources {
		fmt.Fprintf(w, "%s\t%d\t%s\t%s\t%d\t%d\t%s\n", o.Backend, o.Rank, o.By, o.State, o.Blocks, o.BlockSize, cmp.Or(o.Problem, "-"))
	}
}

// memberRow formats a member. Latencies are shown only if its link is up.
func memberRow(m *state.Member, divergence map[string]int64) string {
	cells := []string{m.Name, m.State, yesNo(m.Ready), cmp.Or(m.Version, "-"), m.Link, "-", "-", "-"}
	if m.Link == "up" {
		cells[5], cells[6] = fmt.Sprintf("%.2f ms", m.RTTMS), fmt.Sprintf("%.0f ms", m.LagMS)
	}
	if n, compared := divergence[m.Name]; compared && m.Link != "self" {
		cells[7] = fmt.Sprint(n)
	}
	if m.Dirty {
		cells[7] += " dirty"
	}
	return strings.Join(append(cells, fmt.Sprint(m.Owned), fmt.Sprint(m.Held), cmp.Or(m.Address, "-"), m.Client), "\t")
}

// backendRow formats a backend, naming peers that disagree about its health.
func backendRow(b *proxy.BackendStatus) string {
	health, url := b.Health, b.URL
	for _, peer := range slices.Sorted(maps.Keys(b.Peers)) {
		if seen := b.Peers[peer]; seen != b.Health {
			health += ", " + peer + ": " + seen
		}
	}
	if b.Learned {
		url += " (learned)"
	}
	return fmt.Sprintf("%s\t%s\t%s\t%d\t%d\t%d\t%.0f\t%.0f\t%.0f%%\t%s\t%s\t%s", b.ID, health, b.Owner, b.Generation,
		b.Active, b.NovelBlocks, b.Running, b.Waiting, 100*b.KVUsage, cmp.Or(b.Engine, "-"), strings.Join(b.Models, ","), url)
}

// backendProblems returns a line for each backend that gets no requests, or whose role waits.
func backendProblems(s *proxy.Status) (list []string) {
	for i := range s.Backends {
		if why := backendProblem(&s.Backends[i]); why != "" {
			list = append(list, why)
		}
		if b := &s.Backends[i]; b.TransfersPaused {
			list = append(list, b.ID+" gets no prefill legs, because its transfers fail: check its NIXL connector and side channel")
		}
		if b := &s.Backends[i]; len(b.RoleWaitsFor) > 0 {
			list = append(list, fmt.Sprintf("the role %s of %s waits for members that don't know it: %s", b.Role, b.ID, strings.Join(b.RoleWaitsFor, ", ")))
		}
	}
	return list
}

// backendProblem says why a backend gets no requests. It returns "" if it is fine or draining.
func backendProblem(b *proxy.BackendStatus) string {
	switch {
	case b.Standing == "broken":
		return fmt.Sprintf("%s is paused by its breaker: too many requests in a row failed", b.ID)
	case b.Reason == backend.ReasonFailing:
		return fmt.Sprintf("%s is failing: %s", b.ID, b.LastError)
	case b.Reason == backend.ReasonKeyRefused:
		return fmt.Sprintf("%s wants another key: %s", b.ID, b.LastError)
	case b.Health == "healthy", b.Health == "draining", b.LastError == "":
		return ""
	}
	return fmt.Sprintf("%s is %s: %s", b.ID, b.Health, b.LastError)
}

func mebibytes(n int64) float64 { return float64(n) / (1 << 20) }
