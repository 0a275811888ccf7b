package tenant

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"pgregory.net/rapid"

	"kvca/state/quota"
)

// countingQuotas is a fake Quotas that counts usage.
type countingQuotas struct {
	requests, inFlight map[string]int
	tokens             map[string]int64
	refuse             string
	degraded           bool
}

func newCountingQuotas() *countingQuotas {
	return &countingQuotas{requests: map[string]int{}, inFlight: map[string]int{}, tokens: map[string]int64{}}
}

func (q *countingQuotas) Acquire(_ context.Context, key string, _ quota.Limit, tokens int64) quota.Verdict {
	if key == q.refuse {
		return quota.Verdict{Why: quota.Tokens, RetryAfter: 1100 * time.Millisecond}
	}
	q.requests[key]++
	q.inFlight[key]++
	q.tokens[key] += tokens
	return quota.Verdict{OK: true, Degraded: q.degraded}
}
func (q *countingQuotas) Settle(key string, tokens int64) { q.tokens[key] += tokens }
func (q *countingQuotas) Release(key string)              { q.inFlight[key]-- }
func (q *countingQuotas) Cancel(key string, tokens int64) {
	q.requests[key]--
	q.inFlight[key]--
	q.tokens[key] -= tokens
}

func admit(l *Limiter, t *Tenant, model string, tokens int64) (Permit, *Refusal) {
	return l.Book(context.Background(), Permit{}, Request{Tenant: t, Model: model, Tokens: Tokens{Total: tokens}})
}

func limited() *Tenant {
	return &Tenant{
		Name: "acme", Limits: quota.Limit{Requests: 10},
		PerModel: map[string]quota.Limit{"big": {Concurrent: 1}, "free": {}},
	}
}

func TestTenantAndModelLimitsAreBothCharged(t *testing.T) {
	q := newCountingQuotas()
	l := NewLimiter(q, nil)
	p, refusal := admit(l, limited(), "big", 100)
	if refusal != nil || len(q.requests) != 2 || q.tokens["acme"] != 100 {
		t.Fatalf("%v, booked %v", refusal, q)
	}
	p.Settle(70)
	p.Settle(250)
	p.Close()
	p.Close()
	p.Close()
	for key := range q.requests {
		if q.inFlight[key] != 0 || q.tokens[key] != 250 || q.requests[key] != 1 {
			t.Errorf("%q: %d under way, %d tokens", key, q.inFlight[key], q.tokens[key])
		}
	}
	for _, model := range []string{"small", "free"} {
		before := len(q.requests)
		if _, refusal := admit(l, limited(), model, 1); refusal != nil || len(q.requests) != before {
			t.Errorf("%s has no limits of its own, booked %v", model, q.requests)
		}
	}
}

func TestRequestRejectedByAModelLimitIsNotChargedToTheTenant(t *testing.T) {
	q := newCountingQuotas()
	q.refuse = "acme\nbig"
	reg := prometheus.NewPedanticRegistry()
	l := NewLimiter(q, reg)
	p, refusal := admit(l, limited(), "big", 100)
	if refusal == nil || refusal.Why != "tokens" || refusal.RetryAfter != 2*time.Second {
		t.Fatalf("refusal %+v, want tokens and 2s: whole seconds, rounded up", refusal)
	}
	p.Settle(5)
	p.Close()
	if q.requests["acme"] != 0 || q.inFlight["acme"] != 0 || q.tokens["acme"] != 0 {
		t.Errorf("the tenant is left with %v", q)
	}
	if n := l.metrics.of("acme").decided[quota.Tokens].Load(); n != 1 {
		t.Errorf("%v refusals counted", n)
	}
	if n := testutil.ToFloat64(l.metrics.decisions[0][quota.Tokens]); n != 1 {
		t.Errorf("%v decisions counted", n)
	}
}

func TestTenantWithoutLimitsCostsNothing(t *testing.T) {
	q := newCountingQuotas()
	l := NewLimiter(q, nil)
	free := &Tenant{Name: "free", PerModel: map[string]quota.Limit{"other": {Concurrent: 1}}}
	if n := testing.AllocsPerRun(100, func() {
		p, refusal := admit(l, free, "model", 10)
		if refusal != nil {
			t.Fatal("refused")
		}
		p.Settle(5)
		p.Close()
	}); n != 0 || len(q.requests) != 0 {
		t.Errorf("%v allocations, booked %v", n, q.requests)
	}
}

func TestDegradedDecisionsAreCounted(t *testing.T) {
	q := newCountingQuotas()
	q.degraded = true
	l := NewLimiter(q, nil)
	p, _ := admit(l, limited(), "x", 7)
	if n := testutil.ToFloat64(l.metrics.decisions[1][quota.Nothing]); n != 1 {
		t.Errorf("%v decisions without an owner counted", n)
	}
	p.Close()
}

func TestTenantsBeyondTheBoundShareSeries(t *testing.T) {
	m := newLimiterMetrics(nil)
	for i := range maxSeries {
		m.of(fmt.Sprint(i))
	}
	if m.of("one more") != m.of("another") || m.of("0") == m.of("another") {
		t.Error("series are made beyond the bound, or those that are there are not used")
	}
}

// A single node enforces its limits for any order of events, and forgets idle keys.
func TestALoneNodesLimits(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		now := time.Duration(0)
		q := NewLocal(func() time.Duration { return now })
		limit := quota.Limit{Requests: 10, Concurrent: 5}
		admitted, inFlight := 0, 0
		for range rapid.IntRange(1, 200).Draw(t, "steps") {
			now += time.Duration(rapid.IntRange(0, 100).Draw(t, "ms")) * time.Millisecond
			switch rapid.IntRange(0, 3).Draw(t, "what") {
			case 0, 1:
				v := q.Acquire(context.Background(), "k", limit, 1)
				if v.OK {
					admitted++
					inFlight++
				} else if v.RetryAfter <= 0 || v.Why == quota.Nothing || v.Degraded {
					t.Fatalf("%+v", v)
				}
			case 2:
				if inFlight > 0 {
					inFlight--
					q.Release("k")
				}
			case 3:
				if inFlight > 0 {
					inFlight--
					admitted--
					q.Cancel("k", 1)
				}
			}
			if inFlight > 5 || float64(admitted) > 11+10*now.Seconds() {
				t.Fatalf("%d under way, %d admitted in %v", inFlight, admitted, now)
			}
		}
		for range inFlight {
			q.Release("k")
		}
		now += time.Minute
		q.Acquire(context.Background(), "other", limit, 1)
		if len(q.keys) != 1 {
			t.Fatalf("%d keys are known, want the one that is in use", len(q.keys))
		}
	})
}

func TestALoneNodesKeysAreBounded(t *testing.T) {
	q := NewLocal(func() time.Duration { return 0 })
	limit := quota.Limit{Concurrent: 1}
	for i := range maxLocalKeys {
		q.Acquire(context.Background(), fmt.Sprint(i), limit, 1)
	}
	v := q.Acquire(context.Background(), "one more", limit, 1)
	if !v.OK || !v.Degraded || len(q.keys) != maxLocalKeys {
		t.Errorf("%+v with %d keys", v, len(q.keys))
	}
	q.Release("one more")
	q.Settle("one more", 5)
}

func BenchmarkAdmitWithoutLimits(b *testing.B) {
	l, t := NewLimiter(newCountingQuotas(), nil), &Tenant{Name: "free"}
	b.ReportAllocs()
	for b.Loop() {
		p, _ := admit(l, t, "model", 10)
		p.Close()
	}
}

func BenchmarkAdmitAtALoneNode(b *testing.B) {
	began := time.Now()
	l := NewLimiter(NewLocal(func() time.Duration { return time.Since(began) }), nil)
	t := &Tenant{Name: "acme", Limits: quota.Limit{Requests: 1e9, Tokens: 1e12, Concurrent: 10}}
	b.ReportAllocs()
	for b.Loop() {
		p, refusal := admit(l, t, "model", 10)
		if refusal != nil {
			b.Fatal(refusal)
		}
		p.Close()
	}
}

func TestExpectedOutputFollowsTheTenantsResponsesOfItsKind(t *testing.T) {
	l, job := NewLimiter(newCountingQuotas(), nil), &Tenant{Name: "job", Limits: quota.Limit{Tokens: 1000}}
	for _, tokens := range []int64{20, 600, 300, 30_000, 900} {
		l.LearnAnswer(job, Answer{Model: "m", MaxTokens: 32_000}, tokens)
		l.LearnAnswer(job, Answer{Model: "m", MaxTokens: 15}, 15)
	}
	l.LearnAnswer(job, Answer{Model: "m", MaxTokens: 4000}, 4000)
	for answer, want := range map[Answer]int64{
		{Model: "m", MaxTokens: 32_000}:             300,
		{Model: "m", MaxTokens: 32_000, Choices: 8}: 2400,
		{Model: "m", MaxTokens: 10}:                 10,
		{Model: "m", MaxTokens: 4000}:               0,
		{Model: "other", MaxTokens: 32_000}:         0,
		{Model: "m"}:                                0,
	} {
		if got := l.ExpectedTokens(job, answer); got != want {
			t.Errorf("%+v is expected to have %d tokens, want %d", answer, got, want)
		}
	}
}

func TestRetryAfterComesFromTheLongerLimit(t *testing.T) {
	l := NewLimiter(NewLocal(func() time.Duration { return 0 }), nil)
	team := &Tenant{Name: "team", Limits: quota.Limit{Tokens: 1000}, PerModel: map[string]quota.Limit{"big": {Tokens: 10}}}
	admit(l, team, "big", 100_000)
	if _, refusal := admit(l, team, "big", 10); refusal == nil || refusal.RetryAfter != 9999*time.Second || refusal.Scope != ModelScope {
		t.Errorf("got %+v, want the 9,999 s of the model's limit", refusal)
	}
}

func TestCachedTokensCountByTheWeightOfEachLimit(t *testing.T) {
	team := mustRead(t, `anonymous:
  limits: {tokens_per_second: 10, cached_token_weight: 0.1}
  per_model:
    alike: {tokens_per_second: 10}
    free: {tokens_per_second: 10, cached_token_weight: 0}
    full: {tokens_per_second: 10, cached_token_weight: 1}
`).roster.Named(defaultAnonName)
	for model, want := range map[string][2]int64{"alike": {190, 750}, "free": {100, 700}, "full": {1000, 1200}} {
		q, key := newCountingQuotas(), team.Name+"\n"+model
		p, _ := NewLimiter(q, nil).Book(t.Context(), Permit{}, Request{Tenant: team, Model: model, Tokens: Tokens{Total: 1000, Cached: 900}})
		if q.tokens[team.Name] != 190 || q.tokens[key] != want[0] {
			t.Errorf("%s: booked %v", model, q.tokens)
		}
		p.SettleTokens(Tokens{Total: 1200, Cached: 500})
		if q.tokens[team.Name] != 750 || q.tokens[key] != want[1] {
			t.Errorf("%s: settled %v", model, q.tokens)
		}
	}
}

func TestCachedTokenWeightIsFromZeroToOne(t *testing.T) {
	for _, weight := range []string{"-0.1", "10", "10%", "NaN"} {
		if _, err := read(t, "anonymous: {limits: {cached_token_weight: "+weight+"}}"); err == nil || !strings.Contains(err.Error(), "from 0 to 1") {
			t.Errorf("%s: got %v", weight, err)
		}
	}
}

func TestRequestBeyondAPersonsLimitTouchesNoSharedLimit(t *testing.T) {
	team, q := limited(), newCountingQuotas()
	team.PerUser = quota.Limit{Tokens: 10}
	q.refuse = quota.PersonKey(team.Name, 7)
	_, refusal := NewLimiter(q, nil).Book(t.Context(), Permit{}, Request{Tenant: team, Person: 7, Model: "big"})
	if refusal == nil || refusal.Scope != PersonScope || len(q.requests) != 0 {
		t.Errorf("got %+v, and booked %v", refusal, q.requests)
	}
}

func TestRequestThatASharedLimitRefusesCostsThePersonNothing(t *testing.T) {
	for key, scope := range map[string]Scope{"acme": TenantScope, quota.ModelKey("acme", "big"): ModelScope} {
		team, q := limited(), newCountingQuotas()
		team.PerUser = quota.Limit{Tokens: 10}
		q.refuse = key
		_, refusal := NewLimiter(q, nil).Book(t.Context(), Permit{}, Request{Tenant: team, Person: 7, Model: "big", Tokens: Tokens{Total: 100}})
		own := quota.PersonKey(team.Name, 7)
		if refusal == nil || refusal.Scope != scope || q.requests[own] != 0 || q.inFlight[own] != 0 || q.tokens[own] != 0 {
			t.Errorf("%q: got %+v, and the person is left with %+v", key, refusal, q)
		}
	}
}

func TestPersonIsBookedOnceWithItsOwnWeightOverAllModels(t *testing.T) {
	team := mustRead(t, `anonymous:
  limits: {cached_token_weight: 0.5}
  per_user: {tokens_per_second: 10, cached_token_weight: 0.1}
  per_model: {big: {concurrent: 1}}
`).roster.Named(defaultAnonName)
	q, own := newCountingQuotas(), quota.PersonKey(team.Name, 7)
	l, r := NewLimiter(q, nil), Request{Tenant: team, Person: 7, Model: "big", Tokens: Tokens{Total: 1000, Cached: 900}}
	p, _ := l.Book(t.Context(), Permit{}, r)
	r.Model = "fallback"
	p, _ = l.Book(t.Context(), p, r)
	if q.requests[own] != 1 || q.tokens[own] != 190 {
		t.Errorf("booked %+v", q)
	}
	p.SettleTokens(Tokens{Total: 1200, Cached: 500})
	p.Close()
	if q.inFlight[own] != 0 || q.tokens[own] != 750 {
		t.Errorf("settled %+v", q)
	}
}

func TestAnswersAreExpectedUnderAPersonsLimitOnTokens(t *testing.T) {
	l, team := NewLimiter(newCountingQuotas(), nil), &Tenant{Name: "team", PerUser: quota.Limit{Tokens: 1000}}
	for range recentAnswers {
		l.LearnAnswer(team, Answer{Model: "m"}, 300)
	}
	if got := l.ExpectedTokens(team, Answer{Model: "m"}); got != 300 {
		t.Errorf("%d tokens are expected, want 300", got)
	}
}

func TestALoneNodeListsNoPersonsLimits(t *testing.T) {
	l, team := NewLimiter(NewLocal(func() time.Duration { return 0 }), nil), limited()
	team.PerUser = quota.Limit{Concurrent: 1}
	l.Book(t.Context(), Permit{}, Request{Tenant: team, Person: 7, Model: "big"})
	if got := l.LocalStatus("gw-1", 10); len(got) != 2 || got[0].Tenant != "acme" || got[1].Model != "big" {
		t.Errorf("status lists %+v, want the tenant and its model", got)
	}
}

func BenchmarkAdmitOneOfManyPersons(b *testing.B) {
	began := time.Now()
	l := NewLimiter(NewLocal(func() time.Duration { return time.Since(began) }), nil)
	r := Request{Tenant: &Tenant{Name: "acme", PerUser: quota.Limit{Requests: 1e9, Tokens: 1e12, Concurrent: 10}}}
	b.ReportAllocs()
	for b.Loop() {
		r.Person = (r.Person + 1) % maxKeys
		p, refusal := l.Book(b.Context(), Permit{}, r)
		if refusal != nil {
			b.Fatal(refusal)
		}
		p.Close()
	}
}
