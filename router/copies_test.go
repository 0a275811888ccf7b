package router

import (
	"context"
	"fmt"
	"testing"
	"time"

	"kvca/state/blockmap"
	"kvca/state/ledger"
	"kvca/state/ring"
)

// interruptedLoads runs a function once, between a request's walk and its reservation.
type interruptedLoads struct {
	Loads
	interrupt func()
}

func (l *interruptedLoads) Reserve(ctx context.Context, o *ledger.Order) ledger.Grant {
	if interrupt := l.interrupt; interrupt != nil {
		l.interrupt = nil
		interrupt()
	}
	return l.Loads.Reserve(ctx, o)
}

func TestCopyThatOvertakesOnLoneNodeSharesBackend(t *testing.T) {
	blocks, err := blockmap.New(blockmap.Config{MaxBytes: blockmap.MinBytes, TTL: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	book := ledger.New()
	loads := &interruptedLoads{Loads: LocalLoads(book, "node")}
	r, err := New(DefaultConfig(), loads, blocks)
	if err != nil {
		t.Fatal(err)
	}
	members := make([]*Backend, 4)
	for i := range members {
		members[i], err = r.Add(fmt.Sprint("b", i))
		if err != nil {
			t.Fatal(err)
		}
		members[i].SetStanding(Available)
	}
	route := func(lastBlock uint64) string {
		req := &Request{Model: "m", Bytes: 64 * 512}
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
