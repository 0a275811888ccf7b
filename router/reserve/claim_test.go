package reserve_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/router/reserve"
	"kvca/router/tables"
	"kvca/state/blockmap"
	"kvca/state/ledger"
	"kvca/state/ring"
)

// interruptedLoads runs a function once, between a request's block map lookup and its reservation.
type interruptedLoads struct {
	tables.Loads
	interrupt func()
}

func (l *interruptedLoads) Reserve(ctx context.Context, o *ledger.Order) ledger.Grant {
	if interrupt := l.interrupt; interrupt != nil {
		l.interrupt = nil
		interrupt()
	}
	return l.Loads.Reserve(ctx, o)
}

func TestOvertakingRequestWithTheSamePrefixSharesTheBackend(t *testing.T) {
	blocks, err := blockmap.New(blockmap.Config{MaxBytes: blockmap.MinBytes, TTL: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	book := ledger.New()
	loads := &interruptedLoads{Loads: tables.LocalLoads(book, "node")}
	r, err := router.New(router.DefaultConfig(), loads, blocks)
	if err != nil {
		t.Fatal(err)
	}
	members := make([]*fleet.Backend, 4)
	for i := range members {
		members[i], err = r.Add(fmt.Sprint("b", i))
		if err != nil {
			t.Fatal(err)
		}
		members[i].SetStanding(fleet.Available)
	}
	route := func(lastBlock uint64) string {
		req := &query.Request{Model: "m", Bytes: 64 * 512}
		for i := range uint64(63) {
			req.Chain = append(req.Chain, ring.Mix(i))
		}
		req.Chain = append(req.Chain, lastBlock)
		ticket, err := r.Route(t.Context(), req, members)
		if err != nil {
			t.Fatal(err)
		}
		return ticket.Backend.ID
	}
	var first string
	loads.interrupt = func() { first = route(1) }
	if second := route(2); second != first || book.Held() != 2 {
		t.Errorf("the copies went to %s and %s with %d reservations, want one backend and 2", first, second, book.Held())
	}
}

// claimCounter is a fake cluster in which every claim on a prompt is the first one.
type claimCounter struct {
	tables.Loads
	claims int
	waits  func(placed func() bool) // may be nil
}

func (c *claimCounter) HasPeers() bool { return true }

func (c *claimCounter) Claim(_ context.Context, _ []uint64, placed func() bool) []uint32 {
	c.claims++
	if c.waits != nil {
		c.waits(placed)
	}
	return nil
}

func (c *claimCounter) ReserveUpTo(ctx context.Context, o *ledger.Order, _ int64, _ func()) (ledger.Grant, bool) {
	return c.Reserve(ctx, o), true
}

// newClaimRig returns a router in that cluster, its backends, and a large unknown prompt.
func newClaimRig(t *testing.T, cfg router.Config, cluster *claimCounter) (*router.Router, []*fleet.Backend, *query.Request) {
	blocks, err := blockmap.New(blockmap.Config{MaxBytes: blockmap.MinBytes, TTL: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	cluster.Loads = tables.LocalLoads(ledger.New(), "node")
	r, err := router.New(cfg, cluster, blocks)
	if err != nil {
		t.Fatal(err)
	}
	members := make([]*fleet.Backend, 3)
	for i := range members {
		members[i], _ = r.Add(fmt.Sprint("b", i))
		members[i].SetStanding(fleet.Available)
	}
	req := &query.Request{Model: "m", Bytes: 64 * 512}
	for i := range uint64(64) {
		req.Chain = append(req.Chain, ring.Mix(i))
	}
	return r, members, req
}

func TestDuplicatePromptWaitsNoLongerThanMaxClaimTime(t *testing.T) {
	var now time.Duration
	cfg := router.DefaultConfig()
	cfg.Now = func() time.Duration { return now }
	r, members, req := newClaimRig(t, cfg, &claimCounter{waits: func(placed func() bool) {
		for now < time.Minute && !placed() {
			now += time.Millisecond
		}
	}})
	if _, err := r.Route(t.Context(), req, members); err != nil || now != reserve.MaxClaimTime+time.Millisecond {
		t.Errorf("error %v after a wait of %v, want one of %v", err, now, reserve.MaxClaimTime)
	}
}

func TestOnlyARetrySkipsItsClaim(t *testing.T) {
	for name, want := range map[string]int{"excluded": 1, "tried": 0} {
		cluster := new(claimCounter)
		r, members, req := newClaimRig(t, router.DefaultConfig(), cluster)
		why := "tried before"
		if name == "tried" {
			req.Tried = members[:1]
		} else {
			why = "avoided"
			req.Exclude(members[0], query.Exclusion{Why: why})
		}
		if _, err := r.Route(t.Context(), req, members); err != nil {
			t.Fatal(err)
		}
		explained, _ := r.Explain(req, members)
		if first := explained.Candidates[0]; cluster.claims != want || first.Eligible || first.Why != why {
			t.Errorf("%s: %d claims and %+v, want %d claims and %q", name, cluster.claims, first, want, why)
		}
	}
}
