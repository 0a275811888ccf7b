package clusterstatus

import (
	"strings"
	"testing"
	"time"

	"kvca/router"
	"kvca/state/blockmap"
	"kvca/state/ledger"
)

func TestAdviceTakesOnlyAReportedTierForCertain(t *testing.T) {
	const gpuTokens = 10_000
	for _, c := range []struct {
		kind          router.CacheKind
		learnedTokens int64
		want          string
	}{
		{router.CacheBlocks, gpuTokens, "Give the engines a CPU tier, or add engines."},
		{router.CacheBlocks, 3 * gpuTokens, "Give the engines a CPU tier or a larger one, or add engines."},
		{router.CacheTiers, 3 * gpuTokens, "Make the engines' CPU tier larger, or add engines."},
	} {
		blocks, err := blockmap.New(blockmap.Config{MaxBytes: 16 << 20, TTL: time.Hour})
		if err != nil {
			t.Fatal(err)
		}
		r, err := router.New(router.DefaultConfig(), router.LocalLoads(ledger.New(), "node"), blocks)
		if err != nil {
			t.Fatal(err)
		}
		b, err := r.Add("gpu-1")
		if err != nil {
			t.Fatal(err)
		}
		b.Describe(router.Capacity{Kind: router.Sourced[router.CacheKind]{Value: c.kind, From: router.FromEngine}, GPUTokens: gpuTokens})
		r.SetLearnedCache(b.Slot, c.learnedTokens)
		s := Sources{Router: r}
		if got := s.evictionRemedy("m", []*router.Backend{b}, new(router.Account)); !strings.HasSuffix(got, c.want) {
			t.Errorf("%s with %d learned tokens: got %q, want %q", c.kind, c.learnedTokens, got, c.want)
		}
	}
}
