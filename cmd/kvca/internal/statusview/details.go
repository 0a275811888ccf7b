package statusview

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"kvca/proxy"
	"kvca/proxy/kvlookup"
	"kvca/router"
	"kvca/state"
)

// details adds the router's internals.
func (p *page) details(s *proxy.Status) {
	p.shares(s)
	p.room(s)
	p.roles(s)
	p.links(s)
	p.table("BACKEND\tOWNER\tGENERATION\tNOVEL\tENGINE\tURL\tMODELS", rowsOf(s.Backends, func(b *proxy.BackendStatus) string {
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

// links adds the block map and the reservations, and how they are kept in step with each member's.
func (p *page) links(s *proxy.Status) {
	m, r := &s.BlockMap, &s.Reservations
	p.paragraph()
	p.text("block map: %d blocks, %d locations, %.1f of %.1f MiB, %d expired, %d evicted",
		m.Blocks, m.Locations, mebibytes(m.Bytes), mebibytes(m.MaxBytes), m.Expired, m.Evicted)
	p.text("reservations: %d held, %d granted, %d refused, %d degraded", r.Held, r.Granted, r.Refused, r.Degraded)
	rows := rowsOf(s.Members, func(m *state.Member) string { return linkRow(m, s.Divergence) })
	p.limitedTable("MEMBER\tRTT\tLAG\tDIVERGED\tOWNED\tLOAD\tCLIENTS", rows, len(rows), "members")
}

// linkRow formats a member. Latencies are shown only if its link is up.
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

// capacities adds what the router knows of each backend, and from where. Nodes up to 0.2.0 tell none of it.
func (p *page) capacities(s *proxy.Status) {
	if !slices.ContainsFunc(s.Backends, func(b proxy.BackendStatus) bool { return b.Capacity.Kind.From != "" }) {
		return
	}
	p.table("CAPACITY OF\tCACHE\tTOKENS\tSLOTS\tSHARED CONTEXT\tMODEL'S PREFILL TOKENS/S\tLOADED", rowsOf(s.Backends, func(b *proxy.BackendStatus) string {
		c := &b.Capacity
		loaded := router.Sourced[string]{Value: cmp.Or(strings.Join(c.Loaded.Value, ","), "none"), From: c.Loaded.From}
		return strings.Join([]string{
			b.ID, withOrigin(c.Kind), withOrigin(c.Tokens), withOrigin(c.Slots), withOrigin(c.SharedContext), withOrigin(c.Prefill), withOrigin(loaded),
		}, "\t")
	}))
}

func withOrigin[T any](s router.Sourced[T]) string {
	if s.From == "" {
		return unknown
	}
	return fmt.Sprintf("%v (%s)", s.Value, s.From)
}

// ranks adds the backends that have data-parallel ranks, if there are any.
func (p *page) ranks(s *proxy.Status) {
	p.table("RANKS OF\tRANKS\tCACHE TOKENS EACH\tREQUESTS ON EACH", rowsOf(s.Backends, func(b *proxy.BackendStatus) string {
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
			p.text("  the tokenizer's folder is not used: %s", local)
		}
	}
	p.table("SOURCE\tRANK\tBY\tSTATE\tBLOCKS\tBLOCK SIZE\tPROBLEM", rowsOf(x.Sources, func(o *kvlookup.Source) string {
		return fmt.Sprintf("%s\t%d\t%s\t%s\t%d\t%d\t%s", o.Backend, o.Rank, o.By, o.State, o.Blocks, o.BlockSize, cmp.Or(o.Problem, "-"))
	}))
}
