package router_test

import (
	"context"
	"fmt"
	"log"
	"strings"
	"time"

	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/router/tables"
	"kvca/state/blockmap"
	"kvca/state/cbr"
	"kvca/state/chain"
	"kvca/state/ledger"
)

// A chat's second turn goes to the backend that has answered its first.
func Example() {
	blocks, err := blockmap.New(blockmap.Config{MaxBytes: 16 << 20, TTL: 10 * time.Minute})
	if err != nil {
		log.Fatal(err)
	}
	r, err := router.New(router.DefaultConfig(), tables.LocalLoads(ledger.New(), "gw-1"), blocks)
	if err != nil {
		log.Fatal(err)
	}
	var backends []*fleet.Backend
	for _, id := range []string{"gpu-1", "gpu-2"} {
		b, err := r.Add(id)
		if err != nil {
			log.Fatal(err)
		}
		b.SetStanding(fleet.Available)
		backends = append(backends, b)
	}

	serve := func(phase cbr.Phase, prompt string) {
		var h chain.Hasher
		h.Reset(chain.Key{}, r.BlockSize())
		h.Write([]byte(prompt))
		req := &query.Request{Model: "llama", Phase: phase, Chain: h.Hashes(), Bytes: h.Bytes()}
		ticket, err := r.Route(context.Background(), req, backends)
		if err != nil {
			log.Fatal(err)
		}
		defer ticket.Close() // releases the load
		ticket.Begin()       // the backend has begun to answer, so it has the prompt
		d := ticket.Decision
		fmt.Printf("%s: %s, %d of %d blocks cached\n", d.Backend, d.Reason, d.MatchedBlocks, d.ChainBlocks)
	}

	document := strings.Repeat("A long document. ", 500)
	backends[0].SetBypass(1) // gpu-1 is busy
	serve(cbr.Bootstrap, document)
	backends[1].SetBypass(2) // gpu-2 is even busier, but has the document
	serve(cbr.FollowUp, document+strings.Repeat("A question. ", 50))
	// Output:
	// gpu-2: miss, 0 of 16 blocks cached
	// gpu-2: hit, 16 of 17 blocks cached
}
