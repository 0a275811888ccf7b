package accounting

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/router/ticket"
)

// typicalAccount has the 1,000 prompt tokens of answered.
var typicalAccount = ticket.Account{Cached: 600, New: 100, Evicted: 200, Elsewhere: 70, Lost: 30, Changed: 40, Counted: true, FollowUp: true, Kept: true}

func accounted(model string) Request {
	r := answered("a", model, time.Second)
	r.Account = typicalAccount
	return r
}

// unreported returns a follow-up that has moved to another engine, which reports no cached tokens.
func unreported(model string) Request {
	r := answered("a", model, time.Second)
	r.CachedTokens = -1
	r.Account = ticket.Account{FollowUp: true}
	return r
}

func embedding(model string) Request {
	r := answered("a", model, 0)
	r.CachedTokens = 100
	r.Uncacheable = true
	return r
}

func wantJSON(t *testing.T, got any, want string) {
	t.Helper()
	if text, err := json.Marshal(got); err != nil || string(text) != want {
		t.Errorf("got  %s (%v)\nwant %s", text, err, want)
	}
}

func TestCacheOverviewAddsUpPeersAndGuessesNothing(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		own, peer := NewBook(), NewBook()
		own.Count(accounted("m"))
		own.Count(unreported("silent"))
		own.Count(embedding("embedder"))
		peer.Count(accounted("m"))
		peer.Count(unreported("m"))
		for name, report := range map[string][]byte{"sums": peer.Report(), "steps": peer.CacheReport()} {
			o := own.CacheOverview(map[string][]byte{"peer": report}, false)
			if len(o.Models) != 2 || o.SavedTokens != 1200 || len(o.Lacks) > 0 {
				t.Fatalf("%s: %+v", name, o)
			}
			wantJSON(t, o.Models[0].CacheSums, `{"prompt_tokens":2000,"cached_tokens":1200,"new_tokens":200,"missed_tokens":{"evicted":400,"elsewhere":140,"lost":60},`+
				`"changed_tokens":80,"unreported_tokens":1000,"follow_ups":3,"follow_ups_kept":2}`)
			wantJSON(t, o.Models[1].CacheSums, `{"prompt_tokens":1000,"cached_tokens":null,"new_tokens":null,"missed_tokens":null,`+
				`"changed_tokens":null,"unreported_tokens":1000,"follow_ups":1,"follow_ups_kept":0}`)
		}
	})
}

func TestCacheSeriesHasTenMinutesOfAllNodes(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		own := NewBook()
		own.Count(accounted("m")) // its ring buffer entry is reused later
		own.Count(accounted("gone"))
		time.Sleep(cacheSteps*cacheStep + 3*time.Second)
		peer, first := NewBook(), time.Now().Truncate(cacheStep)
		own.Count(accounted("m"))
		peer.Count(accounted("m"))
		time.Sleep(10*time.Minute - time.Second)
		peer.Count(accounted("m"))

		o := own.CacheOverview(map[string][]byte{"peer": peer.CacheReport()}, true)
		if len(o.Models) != 1 || o.Models[0].PromptTokens != 3000 || o.SavedTokens != 3000 || o.WindowS != 600 {
			t.Fatalf("%+v", o)
		}
		series := o.Models[0].Series
		oldest, newest := series[0], series[len(series)-1]
		if oldest.AtMS != first.UnixMilli() || oldest.PromptTokens != 2000 || newest.AtMS != oldest.AtMS+600_000 || newest.PromptTokens != 1000 {
			t.Errorf("the series goes from %+v to %+v", oldest, newest)
		}
		time.Sleep(cacheStep)
		if o := own.CacheOverview(nil, true); len(o.Models) > 0 {
			t.Errorf("after ten minutes: %+v", o.Models)
		}
	})
}

func TestCacheOverviewCoversTheTimeOfItsOldestNode(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		peer := NewBook()
		time.Sleep(3 * time.Minute)
		own := NewBook()
		time.Sleep(time.Minute)
		for want, reports := range map[float64]map[string][]byte{
			60: nil, 240: {"peer": peer.Report()}, 600: {"earlier release": []byte(`{"cache":{"saved":0,"models":{}}}`)},
		} {
			if got := own.CacheOverview(reports, false).CoveredS; got != want {
				t.Errorf("got %v s, want %v", got, want)
			}
		}
	})
}

func TestCacheOverviewListsPeersWithoutAUsableReport(t *testing.T) {
	reports := map[string][]byte{
		"silent":   nil,
		"earlier":  []byte(`{"seconds":[]}`),
		"negative": []byte(`{"cache":{"models":{"m":[[-1]]}}}`),
		"huge":     []byte(`{"cache":{"models":{"m":[[9223372036854775807]]}}}`),
		"long":     []byte(`{"cache":{"models":{"m":[` + strings.Repeat("[1],", cacheSteps) + `[1]]}}}`),
		"later":    []byte(`{"cache":{"models":{"m":[[1,0,0,0,0,0,0,0,0,7]]}}}`),
	}
	o := NewBook().CacheOverview(reports, true)
	if !slices.Equal(o.Lacks, []string{"earlier", "huge", "long", "negative", "silent"}) || len(o.Models) != 1 || o.Models[0].PromptTokens != 1 {
		t.Errorf("%+v", o)
	}
}

func TestCacheAccountsAreBoundedAndLoseNoTokens(t *testing.T) {
	const models = maxCacheModels + 50
	b := NewBook()
	for i := range models {
		b.Count(accounted(fmt.Sprint(i, strings.Repeat("m", 10_000))))
	}
	report := b.CacheReport()
	o, sum := b.CacheOverview(map[string][]byte{"peer": report}, true), int64(0)
	for _, m := range o.Models {
		sum += m.PromptTokens
	}
	if len(b.caches) > maxCacheModels+1 || len(report) > maxReportBytes || len(o.Models) != maxListedModels || o.Models[maxListedModels-1].Model != Others || sum != 2*models*1000 {
		t.Errorf("%d accounts, a report of %d bytes, and %d rows with %d tokens", len(b.caches), len(report), len(o.Models), sum)
	}
}

func TestHitRatesLeaveOutEmbeddingsAndUnreportedPrompts(t *testing.T) {
	b := NewBook()
	b.Count(accounted("m"))
	b.Count(unreported("m"))
	b.Count(embedding("m"))
	b.Count(embedding("embedder"))
	o := b.Overview(nil)
	if share := o.Total.CachedShare; share == nil || *share != 0.6 || o.Total.CachedTokens != 800 || o.Models[1].CachedShare != nil {
		t.Errorf("%+v", o)
	}
	values, _ := scrape(t, b, Pair{"a", "idle"})
	for name, want := range map[string]float64{
		"kvca_tenant_cacheable_tokens_total m hit a": 600, "kvca_tenant_cacheable_tokens_total m miss a": 400, "kvca_tenant_cacheable_tokens_total embedder miss a": 0,
		"kvca_cache_prompt_tokens_total cached m": 600, "kvca_cache_prompt_tokens_total new m": 100, "kvca_cache_prompt_tokens_total evicted m": 200,
		"kvca_cache_prompt_tokens_total elsewhere m": 70, "kvca_cache_prompt_tokens_total lost m": 30, "kvca_cache_changed_tokens_total m": 40,
		"kvca_cache_follow_ups_total m kept": 1, "kvca_cache_follow_ups_total m moved": 1, "kvca_cache_prompt_tokens_total lost idle": 0,
	} {
		if got, has := values[name]; !has || got != want {
			t.Errorf("%s is %v (there: %t), want %v", name, got, has, want)
		}
	}
}
