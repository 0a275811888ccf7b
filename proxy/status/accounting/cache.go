package accounting

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"
	"time"

	"kvca/proxy/status/window"
	"kvca/router/ticket"
)

const (
	cacheStep = 10 * time.Second
	// cacheSteps are ten minutes, and the step in progress.
	cacheSteps = 61
	// CacheWindow is the period of a CacheOverview.
	CacheWindow = (cacheSteps - 1) * cacheStep
	// maxCacheModels bounds the accounts of a node to 1.6 MB. Further models count as Others.
	maxCacheModels = 250
	// maxListedModels bounds a CacheOverview, and keeps a report with all steps within a link's
	// frame.
	maxListedModels = 100
)

// The indexes of cacheCounts. Peers exchange those, so new ones go last.
const (
	cachedTokens = iota
	newTokens
	evictedTokens
	elsewhereTokens
	lostTokens
	changedTokens    // a part of newTokens
	unreportedTokens // of prompts whose engine has not said what was cached
	followUps
	keptFollowUps
	busyTokens      // a part of elsewhereTokens
	forgottenTokens // another part of elsewhereTokens

	cacheCounters
)

// accountNames are the label values of the counts that add up to the prompts.
var accountNames = [...]string{
	cachedTokens: "cached", newTokens: "new",
	evictedTokens: string(ticket.MissEvicted), elsewhereTokens: string(ticket.MissElsewhere), lostTokens: string(ticket.MissLost),
}

// cacheCounts is a sum of accounts.
type cacheCounts [cacheCounters]int64

func (r Request) cacheCounts() (c cacheCounts) {
	a := &r.Account
	c[cachedTokens] = a.Cached
	c[newTokens] = a.New
	c[evictedTokens] = a.Evicted
	c[elsewhereTokens] = a.Elsewhere
	c[busyTokens] = a.Busy
	c[forgottenTokens] = a.Forgotten
	c[lostTokens] = a.Lost
	c[changedTokens] = a.Changed
	if !a.Counted {
		c[unreportedTokens] = r.PromptTokens
	}
	if a.FollowUp {
		c[followUps] = 1
	}
	if a.Kept {
		c[keptFollowUps] = 1
	}
	return c
}

func (c *cacheCounts) add(other *cacheCounts) {
	for i, n := range other {
		c[i] += n
	}
}

// countedTokens are the prompts whose engine has said what was cached.
func (c *cacheCounts) countedTokens() (n int64) {
	for i := range accountNames {
		n += c[i]
	}
	return n
}

// modelCache has the accounts of one model. Book.mu guards it.
type modelCache struct {
	total cacheCounts
	used  time.Time
	steps window.Ring[cacheCounts]
}

// history returns the ten minutes up to a step.
func (m *modelCache) history(step int64) cacheHistory {
	h := make(cacheHistory, cacheSteps)
	for age, counts := range m.steps.ByAge(step) {
		h[age] = *counts
	}
	return h
}

// cacheHistory has up to cacheSteps steps, the newest first.
type cacheHistory []cacheCounts

func (h cacheHistory) sum() (sum cacheCounts) {
	for i := range h {
		sum.add(&h[i])
	}
	return sum
}

// plus returns the sum of two histories. It may change h.
func (h cacheHistory) plus(other cacheHistory) cacheHistory {
	h = append(h, make(cacheHistory, max(len(other)-len(h), 0))...)
	for age := range other {
		h[age].add(&other[age])
	}
	return h
}

// cacheReport is the last ten minutes of one or more nodes. Its JSON form goes to peers.
type cacheReport struct {
	// Saved counts the cached tokens since the start.
	Saved  int64                   `json:"saved"`
	Models map[string]cacheHistory `json:"models"`
	// Unseen is the number of seconds in the ten minutes during which no node was running.
	Unseen int64 `json:"unseen,omitempty"`
}

// isValid reports whether a peer's report is there, and within all bounds.
func (r *cacheReport) isValid() bool {
	if r == nil || r.Saved < 0 || r.Saved > maxCount || len(r.Models) > maxListedModels {
		return false
	}
	for _, h := range r.Models {
		isOutside := func(c cacheCounts) bool { return slices.Min(c[:]) < 0 || slices.Max(c[:]) > maxCount/cacheSteps }
		if len(h) > cacheSteps || slices.ContainsFunc(h, isOutside) {
			return false
		}
	}
	return true
}

// addPeer adds a peer's report, as window.Merge asks.
func (r *cacheReport) addPeer(_ string, m *cacheMessage) bool {
	other := m.Cache
	if !other.isValid() {
		return false
	}
	r.Saved += other.Saved
	r.Unseen = max(min(r.Unseen, other.Unseen), 0)
	for model, h := range other.Models {
		r.Models[model] = r.Models[model].plus(h)
	}
	return true
}

// busiestFirst returns the models by their prompt tokens, and Others last.
func (r *cacheReport) busiestFirst() []string {
	tokens := make(map[string]int64, len(r.Models))
	for model, h := range r.Models {
		if sum := h.sum(); model != Others {
			tokens[model] = sum.countedTokens() + sum[unreportedTokens]
		}
	}
	return slices.SortedFunc(maps.Keys(r.Models), func(a, b string) int {
		return cmp.Or(cmp.Compare(tokens[b], tokens[a]), cmp.Compare(a, b))
	})
}

// keepBusiest keeps up to most models, and adds the rest to Others.
func (r *cacheReport) keepBusiest(most int) {
	if len(r.Models) <= most {
		return
	}
	for _, model := range r.busiestFirst()[max(most-1, 0):] {
		if model != Others {
			r.Models[Others] = r.Models[Others].plus(r.Models[model])
			delete(r.Models, model)
		}
	}
}

// stepAt returns the number of the step that has a time. A later change of the clock moves no step.
// Steps begin at the same time of day on all nodes. Peers' steps are added by their age, so a clock
// that is wrong shifts a node's part by less than one step.
func (b *Book) stepAt(t time.Time) int64 {
	return int64(time.Duration(b.started.UnixNano())+t.Sub(b.started)) / int64(cacheStep)
}

// countCache counts the account of a request that has ended at the given time. b.mu is held.
func (b *Book) countCache(r Request, ended time.Time) {
	if r.Uncacheable || r.PromptTokens <= 0 {
		return
	}
	m, counts := b.cacheOf(r.Model), r.cacheCounts()
	m.steps.At(b.stepAt(ended)).add(&counts)
	m.total.add(&counts)
	m.used = ended
	b.savedTokens += counts[cachedTokens]
}

// cacheOf returns the accounts in which a model is counted. b.mu is held.
func (b *Book) cacheOf(model string) *modelCache {
	if m := b.caches[model]; m != nil {
		return m
	}
	if len(b.caches) >= maxCacheModels && model != Others {
		return b.cacheOf(Others)
	}
	b.caches[model] = &modelCache{steps: window.New[cacheCounts](cacheSteps)}
	return b.caches[model]
}

// ownCache returns this node's last ten minutes. Without inSteps, each history is a single sum.
func (b *Book) ownCache(inSteps bool) *cacheReport {
	step := b.stepAt(time.Now())
	b.mu.Lock()
	r, models := &cacheReport{Saved: b.savedTokens, Models: make(map[string]cacheHistory)}, maps.Clone(b.caches)
	b.mu.Unlock()
	r.Unseen = int64(max(CacheWindow-time.Since(b.started), 0).Seconds())
	for model, m := range models {
		b.mu.Lock()
		h := m.history(step)
		b.mu.Unlock()
		switch sum := h.sum(); {
		case sum == cacheCounts{}:
		case inSteps:
			r.Models[model] = h
		default:
			r.Models[model] = cacheHistory{sum}
		}
	}
	r.keepBusiest(maxListedModels)
	return r
}

// cacheMessage is the part of a peer's response that CacheOverview reads.
type cacheMessage struct {
	Cache *cacheReport `json:"cache"`
}

// CacheReport encodes this node's last ten minutes in steps, for its peers' CacheOverview, in less
// than a MiB.
func (b *Book) CacheReport() []byte {
	own := b.ownCache(true)
	for most := maxListedModels / 2; ; most /= 2 {
		text, _ := json.Marshal(cacheMessage{own}) // numbers and strings can't fail
		if len(text) <= maxReportBytes {
			return text
		}
		own.keepBusiest(most)
	}
}

// CacheOverview is what became of the prompt tokens of the last ten minutes, on all nodes. Its JSON
// form is the response of GET /cache.
type CacheOverview struct {
	WindowS float64 `json:"window_s"`
	StepS   float64 `json:"step_s"`
	// CoveredS is less than WindowS while all nodes are younger than that. Prompts from before
	// their start count as new.
	CoveredS float64 `json:"covered_s"`
	// SavedTokens counts the cached tokens since each running node's start. It falls when a node
	// stops.
	SavedTokens int64 `json:"saved_tokens"`
	// Models has those with the most prompt tokens first. Requests that can't be cached count
	// nowhere.
	Models []ModelCache `json:"models"`
	// Lacks names the peers whose requests are missing.
	Lacks []string `json:"lacks,omitempty"`
}

// ModelCache is one model of a CacheOverview.
type ModelCache struct {
	Model string `json:"model"`
	CacheSums
	// Text describes the sums in words, and Remedies has one for each large cause, the largest
	// first. Status sets both.
	Text     string   `json:"text"`
	Remedies []Remedy `json:"remedies"`
	// Series has the steps, the oldest first. The last one is in progress.
	Series []CachePoint `json:"series,omitempty"`
}

// Remedy says what an operator can do about one cause of misses.
type Remedy struct {
	Cause ticket.MissCause `json:"cause"`
	Text  string           `json:"text"`
}

// CachePoint is one step of a ModelCache.
type CachePoint struct {
	// AtMS is its start, in milliseconds of Unix time.
	AtMS int64 `json:"at_ms"`
	CacheSums
}

// CacheSums is a sum of ticket.Account. The pointers are nil if no engine has said what was cached.
type CacheSums struct {
	// PromptTokens is the sum of the cached, new and missed ones. Without those, it is
	// UnreportedTokens.
	PromptTokens int64         `json:"prompt_tokens"`
	CachedTokens *int64        `json:"cached_tokens"`
	NewTokens    *int64        `json:"new_tokens"`
	MissedTokens *MissedTokens `json:"missed_tokens"`
	// ChangedTokens is a part of NewTokens.
	ChangedTokens *int64 `json:"changed_tokens"`
	// BusyTokens and ForgottenTokens are parts of MissedTokens.Elsewhere.
	BusyTokens      int64 `json:"busy_tokens,omitempty"`
	ForgottenTokens int64 `json:"forgotten_tokens,omitempty"`
	// UnreportedTokens are the prompts whose engine has not said what was cached. They may be
	// estimates.
	UnreportedTokens int64 `json:"unreported_tokens"`
	FollowUps        int64 `json:"follow_ups"`
	FollowUpsKept    int64 `json:"follow_ups_kept"`
}

// MissedTokens has the fields of ticket.Account with the same names.
type MissedTokens struct {
	Evicted   int64 `json:"evicted"`
	Elsewhere int64 `json:"elsewhere"`
	Lost      int64 `json:"lost"`
}

// Account returns the tokens as one account. It is not Counted if no engine has said what was
// cached.
func (s *CacheSums) Account() ticket.Account {
	if s.CachedTokens == nil {
		return ticket.Account{}
	}
	m := s.MissedTokens
	return ticket.Account{
		Cached: *s.CachedTokens, New: *s.NewTokens, Evicted: m.Evicted, Elsewhere: m.Elsewhere, Lost: m.Lost, Changed: *s.ChangedTokens,
		Busy: s.BusyTokens, Forgotten: s.ForgottenTokens, Counted: true,
	}
}

func sumsOf(c cacheCounts) CacheSums {
	s := CacheSums{PromptTokens: c[unreportedTokens], UnreportedTokens: c[unreportedTokens], FollowUps: c[followUps], FollowUpsKept: c[keptFollowUps]}
	if counted := c.countedTokens(); counted > 0 {
		s.PromptTokens = counted
		s.CachedTokens = &c[cachedTokens]
		s.NewTokens = &c[newTokens]
		s.MissedTokens = &MissedTokens{Evicted: c[evictedTokens], Elsewhere: c[elsewhereTokens], Lost: c[lostTokens]}
		s.ChangedTokens = &c[changedTokens]
		s.BusyTokens = c[busyTokens]
		s.ForgottenTokens = c[forgottenTokens]
	}
	return s
}

// CacheOverview adds the peers' reports, by their names, to this node's last ten minutes.
// withSeries needs reports from CacheReport; without it, those from Report will do. A report that
// is nil or malformed is missing.
func (b *Book) CacheOverview(reports map[string][]byte, withSeries bool) *CacheOverview {
	o := &CacheOverview{WindowS: CacheWindow.Seconds(), StepS: cacheStep.Seconds(), Models: []ModelCache{}}
	step, sum := b.stepAt(time.Now()), b.ownCache(withSeries)
	o.Lacks = window.Merge(reports, sum.addPeer)
	sum.keepBusiest(maxListedModels)
	o.SavedTokens = sum.Saved
	o.CoveredS = o.WindowS - float64(sum.Unseen)
	for _, model := range sum.busiestFirst() {
		row := ModelCache{Model: model, CacheSums: sumsOf(sum.Models[model].sum()), Remedies: []Remedy{}}
		if withSeries {
			row.Series = seriesOf(sum.Models[model], step)
		}
		o.Models = append(o.Models, row)
	}
	return o
}

// seriesOf returns all points of a history whose newest step has that number.
func seriesOf(h cacheHistory, step int64) []CachePoint {
	h = make(cacheHistory, cacheSteps).plus(h)
	series := make([]CachePoint, 0, cacheSteps)
	for age, c := range slices.Backward(h) {
		series = append(series, CachePoint{AtMS: (step - int64(age)) * cacheStep.Milliseconds(), CacheSums: sumsOf(c)})
	}
	return series
}
