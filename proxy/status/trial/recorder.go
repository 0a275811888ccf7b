package trial

import (
	"maps"
	"slices"
	"sync"
	"time"
)

// maxGroups bounds the groups of all models that are counted, at 3 kB each. Further ones have no
// responses.
const maxGroups = 128

// Recorder adds up what each group has served since the shares were set. The zero value is ready,
// and it is safe for concurrent use.
type Recorder struct {
	mu     sync.Mutex
	shares map[string]float64
	setAt  time.Time
	own    map[string]*Record  // by model
	groups int                 // in own
	names  map[string][]string // see SetGroups
	peers  []Report
	loads  map[string]*loadIntegral // by backend
}

// Record is what the groups of one model have served.
type Record struct {
	// Since is when the first attempt that counts ended.
	Since time.Time `json:"since"`
	// Groups has the backends without a group under "".
	Groups map[string]*Sums `json:"groups"`
}

// Report is what a node reports to its peers.
type Report struct {
	Shares map[string]float64 `json:"shares"`
	Models map[string]*Record `json:"models"`
}

// Group names the backends of one base model that are in one group.
type Group struct{ Model, Name string }

// SetShares starts all counts again if the shares have changed. The map must not be changed
// afterwards.
func (r *Recorder) SetShares(shares map[string]float64, now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !maps.Equal(shares, r.shares) {
		r.shares, r.setAt = shares, now
		r.own, r.groups = nil, 0
	}
}

// AddAnswer counts a response that has ended now, unless its request began under other shares.
func (r *Recorder) AddAnswer(g Group, a *Answer, began, now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !began.Before(r.setAt) {
		r.sums(g, now).AddAnswer(a)
	}
}

// AddError counts an attempt that has failed now.
func (r *Recorder) AddError(g Group, conversation uint64, now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.sums(g, now).AddError(conversation)
}

// sums needs r.mu. Beyond maxGroups it returns sums that are not kept.
func (r *Recorder) sums(g Group, now time.Time) *Sums {
	record := r.own[g.Model]
	if record != nil && record.Groups[g.Name] != nil {
		return record.Groups[g.Name]
	}
	sums := new(Sums)
	if r.groups == maxGroups {
		return sums
	}
	if r.own == nil {
		r.own = make(map[string]*Record)
	}
	if record == nil {
		record = &Record{Since: now, Groups: make(map[string]*Sums)}
		r.own[g.Model] = record
	}
	record.Groups[g.Name] = sums
	r.groups++
	return sums
}

// SetGroups names the groups that each model has now, in any fixed order. A model whose groups have
// changed starts again: a comparison covers one period, and a group that returns may be another
// version.
func (r *Recorder) SetGroups(ofModels map[string][]string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for model, record := range r.own {
		before, known := r.names[model]
		if now := ofModels[model]; len(now) == 0 || known && !slices.Equal(before, now) {
			r.groups -= len(record.Groups)
			delete(r.own, model)
		}
	}
	r.names = ofModels
}

// Report returns a copy of this node's counts.
func (r *Recorder) Report() Report {
	r.mu.Lock()
	defer r.mu.Unlock()
	report := Report{Shares: r.shares, Models: make(map[string]*Record)}
	report.add(r.own)
	return report
}

// SetPeers replaces the peers' reports, which must not be changed afterwards.
func (r *Recorder) SetPeers(reports []Report) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.peers = reports
}

// Records returns, by model, the counts of this node and of the peers that have the same shares.
func (r *Recorder) Records() map[string]*Record {
	sum := r.Report()
	r.mu.Lock()
	peers := r.peers
	r.mu.Unlock()
	for _, peer := range peers {
		if maps.Equal(peer.Shares, sum.Shares) {
			sum.add(peer.Models)
		}
	}
	return sum.Models
}

// add takes up to maxGroups groups from records, which may be a peer's.
func (r *Report) add(records map[string]*Record) {
	groups := 0
	for model, record := range records {
		if record == nil {
			continue
		}
		if groups += len(record.Groups); groups > maxGroups {
			return
		}
		if r.Models[model] == nil {
			r.Models[model] = &Record{Since: record.Since, Groups: make(map[string]*Sums)}
		}
		r.Models[model].add(record)
	}
}

func (r *Record) add(other *Record) {
	if other.Since.Before(r.Since) {
		r.Since = other.Since
	}
	for name, sums := range other.Groups {
		if sums == nil {
			continue
		}
		if r.Groups[name] == nil {
			r.Groups[name] = new(Sums)
		}
		r.Groups[name].Add(sums)
	}
}

// Sum adds up some of the groups. The record may be nil.
func (r *Record) Sum(groups ...string) *Sums {
	sum := new(Sums)
	for _, name := range groups {
		if r != nil && r.Groups[name] != nil {
			sum.Add(r.Groups[name])
		}
	}
	return sum
}

// loadIntegral adds up a backend's load over time. It is exact for one node. The requests of peers
// come and go between two readings, so it interpolates linearly.
type loadIntegral struct {
	at   time.Time
	load float64
	area float64 // in requests times seconds
}

// LoadReading is the state of a backend's load at one moment. The zero value is none.
type LoadReading struct {
	backend *loadIntegral
	loadIntegral
}

// ReadLoad notes that a backend's load has just gone from before to after. Call it whenever a
// request of this node arrives there or leaves, and wherever else a reading is needed.
func (r *Recorder) ReadLoad(backend string, before, after float64, now time.Time) LoadReading {
	r.mu.Lock()
	defer r.mu.Unlock()
	l := r.loads[backend]
	if l == nil {
		if r.loads == nil {
			r.loads = make(map[string]*loadIntegral)
		}
		l = &loadIntegral{at: now}
		r.loads[backend] = l
	}
	if now.After(l.at) {
		l.area += (l.load + before) / 2 * now.Sub(l.at).Seconds()
		l.at = now
	}
	l.load = after
	return LoadReading{l, *l}
}

// ForgetBackends drops the loads of the backends that are gone.
func (r *Recorder) ForgetBackends(isGone func(id string) bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.loads, func(id string, _ *loadIntegral) bool { return isGone(id) })
}

// Since returns the time since an earlier reading, and the mean load during it. Both are 0 unless
// the two readings are of one backend.
func (end LoadReading) Since(start LoadReading) (d time.Duration, load float64) {
	if start.backend == nil || start.backend != end.backend {
		return 0, 0
	}
	if d = end.at.Sub(start.at); d <= 0 {
		return 0, start.load
	}
	return d, (end.area - start.area) / d.Seconds()
}
