package accounting

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/cmd/kvca/test/simtest"
	"kvca/proxy/status/observe"
)

// answered is a stream with 1,000 prompt tokens, of which 600 were cached, and 50 output tokens.
func answered(tenant, model string, firstToken time.Duration) Request {
	return Request{Computes: true, Record: &observe.Record{
		Tenant: tenant, Model: model, Began: time.Now(), Status: 200, Attempts: 1, End: observe.EndWhole,
		Streamed: true, FirstByte: firstToken, PromptTokens: 1000, CachedTokens: 600, OutputTokens: 50,
	}}
}

// scrape returns each series by its name and label values, such as "kvca_tenant_tokens_total a".
// The value of a histogram is its count. series is the total number of exposed lines.
func scrape(t *testing.T, b *Book, expected ...Pair) (values map[string]float64, series int) {
	t.Helper()
	var tenants, models []string
	for _, pair := range expected {
		models = append(models, pair.Model)
		tenants = append(tenants, pair.Tenant)
	}
	reg := prometheus.NewPedanticRegistry()
	reg.MustRegister(b.Collectors(Expected{func() []string { return tenants }, func(int) []Pair { return expected }, func() []string { return models }})...)
	families, err := reg.Gather()
	if err != nil {
		t.Fatal(err)
	}
	values = make(map[string]float64)
	for _, f := range families {
		for _, m := range f.Metric {
			name := f.GetName()
			for _, label := range m.Label {
				name += " " + label.GetValue()
			}
			values[name] = m.GetCounter().GetValue() + m.GetGauge().GetValue() + float64(m.GetHistogram().GetSampleCount())
			series++
			if h := m.Histogram; h != nil {
				series += len(h.Bucket) + 2
			}
		}
	}
	return values, series
}

func wantValues(t *testing.T, got, want map[string]float64) {
	t.Helper()
	for name, value := range want {
		if n, has := got["kvca_tenant_"+name]; !has || n != value {
			t.Errorf("%s is %v (there: %t), want %v", name, n, has, value)
		}
	}
}

func TestRequestsHaveOneResult(t *testing.T) {
	for name, c := range map[string]struct {
		record observe.Record
		want   Counter
	}{
		"a whole answer":                {observe.Record{Status: 200, End: observe.EndWhole}, Answered},
		"a 503":                         {observe.Record{Status: 503, Code: "no_backend"}, Failed},
		"a broken stream":               {observe.Record{Status: 200, Broken: true}, Failed},
		"no backend behind a comment":   {observe.Record{Status: 200, Code: "no_backend"}, Failed},
		"a limit":                       {observe.Record{Status: 429, Code: "rate_limit_exceeded"}, Refused},
		"a timeout behind a comment":    {observe.Record{Status: 200, Code: "queue_timeout"}, Refused},
		"an unknown model":              {observe.Record{Status: 404, Code: "model_not_found"}, Invalid},
		"an error event for a mistake":  {observe.Record{Status: 200, End: observe.EndRefused}, Invalid},
		"a client that left the queue":  {observe.Record{Status: observe.StatusClientGone}, Abandoned},
		"a client that left its stream": {observe.Record{Status: 200, Abandoned: true}, Abandoned},
	} {
		if got := ResultOf(&c.record); got != c.want {
			t.Errorf("%s is %s, want %s", name, resultNames[got], resultNames[c.want])
		}
	}
}

func TestTokensAreReportedOrEstimatedAndCountedOnce(t *testing.T) {
	b := NewBook()
	b.Count(answered("a", "m", time.Second))
	silent := answered("a", "m", time.Second)
	silent.PromptTokens = 20
	silent.PromptEstimated, silent.OutputEstimated = true, true
	b.Count(silent)
	stored := answered("a", "m", time.Second)
	stored.Computes = false
	stored.PromptTokens, stored.CachedTokens, stored.OutputTokens = -1, -1, -1
	b.Count(stored)
	values, _ := scrape(t, b)
	wantValues(t, values, map[string]float64{
		"prompt_tokens_total m a": 1000, "cached_tokens_total m a": 600, "output_tokens_total m a": 50, "estimated_tokens_total m a": 70,
		"tokens_total a": 1120, "requests_total m answered a": 3, "first_token_seconds m a": 2,
	})
}

func TestExpectedPairsBeginAtZero(t *testing.T) {
	values, _ := scrape(t, NewBook(), Pair{"a", "m"})
	wantValues(t, values, map[string]float64{"prompt_tokens_total m a": 0, "tokens_total a": 0, "requests_total m failed a": 0, "first_token_seconds m a": 0})
}

func TestSeriesAreBoundedAndNoTenantLosesTokens(t *testing.T) {
	// The limiter's metrics use the rest of the documented bound.
	const tenants, models, documentedBound = 5000, 10, 160_000 - 4*(MaxTenants+1)
	b := NewBook()
	for i := range MaxTenants + 100 {
		for m := range models {
			b.Count(answered(fmt.Sprint("t", i), fmt.Sprint("m", m), time.Second))
		}
	}
	values, series := scrape(t, b)
	if series > documentedBound {
		t.Errorf("%d series, want %d at most", series, documentedBound)
	}
	prompts, streams := make(map[string]float64), 0.0
	for name, value := range values {
		switch words := strings.Fields(name); words[0] {
		case "kvca_tenant_prompt_tokens_total":
			prompts[words[2]] += value
		case "kvca_tenant_first_token_seconds":
			streams += value
		}
	}
	for i := range tenants {
		if got := prompts[fmt.Sprint("t", i)]; got != models*1000 {
			t.Fatalf("tenant %d has %v prompt tokens, want %d", i, got, models*1000)
		}
	}
	if prompts[Others] != 100*models*1000 || streams != (MaxTenants+100)*models {
		t.Errorf("tenants beyond the bound have %v prompt tokens, and all have %v streams", prompts[Others], streams)
	}
}

func TestRemovedTenantIsForgottenAfterAnHour(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		b := NewBook()
		b.Count(answered("gone", "m", time.Second))
		b.Count(answered("stays", "m", time.Second))
		for _, c := range []struct {
			after time.Duration
			kept  bool
		}{{59 * time.Minute, true}, {2 * time.Minute, false}} {
			time.Sleep(c.after)
			b.Forget(func(name string) bool { return name == "stays" }, func(string) bool { return true })
			values, _ := scrape(t, b)
			if kept := strings.Contains(fmt.Sprint(values), " gone:"); kept != c.kept {
				t.Errorf("the removed tenant has series: %t, want %t", kept, c.kept)
			}
			wantValues(t, values, map[string]float64{"prompt_tokens_total m stays": 1000})
		}
		if b.pairs != 1 {
			t.Errorf("%d pairs count toward the bound, want 1", b.pairs)
		}
	})
}

func TestOverviewAddsUpTheNodesLastMinute(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		here, peer := NewBook(), NewBook()
		here.Count(answered("old", "m", time.Second))
		time.Sleep(time.Minute)
		for i := range 100 {
			[]*Book{here, peer}[i%2].Count(answered("chat", "m", time.Duration(i+1)*20*time.Millisecond))
		}
		var running, waiting Entry
		here.Open(&running, "chat", "m", 5)
		peer.Open(&waiting, "job", "m", 5)
		waiting.BeginWait()
		time.Sleep(12 * time.Second)

		o := here.Overview(map[string][]byte{"peer": peer.Report(), "silent": nil, "earlier": []byte(`{"seconds":{},"models":{}}`)})
		if len(o.Tenants) != 2 || len(o.Models) != 1 || !slices.Equal(o.Lacks, []string{"earlier", "silent"}) {
			t.Fatalf("got %+v, want two tenants, one model, and two peers that are missing", o)
		}
		if job := o.Tenants[0]; job.Name != "job" || job.Waiting != 1 || job.LongestWait != 12 || *job.Share != 0 {
			t.Errorf("the first row is %+v, want the job that has waited for 12 s", job)
		}
		chat := o.Tenants[1]
		if chat.Requests != 100 || chat.Tokens() != 105_000 || *chat.CachedShare != .6 || *chat.Share != 1 || math.Abs(*chat.FirstTokenP90/1800-1) > .06 {
			t.Errorf("chat has %+v, with a p90 of %v ms", chat, *chat.FirstTokenP90)
		}
		waiting.Close()
		if o := peer.Overview(nil); o.Total.Waiting != 0 {
			t.Errorf("%d wait after the request has ended", o.Total.Waiting)
		}
	})
}

func TestReportAndOverviewAreBoundedAndKeepTheSum(t *testing.T) {
	peer := NewBook()
	for i := range 5000 {
		for k := range 10 {
			peer.Count(answered(fmt.Sprintf("%064d", i), "m", time.Millisecond<<k))
		}
	}
	report := peer.Report()
	o := NewBook().Overview(map[string][]byte{"peer": report})
	var requests int64
	for _, row := range o.Tenants {
		requests += row.Requests
	}
	if len(report) > maxReportBytes || len(o.Tenants) != MaxRows || requests != 50_000 {
		t.Errorf("a report of %d bytes gives %d rows with %d requests", len(report), len(o.Tenants), requests)
	}
}

func FuzzOverviewTakesAnyReport(f *testing.F) {
	b := NewBook()
	b.Count(answered("a", "m", time.Second))
	f.Add(b.Report())
	f.Add([]byte(`{"usage":{"tenants":{"a":null},"models":{}}}`))
	f.Add([]byte(`{"usage":{"tenants":{},"models":{"m":{"counts":[-5],"first_tokens":{"255":1}}}}}`))
	f.Fuzz(func(t *testing.T, report []byte) {
		if o := NewBook().Overview(map[string][]byte{"peer": report}); o.Total.Requests < 0 || o.Total.Running < 0 {
			t.Errorf("got %+v", o.Total)
		}
	})
}

func BenchmarkRequest(b *testing.B) {
	book, r := NewBook(), answered("a", "m", time.Second)
	var e Entry
	b.ReportAllocs()
	for b.Loop() {
		book.Open(&e, "a", "m", 5)
		e.BeginWait()
		e.EndWait()
		e.Close()
		book.Count(r)
	}
}

func TestEntriesMayCloseInAnyOrder(t *testing.T) {
	b, entries := NewBook(), make([]Entry, 4)
	for i, tenant := range []string{"a", "b", "c", "d"} {
		b.Open(&entries[i], tenant, "m", 5)
	}
	for _, i := range []int{0, 3, 3, 1} {
		entries[i].Close()
	}
	if open := b.lastMinute().Tenants; len(open) != 1 || open["c"] == nil || open["c"].InFlight != 1 {
		t.Errorf("in flight are %v, want one request of c", open)
	}
}
