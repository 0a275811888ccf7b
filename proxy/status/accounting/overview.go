package accounting

import (
	"cmp"
	"encoding/json"
	"maps"
	"math"
	"slices"
	"time"

	"kvca/proxy/status/window"
)

const (
	// maxReportBytes keeps a report within a link's frame.
	maxReportBytes = 900 << 10
	// maxCount bounds a peer's number, so that no sum overflows.
	maxCount = 1 << 48
	// MaxRows bounds each list of an Overview. The least busy entries share the last row, as
	// Others.
	MaxRows = 1000
)

// Overview is what the tenants have used in the last minute, and what they have in flight, on all
// nodes. Its JSON form is part of /cluster/status.
type Overview struct {
	// Tenants and Models have the same requests. Those that wait longest come first, then those
	// with the most tokens.
	Tenants []Row `json:"tenants"`
	Models  []Row `json:"models"`
	Total   Row   `json:"total"`
	// Users has the heaviest users, and those who are rejected most or wait longest.
	Users []UserRow `json:"users,omitempty"`
	// Unanswered has what requests got in place of a complete response, the most common first.
	Unanswered []Outcome `json:"unanswered,omitempty"`
	// Lacks names the peers whose requests are missing.
	Lacks []string `json:"lacks,omitempty"`
}

// HasTenants reports whether any request had a tenant.
func (o *Overview) HasTenants() bool {
	return slices.ContainsFunc(o.Tenants, func(r Row) bool { return r.Name != NoTenant })
}

// Row is a tenant, a model, or the sum of all.
type Row struct {
	Name string `json:"name"`
	// Requests have ended, whatever their result. The next four results are among them.
	Requests  int64 `json:"requests"`
	Failed    int64 `json:"failed"`
	Refused   int64 `json:"refused"`
	Invalid   int64 `json:"invalid"`
	Abandoned int64 `json:"abandoned"`

	PromptTokens    int64 `json:"prompt_tokens"`
	CachedTokens    int64 `json:"cached_tokens"`
	OutputTokens    int64 `json:"output_tokens"`
	EstimatedTokens int64 `json:"estimated_tokens"`
	// CachedShare is the hit rate of the requests that can be cached, and whose engine has said how
	// much was. It is nil without any.
	CachedShare *float64 `json:"cached_share"`
	// The times to the first token come from streams, within 6 %, and are nil without any.
	FirstTokenP50 *float64 `json:"first_token_p50_ms"`
	FirstTokenP90 *float64 `json:"first_token_p90_ms"`
	// TimePerToken is the mean of streams, running ones included and flex ones left out. It is nil
	// without any.
	TimePerToken *float64 `json:"tpot_ms"`

	// Running requests are at an engine, and Waiting ones in the gateway.
	Running     int64   `json:"running"`
	Waiting     int64   `json:"waiting"`
	LongestWait float64 `json:"longest_wait_s"`
	// OverLimit requests wait for a concurrency limit. They are not among Waiting.
	OverLimit int64 `json:"over_limit,omitempty"`
	// Share is the row's part of all running requests. It is nil while none runs.
	Share *float64 `json:"share"`
	// Flex has the figures of the requests that have asked to give way. It is zero unless some of
	// them wait.
	Flex Flex `json:"flex,omitzero"`

	// Status sets the rest, for tenants.

	// RoomShare is the row's part of what all tenants use of its models' engines, and DueShare the
	// part that the settings give it. Both are from 0 to 1, and nil without a queue or while it has
	// no request.
	RoomShare *float64 `json:"room_share,omitempty"`
	DueShare  *float64 `json:"due_share,omitempty"`
	// BehindHigherPriority says that the row waits, and that a tenant of a higher priority with a
	// model in common is active. For the lowest of several priorities it need not be active: a
	// batch also waits at night.
	BehindHigherPriority bool `json:"behind_higher_priority,omitempty"`
}

// Flex counts the flex requests of a Row.
type Flex struct {
	Answered int64 `json:"answered"`
	Running  int64 `json:"running"`
	Waiting  int64 `json:"waiting"`
	// OthersLongestWait is the longest wait of the row's other requests, in seconds.
	OthersLongestWait float64 `json:"others_longest_wait_s"`
}

// MakesProgress reports whether any of its requests runs, or has been served.
func (r *Row) MakesProgress() bool {
	return r.Running > 0 || r.Requests > r.Failed+r.Refused+r.Invalid+r.Abandoned
}

// Tokens is the sum of prompts and responses, estimates included.
func (r *Row) Tokens() int64 { return r.PromptTokens + r.OutputTokens + r.EstimatedTokens }

// report is what a node reports to its peers.
type report struct {
	Usage period    `json:"usage"`
	Users []UserRow `json:"users,omitempty"`
	cacheMessage
}

// Report encodes this node's last minute for its peers' Overview, and the sums for their
// CacheOverview, in less than a MiB.
func (b *Book) Report() []byte {
	own, cache := b.lastMinute(), b.ownCache(false)
	notable := b.recentUsers().notable(reportedUsers)
	for most := MaxTenants / 2; ; most /= 2 {
		// Numbers and strings can't fail to encode.
		text, _ := json.Marshal(report{own, notable, cacheMessage{cache}})
		if len(text) <= maxReportBytes {
			return text
		}
		own.Tenants.keepBusiest(most)
		own.Models.keepBusiest(most)
		cache.keepBusiest(most)
	}
}

// Overview adds the peers' reports, by their names, to this node's last minute. A report that is
// nil or malformed is missing.
func (b *Book) Overview(reports map[string][]byte) *Overview {
	sum, allUsers, o := b.lastMinute(), b.recentUsers(), new(Overview)
	o.Lacks = window.Merge(reports, func(_ string, r *report) bool {
		isValid := r.Usage.Tenants.isValid() && r.Usage.Models.isValid() && r.Usage.Unanswered.isValid() && areValid(r.Users)
		if isValid {
			sum.add(r.Usage)
			allUsers.addRows(r.Users)
		}
		return isValid
	})
	var total tally
	for _, t := range sum.Models {
		total.add(t)
	}
	o.Total = total.row("", &total)
	o.Unanswered = sum.Unanswered.commonestFirst()
	o.Tenants = sum.Tenants.rows(&total)
	o.Models = sum.Models.rows(&total)
	o.Users = allUsers.notable(listedUsers)
	return o
}

// isValid reports whether a peer's tallies are there, and within all bounds.
func (t tallies) isValid() bool {
	isCount := func(n int64) bool { return n >= 0 && n <= maxCount }
	for _, one := range t {
		if one == nil || !isCount(one.InFlight) || !isCount(one.Waiting) || one.Waiting > one.InFlight {
			return false
		}
		if !isCount(one.OverLimit) || !isCount(one.FlexRunning) || !isCount(one.FlexWaiting) || one.FlexWaiting > one.Waiting {
			return false
		}
		for _, n := range one.Counts {
			if !isCount(n) {
				return false
			}
		}
		for bin, n := range one.FirstTokens {
			if bin >= binCount || !isCount(n) {
				return false
			}
		}
	}
	return t != nil && len(t) <= MaxTenants+1
}

// busiestFirst returns the names in the order of an Overview.
func (t tallies) busiestFirst() []string {
	tokens := func(t *tally) int64 {
		return t.Counts[PromptTokens] + t.Counts[OutputTokens] + t.Counts[EstimatedTokens]
	}
	return slices.SortedFunc(maps.Keys(t), func(a, b string) int {
		x, y := t[a], t[b]
		return cmp.Or(cmp.Compare(y.LongestWait, x.LongestWait), cmp.Compare(tokens(y), tokens(x)), cmp.Compare(a, b))
	})
}

// keepBusiest keeps up to most tallies, and adds the rest to the tally of Others.
func (t tallies) keepBusiest(most int) {
	if len(t) <= most {
		return
	}
	rest := cmp.Or(t[Others], new(tally))
	delete(t, Others)
	for _, name := range t.busiestFirst()[max(most-1, 0):] {
		rest.add(t[name])
		delete(t, name)
	}
	t[Others] = rest
}

func (t tallies) rows(total *tally) []Row {
	t.keepBusiest(MaxRows)
	rows := make([]Row, 0, len(t))
	for _, name := range t.busiestFirst() {
		if name != Others {
			rows = append(rows, t[name].row(name, total))
		}
	}
	if rest := t[Others]; rest != nil {
		rows = append(rows, rest.row(Others, total))
	}
	return rows
}

func (t *tally) row(name string, total *tally) Row {
	c := &t.Counts
	r := Row{
		Name: name, Requests: c.requests(), Failed: c[Failed], Refused: c[Refused], Invalid: c[Invalid], Abandoned: c[Abandoned],
		PromptTokens: c[PromptTokens], CachedTokens: c[CachedTokens], OutputTokens: c[OutputTokens], EstimatedTokens: c[EstimatedTokens],
		FirstTokenP50: t.firstTokenMS(.5), FirstTokenP90: t.firstTokenMS(.9),
		Running: t.InFlight - t.Waiting, Waiting: t.Waiting, OverLimit: t.OverLimit, LongestWait: t.LongestWait.Round(shortestWait).Seconds(),
	}
	if c[LaterTokens] > 0 {
		r.TimePerToken = new(float64(c[LaterTokenMicros]/c[LaterTokens]) / 1000)
	}
	if t.FlexWaiting > 0 {
		r.Flex = Flex{Answered: c[FlexAnswered], Running: t.FlexRunning, Waiting: t.FlexWaiting, OthersLongestWait: t.nonFlexWait().Round(shortestWait).Seconds()}
	}
	if prompt, cached := c.hitTokens(); c[CacheReports] > 0 && prompt > 0 {
		r.CachedShare = new(float64(cached) / float64(prompt))
	}
	if running := total.InFlight - total.Waiting; running > 0 {
		r.Share = new(float64(r.Running) / float64(running))
	}
	return r
}

const (
	// The last minute is the slice in progress and the five before it.
	sliceLength = 10 * time.Second
	sliceCount  = 6
	// maxModels bounds the models of a slice. Further ones count as Others.
	maxModels = 1000

	// First tokens are counted in six bins for each doubling, from 1 ms to 35 minutes. A bin's
	// middle is within 6 % of its values.
	binsPerDoubling = 6
	binCount        = 21 * binsPerDoubling
)

// tally is the last minute of a tenant or a model, or a slice of it. Its JSON form goes to peers.
type tally struct {
	Counts Counts `json:"counts"`
	// FirstTokens counts streams by the bin of their time to the first token.
	FirstTokens map[uint8]int64 `json:"first_tokens,omitempty"`
	flight
}

func (t *tally) add(other *tally) {
	t.Counts.add(&other.Counts)
	t.flight.add(other.flight)
	for bin, n := range other.FirstTokens {
		t.addFirstTokens(bin, n)
	}
}

func (t *tally) addFirstTokens(bin uint8, n int64) {
	if t.FirstTokens == nil {
		t.FirstTokens = make(map[uint8]int64)
	}
	t.FirstTokens[bin] += n
}

func binOf(d time.Duration) uint8 {
	ms := max(float64(d)/float64(time.Millisecond), 1)
	return uint8(min(math.Log2(ms)*binsPerDoubling, binCount-1))
}

// firstTokenMS returns a quantile of the time to the first token, in milliseconds. It is nil
// without streams.
func (t *tally) firstTokenMS(quantile float64) *float64 {
	var streams int64
	for _, n := range t.FirstTokens {
		streams += n
	}
	if streams == 0 {
		return nil
	}
	bin := uint8(0)
	for rank := int64(math.Ceil(quantile * float64(streams))); bin < binCount-1 && rank > t.FirstTokens[bin]; bin++ {
		rank -= t.FirstTokens[bin]
	}
	return new(math.Round(math.Exp2((float64(bin) + .5) / binsPerDoubling)))
}

// tallies are by the name of a tenant or a model.
type tallies map[string]*tally

// of returns the tally of a name, or the tally of Others if there are already most.
func (t tallies) of(name string, most int) *tally {
	if known := t[name]; known != nil {
		return known
	}
	if len(t) >= most && name != Others {
		return t.of(Others, most)
	}
	t[name] = new(tally)
	return t[name]
}

// period has the same requests twice: by tenant and by model.
type period struct {
	Tenants    tallies  `json:"tenants"`
	Models     tallies  `json:"models"`
	Unanswered outcomes `json:"unanswered"`
}

func newPeriod() period { return period{make(tallies), make(tallies), make(outcomes)} }

// of returns the two tallies in which a pair is counted.
func (p period) of(pair Pair) [2]*tally {
	return [2]*tally{p.Tenants.of(pair.Tenant, MaxTenants), p.Models.of(pair.Model, maxModels)}
}

func (p period) add(other period) {
	for _, o := range other.Unanswered {
		p.Unanswered.add(o)
	}
	for name, t := range other.Tenants {
		p.Tenants.of(name, MaxTenants).add(t)
	}
	for name, t := range other.Models {
		p.Models.of(name, maxModels).add(t)
	}
}

// sliceOf returns the number of the slice that has a time since the book's start.
func sliceOf(at time.Duration) int64 { return int64(at / sliceLength) }

// periodAt returns the slice in which something that happens at that time is counted. b.mu is held.
func (b *Book) periodAt(at time.Duration) period {
	p := b.minute.At(sliceOf(at))
	if p.Tenants == nil {
		*p = newPeriod()
	}
	return *p
}

// count counts a request.
func (p period) count(pair Pair, counts *Counts, r Request) {
	p.Unanswered.add(r.outcome())
	firstToken := r.firstToken()
	for _, t := range p.of(pair) {
		t.Counts.add(counts)
		if firstToken > 0 {
			t.addFirstTokens(binOf(firstToken), 1)
		}
	}
}

// lastMinute returns this node's last minute, with the requests in flight. It holds the lock for
// one slice at a time.
func (b *Book) lastMinute() period {
	b.countStreams()
	sum, now := newPeriod(), sliceOf(time.Since(b.started))
	for age := range int64(sliceCount) {
		b.mu.Lock()
		if p := b.minute.Get(now - age); p != nil {
			sum.add(*p)
		}
		b.mu.Unlock()
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.eachFlight(func(pair Pair, f flight) {
		for _, t := range sum.of(pair) {
			t.flight.add(f)
		}
	})
	return sum
}
