package proxy

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"kvca/proxy/status/accounting"
	"kvca/router/fleet"
	"kvca/router/ticket"
)

// cachesNothing counts a token for each four bytes of the body. details are the further members of its usage.
func cachesNothing(details string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		bytes, _ := io.Copy(io.Discard, r.Body)
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprintf(w, `{"choices":[{"message":{"content":"fine"},"finish_reason":"stop"}],"usage":{"prompt_tokens":%d,"completion_tokens":1%s}}`, bytes/4, details)
	}
}

const noneCached = `,"prompt_tokens_details":{"cached_tokens":0}`

// cacheWindow is the age from which a node is not called young.
const cacheWindow = 10 * time.Minute

// cacheOverview returns the answer of GET /cache.
func (f *virtualFleet) cacheOverview() (o accounting.CacheOverview) {
	time.Sleep(time.Second) // a request is counted after its answer
	w := httptest.NewRecorder()
	(&AdminConfig{Proxy: f.proxy}).serveCache(w, httptest.NewRequest(http.MethodGet, "/cache", nil))
	f.must(json.Unmarshal(w.Body.Bytes(), &o))
	return o
}

// wantCacheLine checks the only model's text, and the words of its only remedy. cause is "" for no remedy.
func (f *virtualFleet) wantCacheLine(text string, cause ticket.MissCause, remedy string) {
	f.Helper()
	o := f.cacheOverview()
	if len(o.Models) != 1 {
		f.Fatalf("want one model: %+v", o)
	}
	m := o.Models[0]
	hasRemedy := len(m.Remedies) == 1 && m.Remedies[0].Cause == cause && strings.Contains(m.Remedies[0].Text, remedy)
	if m.Text != text || cause != "" && !hasRemedy || cause == "" && len(m.Remedies) > 0 {
		f.Errorf("got %q with %+v,\nwant %q with %q for %q", m.Text, m.Remedies, text, remedy, cause)
	}
}

func TestCacheLineNamesTheCauseAndItsRemedy(t *testing.T) {
	opening, question := long(1, 20_000), long(2, 10_000)
	turns := func(f *virtualFleet, between func()) {
		time.Sleep(cacheWindow)
		f.want(f.ask(chatPath, chat(opening)), 200)
		between()
		f.want(f.ask(chatPath, chat(opening, "fine", question)), 200)
	}
	const allows = "0 % of prompt tokens cached, of 40 % that the traffic allows. "
	atBothDoors(t, "evicted", func(f *virtualFleet) {
		f.add("a", cachesNothing(noneCached))
		turns(f, func() { f.want(f.ask("/v1/embeddings", `{"model":"m","input":"`+question+`"}`), 200) })
		f.wantCacheLine(allows+"Missed: 40 % evicted.", ticket.MissEvicted, "report it. The caches are too small")
	})
	inVirtualFleet(t, "slots", func(f *virtualFleet) {
		f.add("a", cachesNothing(noneCached))
		turns(f, func() {
			f.facts("a").Describe(fleet.Capacity{Kind: fleet.Sourced[fleet.CacheKind]{Value: fleet.CacheSlots, From: fleet.FromEngine}})
		})
		f.wantCacheLine(allows+"Missed: 40 % evicted.", ticket.MissEvicted, "--parallel")
	})
	inVirtualFleet(t, "lost", func(f *virtualFleet) {
		f.add("a", cachesNothing(noneCached))
		turns(f, func() {
			f.add("b", cachesNothing(noneCached))
			f.must(f.pool.Drain("a"))
		})
		f.wantCacheLine(allows+"Missed: 40 % lost by an engine.", ticket.MissLost, "restarted")
	})
	inVirtualFleet(t, "elsewhere", func(f *virtualFleet) {
		f.must(f.router.SetPolicies("round-robin", nil))
		f.add("a", cachesNothing(noneCached))
		f.add("b", cachesNothing(noneCached))
		turns(f, func() {})
		f.wantCacheLine(allows+"Missed: 40 % on another engine.", ticket.MissElsewhere, "--policy cost")
	})
	inVirtualFleet(t, "forgotten", func(f *virtualFleet) {
		f.must(f.router.SetPolicies("round-robin", nil))
		f.add("a", cachesNothing(noneCached))
		f.add("b", cachesNothing(noneCached))
		turns(f, func() { f.blocks.RemoveExpired(48*time.Hour, 1<<20) })
		f.wantCacheLine(allows+"Missed: 40 % on another engine.", ticket.MissElsewhere, "longer --ttl")
	})
	inVirtualFleet(t, "no counts", func(f *virtualFleet) {
		f.add("a", cachesNothing(""))
		turns(f, func() {})
		f.wantCacheLine("1 of 1 follow-ups went to the engine of their previous request. Its engines report no cached tokens.", "", "")
	})
	inVirtualFleet(t, "changed", func(f *virtualFleet) {
		f.add("a", cachesNothing(noneCached))
		time.Sleep(cacheWindow)
		for minute, body := range []string{chat(opening), chat(opening, "fine", question)} {
			f.want(f.ask(chatPath, strings.Replace(body, `[`, fmt.Sprintf(`[{"role":"system","content":"It is 12:0%d."},`, minute), 1)), 200)
		}
		f.wantCacheLine("Too few prompts share a prefix with an earlier one to judge the caches: 0 of 12565 prompt tokens cached. Changed prompts cost another 40 %.", ticket.MissChanged, "--drop-system-line")
	})
}

func TestYoungNodeSaysThatEarlierPromptsCountAsNew(t *testing.T) {
	inVirtualFleet(t, "a long prompt", func(f *virtualFleet) {
		f.add("a", cachesNothing(noneCached))
		time.Sleep(2 * time.Minute)
		f.want(f.ask(chatPath, chat(long(1, 20_000))), 200)
		if text := f.cacheOverview().Models[0].Text; !strings.Contains(text, "KVCA started 2m") {
			f.Errorf("got %q", text)
		}
	})
}

func TestUncacheableRequestsCountInNoHitRate(t *testing.T) {
	inVirtualFleet(t, "beside a chat", func(f *virtualFleet) {
		e := f.add("a", chatAnswer)
		f.want(f.ask(chatPath, chat("hi")), 200)
		e.answer(cachesNothing(noneCached))
		f.want(f.ask("/v1/embeddings", `{"model":"m","input":"`+long(1, 4000)+`"}`), 200)
		f.want(f.ask("/v1/rerank", `{"model":"m","query":"q","documents":["`+long(2, 4000)+`"]}`), 200)
		f.want(f.ask(chatPath, chatWith(`"prompt_logprobs":1,`)), 200)
		f.wantCacheLine("Too little traffic to judge: 60 of 100 prompt tokens cached.", "", "")
		minute, _ := f.proxy.backendStats.LastMinute()
		for name, share := range map[string]*float64{"total": f.proxy.env.Accounts.Overview(nil).Total.CachedShare, "backend": new(minute["a"]).Figures().CachedShare} {
			if share == nil || *share != 0.6 {
				f.Errorf("the hit rate of the %s is not 0.6", name)
			}
		}
	})
}
