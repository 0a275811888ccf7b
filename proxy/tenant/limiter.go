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
	// Acquire books one request with an estimate of its tokens.
	Acquire(ctx context.Context, key string, l quota.Limit, tokens int64) quota.Verdict
	// Settle adds tokens, which may be negative, to a booked request.
	Settle(key string, tokens int64)
	// Release says that a request has ended.
	Release(key string)
	// Cancel undoes an Acquire whose request did not start.
	Cancel(key string, tokens int64)
}

// Limiter enforces each tenant's overall limits and its limits for single models.
type Limiter struct {
	quotas  Quotas
	metrics *limiterMetrics
	answers answerLengths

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
}

// NewLimiter makes a limiter that books with q.
func NewLimiter(q Quotas, reg prometheus.Registerer) *Limiter {
	return &Limiter{quotas: q, metrics: newLimiterMetrics(reg), keys: make(map[modelKey]string)}
}

// Admit books one request, with an estimate of its tokens, against all limits that apply or against
// none. model is the canonical name; others, which may be nil, returns the aliases that the keys
// file may use. The permit of a refused or unlimited request does nothing.
func (l *Limiter) Admit(ctx context.Context, t *Tenant, model string, others func(model string) []string, tokens int64) (Permit, *Refusal) {
	return l.admit(ctx, t, model, others, Tokens{Total: tokens})
}

func (l *Limiter) admit(ctx context.Context, t *Tenant, model string, others func(model string) []string, tokens Tokens) (Permit, *Refusal) {
	name, part := t.limitsOf(model, others)
	whole := t.Limits
	if whole.None() && part.None() {
		return Permit{}, nil
	}
	p := &permit{l: l, m: l.metrics.of(t.Name)}
	p.expect(0, tokens, t.cachedWeight(""))
	p.expect(1, tokens, t.cachedWeight(name))
	if !whole.None() {
		p.keys[0] = t.Name
	}
	if !part.None() {
		p.keys[1] = l.key(t.Name, model)
	}
	v := p.acquire(ctx, whole, part)
	l.metrics.decided(p.m, v)
	if !v.OK {
		return Permit{}, &Refusal{RetryAfter: wholeSeconds(v.RetryAfter), Why: v.Why.String()}
	}
	return Permit{p}, nil
}

// Move is Admit for a request that may have a permit for another model. It stays admitted to the tenant's
// overall limits, whatever they would say now. The permit must be closed also after a refusal. No other
// goroutine may use it meanwhile.
func (l *Limiter) Move(ctx context.Context, p Permit, t *Tenant, model string, others func(model string) []string, tokens int64) (Permit, *Refusal) {
	return l.Book(ctx, p, t, model, others, Tokens{Total: tokens})
}

// Book is Move for a request of which some tokens are expected to be cached. It cancels what p has booked with its previous model's limits
// (index 1 of the permit), and books with the new model's.
func (l *Limiter) Book(ctx context.Context, p Permit, t *Tenant, model string, others func(model string) []string, tokens Tokens) (Permit, *Refusal) {
	if p.permit == nil {
		return l.admit(ctx, t, model, others, tokens)
	}
	if p.keys[1] != "" {
		l.quotas.Cancel(p.keys[1], p.tokens[1])
		p.keys[1] = ""
	}
	name, part := t.limitsOf(model, others)
	if part.None() {
		return p, nil
	}
	key := l.key(t.Name, model)
	p.expect(1, tokens, t.cachedWeight(name))
	if v := l.quotas.Acquire(ctx, key, part, p.tokens[1]); !v.OK {
		l.metrics.decided(p.m, v)
		return p, &Refusal{RetryAfter: wholeSeconds(v.RetryAfter), Why: v.Why.String()}
	}
	p.keys[1] = key
	return p, nil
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

// key returns the key of a tenant's model. Names of tenants have no line breaks, so that no
// two pairs make the same one.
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
	key = tenant + "\n" + model
	l.keys[m] = key
	return key
}

// wholeSeconds rounds up: that is what a Retry-After header can say.
func wholeSeconds(d time.Duration) time.Duration {
	return max((d+time.Second-1)/time.Second, 1) * time.Second
}

// Permit is the admission of one request. Copies share their state. The zero value stands for a
// request without limits.
type Permit struct{ *permit }

// permit has what a request has booked. In its arrays, index 0 is for the tenant's overall limits, called whole in this file, and index 1
// for its limits on the request's model, called part. A key names one such set of limits in Quotas, and is no API key.
type permit struct {
	l       *Limiter
	m       *tenantMetrics
	keys    [2]string  // "": no limits of that kind
	weights [2]float64 // of a cached token, for each key

	mu     sync.Mutex
	tokens [2]int64 // that are booked, for each key
	closed atomic.Bool
}

// expect sets what is to be booked with the key i.
func (p *permit) expect(i int, tokens Tokens, cachedWeight float64) {
	p.weights[i] = cachedWeight
	p.tokens[i] = max(tokens.weighted(cachedWeight), 1)
}

// acquire books with both keys or with none. The verdict is Degraded if either was: the node that owns the key was unavailable, and this
// node used its own share of the limit.
func (p *permit) acquire(ctx context.Context, limits ...quota.Limit) (v quota.Verdict) {
	v.OK = true
	degraded := false
	for i, key := range p.keys {
		if key == "" {
			continue
		}
		if v = p.l.quotas.Acquire(ctx, key, limits[i], p.tokens[i]); !v.OK {
			if i == 0 {
				return p.longerRefusal(ctx, v, limits[1])
			}
			if p.keys[0] != "" {
				p.l.quotas.Cancel(p.keys[0], p.tokens[0])
			}
			return v
		}
		degraded = degraded || v.Degraded
	}
	v.Degraded = degraded
	return v
}

// longerRefusal returns the tenant's refusal, or that of its model's limits if it lasts longer. Otherwise a client
// that has waited as it was told would be refused again.
func (p *permit) longerRefusal(ctx context.Context, whole quota.Verdict, limits quota.Limit) quota.Verdict {
	if p.keys[1] == "" {
		return whole
	}
	part := p.l.quotas.Acquire(ctx, p.keys[1], limits, 1)
	if part.OK {
		p.l.quotas.Cancel(p.keys[1], 1)
	} else if part.RetryAfter > whole.RetryAfter {
		return part
	}
	return whole
}

// Settle records the total tokens that the request has used so far. Without a call, the estimate is
// charged.
func (p Permit) Settle(actual int64) { p.SettleTokens(Tokens{Total: actual}) }

// SettleTokens is Settle for a request of which some tokens were cached.
func (p Permit) SettleTokens(used Tokens) {
	if p.permit == nil {
		return
	}
	actual := [...]int64{used.weighted(p.weights[0]), used.weighted(p.weights[1])}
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
	for _, key := range p.keys {
		if key != "" {
			p.l.quotas.Release(key)
		}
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

// cachedWeight returns what a cached token counts for in the limits under a name of PerModel, or under "" in Limits.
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
	// recentAnswers is how many lengths are kept of each kind of answer.
	recentAnswers = 4
	// maxAnswerKinds bounds the kinds; at the bound they are all forgotten.
	maxAnswerKinds = 1 << 16
)

// Answer describes the answer that a request asks for.
type Answer struct {
	Model string
	// MaxTokens is the client's limit for each choice, 0 for none. Choices is their number, 0 for one.
	MaxTokens, Choices int64
}

// answerKind is answers that are taken to be alike. Their limits are within a factor of two, so that a tenant's
// short classifications say nothing of its long texts.
type answerKind struct {
	tenant, model string
	limitBits     int
}

// answerLengths has the latest lengths of each kind of answer, in tokens of one choice. They predict the next one, so that a
// limit on tokens can book it before it is written.
type answerLengths struct {
	mu     sync.Mutex
	recent map[answerKind][recentAnswers]int64
}

func (a Answer) kind(t *Tenant) answerKind {
	return answerKind{t.Name, a.Model, bits.Len64(uint64(a.MaxTokens))}
}

// mayLimitTokens reports whether a limit on tokens may apply to the tenant.
func (t *Tenant) mayLimitTokens() bool { return t.Limits.Tokens > 0 || len(t.PerModel) > 0 }

// ExpectedTokens returns the output tokens to book for an answer, over all its choices. A guess that is too high
// refuses a tenant within its limit, while one that is too low only becomes a debt. So it is the shortest of the last
// four answers of its kind, and 0 before there are four. It is 0 for a tenant without a limit on tokens.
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

// LearnAnswer teaches ExpectedTokens the output tokens of one choice of a whole answer.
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
