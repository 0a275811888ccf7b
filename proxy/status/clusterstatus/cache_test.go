package clusterstatus

import (
	"strings"
	"testing"
	"time"

	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/tables"
	"kvca/router/ticket"
	"kvca/state/blockmap"
	"kvca/state/ledger"
)

func TestAdviceAssumesCPUOffloadingOnlyIfItIsReported(t *testing.T) {
	const gpuTokens = 10_000
	for _, c := range []struct {
		kind          fleet.CacheKind
		learnedTokens int64
		want          string
	}{
		{fleet.CacheBlocks, gpuTokens, "Turn on CPU offloading in the engines, or add engines."},
		{fleet.CacheBlocks, 3 * gpuTokens, "Turn on or enlarge CPU offloading in the engines, or add engines."},
		{fleet.CacheTiers, 3 * gpuTokens, "Enlarge the engines' CPU cache, or add engines."},
	} {
		blocks, err := blockmap.New(blockmap.Config{MaxBytes: 16 << 20, TTL: time.Hour})
		if err != nil {
			t.Fatal(err)
		}
		r, err := router.New(router.DefaultConfig(), tables.LocalLoads(ledger.New(), "node"), blocks)
		if err != nil {
			t.Fatal(err)
		}
		b, err := r.Add("gpu-1")
		if err != nil {
			t.Fatal(err)
		}
		b.Describe(fleet.Capacity{Kind: fleet.Sourced[fleet.CacheKind]{Value: c.kind, From: fleet.FromEngine}, GPUTokens: gpuTokens})
		r.SetLearnedCache(b.Number, c.learnedTokens)
		s := Sources{Router: r}
		if got := s.evictionRemedy("m", []*fleet.Backend{b}, new(ticket.Account)); !strings.HasSuffix(got, c.want) {
			t.Errorf("%s with %d learned tokens: got %q, want %q", c.kind, c.learnedTokens, got, c.want)
		}
	}
}
