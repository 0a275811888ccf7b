package tenant

import (
	"context"
	"math"
	"math/bits"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/state/quota"
)

// Quotas enforces limits, over the cluster or on a single node.
type Quotas interface {
	// Acquire reserves one request with an estimate of its tokens.
	Acquire(ctx context.Context, key string, l quota.Limit, tokens int64) quota.Verdict
	// Settle adds tokens, which may be negative, to a reserved request.
	Settle(key string, tokens int64)
	// Release records that a request has ended.
	Release(key string)
	// Cancel undoes an Acquire whose request did not start.
	Cancel(key string, tokens int64)
}

// Limiter enforces each tenant's overall limits, and its limits for single models and persons.
type Limiter struct {
	quotas  Quotas
	metrics *limiterMetrics
	answers answerLengths
	paused  pausedCounts
	lines   lines

	mu   sync.RWMutex
	keys map[modelKey]string
}

// modelKey is a tenant and a model that has limits of its own.
type modelKey struct{ tenant, model string }

// maxModelKeys bounds the cache of quota keys for models; at the bound it is cleared. The names
// come from the keys file, so only many reloads can fill it.
const maxModelKeys = 1 << 16

// Refusal describes a request that exceeds its tenant's limits.
type Refusal struct {
	// RetryAfter is the suggested wait, in whole seconds and at least one.
	RetryAfter time.Duration
	// Why is requests, tokens or concurrency.
	Why string
	// Scope says whose limit was reached.
	Scope Scope
	// Limit has the limits of that scope.
	Limit quota.Limit
	// MayWait says that the request is not rejected yet. The caller must continue with
	// Limiter.Await.
	MayWait bool
}

// Scope is the set of requests to which a limit applies.
type Scope int

// The scopes, in the order in which a request is booked. The person comes first, so that requests
// beyond a person's limits never touch the limits that colleagues share.
const (
	PersonScope Scope = iota // Tenant.PerUser
	TenantScope              // Tenant.Limits
	ModelScope               // Tenant.PerModel
	scopes
)

// Request describes a request to the limiter.
type Request struct {
	Tenant *Tenant
	Person Person
	// Model is the canonical name. Aliases, which may be nil, returns the other names that the keys
	// file may use.
	Model   string
	Aliases func(model string) []string
	// Tokens is an estimate.
	Tokens Tokens
	// MayWait says that the request can wait for a concurrency limit.
	MayWait bool
}

// NewLimiter makes a limiter that reserves in q.
func NewLimiter(q Quotas, reg prometheus.Registerer) *Limiter {
	return &Limiter{quotas: q, metrics: newLimiterMetrics(reg), keys: make(map[modelKey]string)}
}

// Book counts a request against all limits that apply, or against none. p is the zero value at
// first. The result must be closed even after a rejection, and no other goroutine may use it
// meanwhile.
//
// A request that moves to another model passes its permit again. It then releases what it has
// reserved for its previous model, and stays admitted to the limits of its tenant and its person,
// whatever they would say now.
func (l *Limiter) Book(ctx context.Context, p Permit, r Request) (Permit, *Refusal) {
	t := r.Tenant
	if p.permit == nil {
		if _, ofModel := t.limitsOf(r.Model, r.Aliases); t.PerUser.None() && t.Limits.None() && ofModel.None() {
			return Permit{}, nil
		}
		p = Permit{&permit{l: l, m: l.metrics.of(t.Name)}}
	}
	p.giveBack(ModelScope)
	skipsLines := scopes
	if r.MayWait {
		skipsLines = 0
	}
	switch s, v := p.bookMissing(ctx, &r, skipsLines); {
	case v.OK:
		return p, nil
	case v.Why == quota.Concurrency && r.MayWait:
		return p, &Refusal{MayWait: true}
	default:
		return p, p.reject(ctx, s, v, &r)
	}
}

// bookMissing counts the request in all scopes in which it is not counted yet, or in none of them.
// It returns the scope that has rejected it. In the scopes from firstWithLine on, earlier waiters
// go first.
func (p *permit) bookMissing(ctx context.Context, r *Request, firstWithLine Scope) (Scope, quota.Verdict) {
	modelName, modelLimit := r.Tenant.limitsOf(r.Model, r.Aliases)
	limits := [scopes]quota.Limit{PersonScope: r.Tenant.PerUser, TenantScope: r.Tenant.Limits, ModelScope: modelLimit}
	names := [scopes]string{PersonScope: perUserName, ModelScope: modelName}
	before, degraded := p.keys, false
	for s := range scopes {
		if before[s] != "" {
			continue
		}
		p.limits[s] = limits[s]
		v := p.acquire(ctx, s, r, names[s], s >= firstWithLine)
		if v.OK {
			degraded = degraded || v.Degraded
			continue
		}
		for booked := range s {
			if before[booked] == "" {
				p.cancel(booked)
			}
		}
		return s, v
	}
	if p.admitted.IsZero() {
		p.admitted = time.Now()
		p.l.metrics.decided(p.m, quota.Verdict{OK: true, Degraded: degraded})
	}
	return 0, quota.Verdict{OK: true}
}

// reject counts and describes a negative verdict. A rejection by the tenant's limit is replaced by
// a longer one by the model's limit. Otherwise a client that has waited as it was told would be
// rejected again.
func (p *permit) reject(ctx context.Context, s Scope, v quota.Verdict, r *Request) *Refusal {
	if _, limit := r.Tenant.limitsOf(r.Model, r.Aliases); s == TenantScope && !limit.None() {
		key := p.l.keyOf(ModelScope, r)
		if ofModel := p.l.quotas.Acquire(ctx, key, limit, 1); ofModel.OK {
			p.l.quotas.Cancel(key, 1)
		} else if ofModel.RetryAfter > v.RetryAfter {
			s, v, p.limits[ModelScope] = ModelScope, ofModel, limit
		}
	}
	if v.Why == quota.Concurrency {
		v.RetryAfter = p.m.timeForPermit(p.l.lines.length(p.l.keyOf(s, r)), p.limits[s].Concurrent)
	}
	p.l.metrics.decided(p.m, v)
	return &Refusal{RetryAfter: wholeSeconds(v.RetryAfter), Why: v.Why.String(), Scope: s, Limit: p.limits[s]}
}

// keyOf returns the key in Quotas of the request's limits in a scope.
func (l *Limiter) keyOf(s Scope, r *Request) string {
	switch s {
	case PersonScope:
		return quota.PersonKey(r.Tenant.Name, uint64(r.Person))
	case ModelScope:
		return l.key(r.Tenant.Name, r.Model)
	}
	return r.Tenant.Name
}

// limitsOf returns the limits under the model's canonical name, or else under its first alias that
// has any, with that name.
func (t *Tenant) limitsOf(model string, others func(model string) []string) (string, quota.Limit) {
	if limits, ok := t.PerModel[model]; ok || others == nil || len(t.PerModel) == 0 {
		return model, limits
	}
	for _, name := range others(model) {
		if limits, ok := t.PerModel[name]; ok {
			return name, limits
		}
	}
	return "", quota.Limit{}
}

// key returns the key of a tenant's model, without an allocation.
func (l *Limiter) key(tenant, model string) string {
	m := modelKey{tenant, model}
	l.mu.RLock()
	key, ok := l.keys[m]
	l.mu.RUnlock()
	if ok {
		return key
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.keys) >= maxModelKeys {
		clear(l.keys)
	}
	key = quota.ModelKey(tenant, model)
	l.keys[m] = key
	return key
}

// wholeSeconds rounds up, since a Retry-After header has whole seconds.
func wholeSeconds(d time.Duration) time.Duration {
	return max((d+time.Second-1)/time.Second, 1) * time.Second
}

// Permit is the admission of one request. Copies share their state. The zero value stands for a
// request without limits.
type Permit struct{ *permit }

// permit has what a request has reserved in each Scope. A key identifies one set of limits in
// Quotas, and is not an API key.
type permit struct {
	l       *Limiter
	m       *tenantMetrics
	keys    [scopes]string  // "" if nothing is reserved
	weights [scopes]float64 // of a cached token
	limits  [scopes]quota.Limit
	left    [scopes]quota.Levels
	// pausedKeys has the keys that Pause has released. wasPaused says that Resume has ended a
	// pause.
	pausedKeys [scopes]string
	wasPaused  bool
	// admitted is when the limits first admitted the request.
	admitted time.Time

	mu     sync.Mutex
	tokens [scopes]int64 // the reserved tokens
	closed atomic.Bool
}

// acquire counts the request in one scope, unless p.limits has none for it. name is the limit's
// name in Tenant.CachedTokenWeights. With respectsLine it rejects a request that would overtake
// waiters.
func (p *permit) acquire(ctx context.Context, s Scope, r *Request, name string, respectsLine bool) quota.Verdict {
	limit := p.limits[s]
	if limit.None() {
		return quota.Verdict{OK: true}
	}
	key := p.l.keyOf(s, r)
	if respectsLine && limit.Concurrent > 0 && p.l.lines.length(key) > 0 {
		return quota.Verdict{Why: quota.Concurrency}
	}
	p.weights[s] = r.Tenant.cachedWeight(name)
	p.tokens[s] = max(r.Tokens.weighted(p.weights[s]), 1)
	v := p.l.quotas.Acquire(ctx, key, limit, p.tokens[s])
	p.left[s] = v.Left
	if v.OK {
		p.keys[s] = key
	}
	return v
}

// giveBack is cancel for a reservation that others may have waited for.
func (p *permit) giveBack(s Scope) {
	if key := p.keys[s]; key != "" {
		p.cancel(s)
		p.l.lines.wakeFirst(key)
	}
}

// cancel undoes acquire.
func (p *permit) cancel(s Scope) {
	if p.keys[s] != "" {
		p.l.quotas.Cancel(p.keys[s], p.tokens[s])
		p.keys[s] = ""
	}
}

// Settle records the total tokens that the request has used so far. Without a call, the estimate is
// charged.
func (p Permit) Settle(actual int64) { p.SettleTokens(Tokens{Total: actual}) }

// SettleTokens is Settle for a request of which some tokens were cached.
func (p Permit) SettleTokens(used Tokens) {
	if p.permit == nil {
		return
	}
	var actual [scopes]int64
	for s, weight := range p.weights {
		actual[s] = used.weighted(weight)
	}
	p.mu.Lock()
	booked := p.tokens
	p.tokens = actual
	p.mu.Unlock()
	for i, key := range p.keys {
		if key != "" && actual[i] != booked[i] {
			p.l.quotas.Settle(key, actual[i]-booked[i])
		}
	}
}

// Close ends the request. It is idempotent.
func (p Permit) Close() {
	if p.permit == nil || p.closed.Swap(true) {
		return
	}
	isCapped := false
	for s, key := range p.keys {
		if key != "" {
			p.l.quotas.Release(key)
			p.l.lines.wakeFirst(key)
			isCapped = isCapped || p.limits[s].Concurrent > 0
		}
	}
	if isCapped {
		p.m.addDuration(time.Since(p.admitted))
	}
}

// Tokens is what a request has used, or is expected to.
type Tokens struct {
	// Total is the prompt and the output. Cached is the part of the prompt that came from a cache.
	Total, Cached int64
}

// weighted returns what the tokens count for in a limit with this weight of a cached one.
func (t Tokens) weighted(cachedWeight float64) int64 {
	total := max(t.Total, 0)
	cached := min(max(t.Cached, 0), total)
	return total - cached + int64(math.Round(cachedWeight*float64(cached)))
}

// cachedWeight returns what a cached token counts for in the limits with a name of
// CachedTokenWeights.
func (t *Tenant) cachedWeight(name string) float64 {
	for _, name := range [...]string{name, ""} {
		if weight, ok := t.CachedTokenWeights[name]; ok {
			return weight
		}
	}
	return 1
}

func (t *Tenant) setCachedWeight(name string, weight float64) {
	if t.CachedTokenWeights == nil {
		t.CachedTokenWeights = make(map[string]float64)
	}
	t.CachedTokenWeights[name] = weight
}

const (
	// recentAnswers is how many lengths are kept of each kind of response.
	recentAnswers = 4
	// maxAnswerKinds bounds the kinds; at the bound they are all forgotten.
	maxAnswerKinds = 1 << 16
)

// Answer describes the response that a request asks for.
type Answer struct {
	Model string
	// MaxTokens is the client's limit for each choice, 0 for none. Choices is their number, 0 for
	// one.
	MaxTokens, Choices int64
}

// answerKind identifies responses that are assumed to be alike. Their limits are within a factor of
// two, so that a tenant's short classifications say nothing about its long texts.
type answerKind struct {
	tenant, model string
	limitBits     int
}

// answerLengths has the latest lengths of each kind of response, in tokens of one choice. They
// predict the next one, so that a limit on tokens can reserve it before it is generated.
type answerLengths struct {
	mu     sync.Mutex
	recent map[answerKind][recentAnswers]int64
}

func (a Answer) kind(t *Tenant) answerKind {
	return answerKind{t.Name, a.Model, bits.Len64(uint64(a.MaxTokens))}
}

// mayLimitTokens reports whether a limit on tokens may apply to the tenant.
func (t *Tenant) mayLimitTokens() bool {
	return t.Limits.Tokens > 0 || t.PerUser.Tokens > 0 || len(t.PerModel) > 0
}

// ExpectedTokens returns the output tokens to reserve for a response, over all its choices. A guess
// that is too high rejects a tenant within its limit, while one that is too low only becomes a
// debt. So it is the shortest of the last four responses of its kind, and 0 before there are four.
// It is 0 for a tenant without a limit on tokens.
func (l *Limiter) ExpectedTokens(t *Tenant, a Answer) int64 {
	if !t.mayLimitTokens() {
		return 0
	}
	l.answers.mu.Lock()
	recent := l.answers.recent[a.kind(t)]
	l.answers.mu.Unlock()
	tokens := slices.Min(recent[:])
	if a.MaxTokens > 0 {
		tokens = min(tokens, a.MaxTokens)
	}
	return tokens * max(a.Choices, 1)
}

// LearnAnswer teaches ExpectedTokens the output tokens of one choice of a complete response.
func (l *Limiter) LearnAnswer(t *Tenant, a Answer, tokens int64) {
	if !t.mayLimitTokens() || tokens <= 0 {
		return
	}
	l.answers.mu.Lock()
	defer l.answers.mu.Unlock()
	recent, known := l.answers.recent[a.kind(t)]
	if !known && (l.answers.recent == nil || len(l.answers.recent) >= maxAnswerKinds) {
		l.answers.recent = make(map[answerKind][recentAnswers]int64)
	}
	copy(recent[1:], recent[:])
	recent[0] = tokens
	l.answers.recent[a.kind(t)] = recent
}
