// Package accounting counts what each tenant has used of each model, and how long it has waited. It
// limits nothing, and counts tenants with and without limits alike.
//
// A [Book] has the totals since the node's start, for Prometheus, and the last minute, for status.
// It also has each model's last ten minutes of cached, new and missed tokens, which are sums of
// ticket.Account.
//
// A flex request has asked to give way to all others. A class is a tenant's priority, and a lower
// number goes first.
//
// # Time per token
//
// A stream's later tokens are those after its first output, and a [Pace] is the time per token that
// they have shown recently. A stream that crawls may take minutes to end, so streams count while
// they run. For each chunk the request only stores its number of events, without a lock or a clock.
// The book collects those numbers when it is read, and when the stream ends.
//
// # Bounds
//
// The names of series come from the keys file and from the engines, never from a client. Still,
// 5,000 tenants with ten models each would have two million series. So the first [MaxPairs] pairs
// of tenant and model have counters of their own, and a tenant's further models count together as
// [Others]. The first [MaxTimedPairs] pairs have histograms, and the others share one. No sum over
// a tenant's counters loses anything.
package accounting

import (
	"cmp"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"

	"kvca/proxy/status/observe"
	"kvca/proxy/status/window"
)

const (
	// NoTenant is the name of the clients that have no tenant. Others stands for tenants or models
	// beyond a bound.
	NoTenant = "(none)"
	Others   = "(others)"

	// MaxTenants leaves capacity for a full keys file, and for tenants that have just left it.
	MaxTenants    = 5_500
	MaxPairs      = 2_000
	MaxTimedPairs = 500

	// keepGone is how long the counters of a removed tenant or model outlast its last request, for
	// scrapes to read them.
	keepGone = time.Hour
)

// Pair is a tenant and a model. Model is "" for requests that were rejected before their model was
// known.
type Pair struct{ Tenant, Model string }

// Request is a request that has ended.
type Request struct {
	*observe.Record
	// Computes says that the request asked for work.
	Computes bool
	// IsFlex says that the request asked to give way to all others.
	IsFlex bool
}

// Book counts the requests of one node. It is safe for concurrent use.
type Book struct {
	started time.Time

	mu sync.Mutex
	// charged has the tokens of ended requests, by tenant. Its keys are the tenants within
	// MaxTenants.
	charged  map[string]int64
	accounts map[Pair]*account
	pairs    int // the accounts that count toward MaxPairs
	times    map[Pair]*times
	open     []*Entry // in no order; bounded by the requests in flight
	minute   window.Ring[period]
	users    window.Ring[users]

	caches      map[string]*modelCache // by model
	savedTokens int64                  // the cached tokens of all models, gone ones included
}

// account has a pair's totals.
type account struct {
	Counts
	used time.Time
	pace pace
}

// NewBook returns a Book that has counted nothing.
func NewBook() *Book {
	return &Book{
		started: time.Now(), charged: make(map[string]int64), accounts: make(map[Pair]*account), times: make(map[Pair]*times),
		minute: window.New[period](sliceCount), users: window.New[users](sliceCount), caches: make(map[string]*modelCache),
	}
}

// Count counts a request. One that the gateway has served itself, such as for the list of models,
// uses nothing.
func (b *Book) Count(r Request) {
	if r.Attempts == 0 && r.Status < 400 {
		return
	}
	counts, ended := r.counts(), r.Began.Add(r.Duration)
	b.mu.Lock()
	defer b.mu.Unlock()
	pair := b.boundTenant(Pair{cmp.Or(r.Tenant, NoTenant), r.Model})
	b.charged[pair.Tenant] += r.Tokens()
	a := b.accountOf(pair)
	a.add(&counts)
	a.used = ended
	if r.Attempts > 0 || r.Queued > 0 {
		b.timesOf(pair).observe(r)
	}
	b.periodAt(ended.Sub(b.started)).count(pair, &counts, r)
	b.countUser(r, &counts, ended)
	b.countCache(r, ended)
}

// boundTenant gives the pair's tenant one of the MaxTenants entries, or else replaces it by Others.
// b.mu is held.
func (b *Book) boundTenant(pair Pair) Pair {
	if _, known := b.charged[pair.Tenant]; known {
		return pair
	}
	if len(b.charged) >= MaxTenants {
		pair.Tenant = Others
	} else {
		b.charged[pair.Tenant] = 0
	}
	return pair
}

// accountOf returns the account in which a pair is counted. b.mu is held.
func (b *Book) accountOf(pair Pair) *account {
	if a := b.accounts[pair]; a != nil {
		return a
	}
	if b.pairs >= MaxPairs && pair.Model != Others {
		return b.accountOf(Pair{pair.Tenant, Others})
	}
	if pair.Model != Others {
		b.pairs++
	}
	b.accounts[pair] = &account{pace: pace{minute: window.New[laterTokens](sliceCount)}}
	return b.accounts[pair]
}

// timesOf returns the histograms in which a pair is counted. b.mu is held.
func (b *Book) timesOf(pair Pair) *times {
	if t := b.times[pair]; t != nil {
		return t
	}
	if shared := (Pair{Others, Others}); len(b.times) >= MaxTimedPairs && pair != shared {
		return b.timesOf(shared)
	}
	b.times[pair] = new(times)
	return b.times[pair]
}

// Forget frees the series of tenants and models that no longer exist, an hour after their last
// request.
func (b *Book) Forget(hasTenant, hasModel func(name string) bool) {
	now := time.Now()
	b.mu.Lock()
	defer b.mu.Unlock()
	kept := make(map[string]bool, len(b.charged))
	for pair, a := range b.accounts {
		if now.Sub(a.used) < keepGone || exists(pair.Tenant, hasTenant) && exists(pair.Model, hasModel) {
			kept[pair.Tenant] = true
			continue
		}
		delete(b.accounts, pair)
		delete(b.times, pair)
		if pair.Model != Others {
			b.pairs--
		}
	}
	maps.DeleteFunc(b.caches, func(model string, m *modelCache) bool { return now.Sub(m.used) >= keepGone && !exists(model, hasModel) })
	maps.DeleteFunc(b.charged, func(tenant string, _ int64) bool { return !kept[tenant] && !exists(tenant, hasTenant) })
}

// exists is like has, and is also true for the names that this package assigns.
func exists(name string, has func(string) bool) bool {
	return name == "" || name == NoTenant || name == Others || has(name)
}

// Counter names one of Counts.
type Counter int

// A request has one of the five results, from Answered to Abandoned. Peers exchange Counts, so new
// counters go last.
const (
	Answered  Counter = iota
	Failed            // a status of 500 or above, or a broken response
	Refused           // 429: a limit, or a full queue
	Invalid           // any other status from 400 on
	Abandoned         // the client left first

	PromptTokens
	CachedTokens // a part of PromptTokens
	OutputTokens
	EstimatedTokens // prompts and outputs that no engine has counted
	CacheReports    // responses that reported cached tokens

	LaterTokens      // of streams, after their first output, without flex requests
	LaterTokenMicros // the time that those tokens took
	FlexAnswered     // a part of Answered

	// These parts of PromptTokens and CachedTokens count in no hit rate: see
	// observe.Record.CountsInHitRate.
	UnratedPromptTokens
	UnratedCachedTokens

	counters
)

// resultNames are the label values of the results.
var resultNames = [...]string{Answered: "answered", Failed: "failed", Refused: "refused", Invalid: "invalid", Abandoned: "abandoned"}

// Counts has a number for each Counter.
type Counts [counters]int64

func (c *Counts) add(other *Counts) {
	for i, n := range other {
		c[i] += n
	}
}

// requests is the sum of all results.
func (c *Counts) requests() (n int64) {
	for result := range resultNames {
		n += c[result]
	}
	return n
}

func (r Request) counts() (c Counts) {
	c[ResultOf(r.Record)] = 1
	if r.IsFlex {
		c[FlexAnswered] = c[Answered]
	}
	prompt, output := r.ReportedTokens()
	c[PromptTokens] = max(prompt, 0)
	c[OutputTokens] = max(output, 0)
	c[EstimatedTokens] = r.Tokens() - c[PromptTokens] - c[OutputTokens]
	if prompt > 0 && r.CachedTokens >= 0 {
		c[CachedTokens] = r.CachedTokens
	}
	if prompt > 0 && r.CountsInHitRate() {
		c[CacheReports] = 1
	} else {
		c[UnratedPromptTokens] = c[PromptTokens]
		c[UnratedCachedTokens] = c[CachedTokens]
	}
	return c
}

// hitTokens returns the prompt tokens that count in the hit rate, and the cached ones among them.
func (c *Counts) hitTokens() (prompt, cached int64) {
	return c[PromptTokens] - c[UnratedPromptTokens], c[CachedTokens] - c[UnratedCachedTokens]
}

// firstToken is the time to a stream's first output, and 0 for any other request.
func (r Request) firstToken() time.Duration {
	if !r.Streamed || !r.Computes {
		return 0
	}
	return r.FirstByte
}

// Open counts a request as in flight, until e.Close. class is its tenant's, or waitlist.FlexClass.
func (b *Book) Open(e *Entry, tenant, model string, class int) {
	e.class = class
	e.book = b
	e.pair = Pair{cmp.Or(tenant, NoTenant), model}
	b.mu.Lock()
	defer b.mu.Unlock()
	e.index = len(b.open)
	b.open = append(b.open, e)
}

// sinceStart returns the time for an Entry's atomic fields.
func (b *Book) sinceStart() int64 { return max(int64(time.Since(b.started)), 1) }

// Unfinished returns the requests that wait or run.
func (b *Book) Unfinished() []observe.Unfinished {
	b.mu.Lock()
	defer b.mu.Unlock()
	list := make([]observe.Unfinished, len(b.open))
	for i, e := range b.open {
		list[i] = e.unfinished(b.sinceStart())
	}
	return list
}

// shortestWait is more than routing takes, so that a request counts as waiting only if something
// delays it.
const shortestWait = 100 * time.Millisecond

// flight is the requests of a tenant or a model at one moment.
type flight struct {
	// InFlight includes Waiting.
	InFlight    int64         `json:"in_flight,omitempty"`
	Waiting     int64         `json:"waiting,omitempty"`
	LongestWait time.Duration `json:"longest_wait,omitempty"`
	// OverLimit requests wait for their own limits, and are in no other count.
	OverLimit int64 `json:"over_limit,omitempty"`
	// LongestNonFlexWait is valid only with FlexWaiting: see nonFlexWait.
	FlexRunning        int64         `json:"flex_running,omitempty"`
	FlexWaiting        int64         `json:"flex_waiting,omitempty"`
	LongestNonFlexWait time.Duration `json:"longest_non_flex_wait,omitempty"`
}

// nonFlexWait is the longest wait of the requests that are not flex.
func (f *flight) nonFlexWait() time.Duration {
	if f.FlexWaiting == 0 {
		return f.LongestWait
	}
	return f.LongestNonFlexWait
}

func (f *flight) add(other flight) {
	f.LongestNonFlexWait = max(f.nonFlexWait(), other.nonFlexWait())
	f.FlexRunning += other.FlexRunning
	f.FlexWaiting += other.FlexWaiting
	f.InFlight += other.InFlight
	f.Waiting += other.Waiting
	f.OverLimit += other.OverLimit
	f.LongestWait = max(f.LongestWait, other.LongestWait)
}

// eachFlight calls do for each open entry. b.mu is held.
func (b *Book) eachFlight(do func(Pair, flight)) {
	now := time.Since(b.started)
	for _, e := range b.open {
		if e.isOverLimit.Load() {
			do(e.pair, flight{OverLimit: 1})
			continue
		}
		f := flight{InFlight: 1}
		if since := time.Duration(e.waitsSince.Load()); since > 0 && now-since >= shortestWait {
			f.Waiting = 1
			f.LongestWait = now - since
		}
		if e.isFlex() {
			f.FlexWaiting = f.Waiting
			f.FlexRunning = 1 - f.Waiting
		}
		do(e.pair, f)
	}
}

// WaitingByModel counts the requests that wait in this node.
func (b *Book) WaitingByModel() map[string]int64 {
	waiting := make(map[string]int64)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.eachFlight(func(pair Pair, f flight) { waiting[pair.Model] += f.Waiting })
	return waiting
}

// countStreams counts what all running streams have written since they were last counted.
func (b *Book) countStreams() {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, e := range b.open {
		b.countStream(e)
	}
}

// countStream is countStreams for one entry. b.mu is held.
func (b *Book) countStream(e *Entry) {
	s := &e.stream
	tokens := s.tokens.Load()
	if tokens == 0 {
		return
	}
	now := time.Since(b.started)
	added := laterTokens{max(tokens-s.counted.tokens, 0), max(time.Duration(s.took.Load())-s.counted.took, 0)}
	s.counted.add(added)

	pair := b.boundTenant(e.pair)
	counts := Counts{LaterTokens: added.tokens, LaterTokenMicros: added.took.Microseconds()}
	a := b.accountOf(pair)
	a.add(&counts)
	a.used = b.started.Add(now)
	a.pace.add(added, e.class, now)
	for _, t := range b.periodAt(now).of(pair) {
		t.Counts.add(&counts)
	}
}

// SamplePaces returns the pairs that have streamed in the last minute, sorted, and learns their
// usual times. Call it every few seconds, so that long streams count in the right minute.
func (b *Book) SamplePaces() (paces []Pace) {
	b.mu.Lock()
	lastClass := make(map[string]int) // by model
	for _, e := range b.open {
		b.countStream(e)
		lastClass[e.pair.Model] = max(lastClass[e.pair.Model], e.class)
	}
	now := time.Since(b.started)
	for pair, a := range b.accounts {
		p := &a.pace
		minute := p.lastMinute(now)
		if minute.tokens == 0 || pair.Tenant == Others || pair.Model == Others {
			continue
		}
		p.learn(minute, lastClass[pair.Model], now)
		paces = append(paces, Pace{Pair: pair, TimePerToken: minute.mean(), Tokens: minute.tokens, Usual: p.usual, BesideLower: now < p.besideLowerUntil})
	}
	b.mu.Unlock()
	slices.SortFunc(paces, func(a, b Pace) int { return comparePairs(a.Pair, b.Pair) })
	return paces
}

// Bounds of the outcomes of a period. Further ones count as Others.
const (
	maxOutcomes    = 200
	maxOutcomeName = 64 // bytes
)

// Outcome counts the requests that got the same outcome in place of a complete response. Its JSON
// form is part of /cluster/status.
type Outcome struct {
	// Name is an error code of the gateway, client_left, engine_error_event, or engine_ and the
	// engine's status.
	Name     string `json:"name"`
	Requests int64  `json:"requests"`
	// Stray are those among them that say little about the service: they had no valid key, an
	// unknown path, or asked for no work.
	Stray int64 `json:"stray,omitempty"`
}

// ResultOf returns one of the results from Answered to Abandoned. It uses the gateway's error code
// too, since a stream that has begun keeps the status 200.
func ResultOf(r *observe.Record) Counter {
	switch {
	case r.Abandoned, r.Status == observe.StatusClientGone:
		return Abandoned
	case r.Status == http.StatusTooManyRequests, r.Code == "queue_timeout", r.Code == "queue_full":
		return Refused
	case r.Status >= 500, r.Broken:
		return Failed
	case r.Status >= 400:
		return Invalid
	case r.Code != "":
		return Failed
	case r.End == observe.EndRefused: // the engine's error event, which the request has caused
		return Invalid
	}
	return Answered
}

// outcome is zero for a request that got a complete response.
func (r Request) outcome() Outcome {
	o, result := Outcome{Requests: 1}, ResultOf(r.Record)
	switch {
	case result == Abandoned:
		o.Name = "client_left"
	case r.Code != "":
		o.Name = r.Code
	case r.Status >= 400:
		o.Name = "engine_" + strconv.Itoa(r.Status)
	case result != Answered:
		o.Name = "engine_error_event"
	case r.End == observe.EndAborted:
		o.Name = "request_aborted"
	default:
		return Outcome{}
	}
	lacksKey := r.Status == http.StatusUnauthorized && r.Tenant == ""
	if result == Invalid && (lacksKey || r.Endpoint == "other" || !r.Computes) {
		o.Stray = 1
	}
	return o
}

// outcomes are by their names.
type outcomes map[string]Outcome

func (all outcomes) add(o Outcome) {
	if o.Requests == 0 {
		return
	}
	if _, known := all[o.Name]; !known && len(all) >= maxOutcomes {
		o.Name = Others
	}
	o.Requests += all[o.Name].Requests
	o.Stray += all[o.Name].Stray
	all[o.Name] = o
}

// isValid reports whether a peer's outcomes are within all bounds.
func (all outcomes) isValid() bool {
	for _, o := range all {
		if len(o.Name) > maxOutcomeName || o.Stray < 0 || o.Stray > o.Requests || o.Requests > maxCount {
			return false
		}
	}
	return len(all) <= maxOutcomes+1
}

func (all outcomes) commonestFirst() []Outcome {
	return slices.SortedFunc(maps.Values(all), func(a, b Outcome) int {
		return cmp.Or(cmp.Compare(b.Requests, a.Requests), cmp.Compare(a.Name, b.Name))
	})
}
