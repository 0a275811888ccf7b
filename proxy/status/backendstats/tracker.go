package backendstats

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/internal/collect"
	"kvca/proxy/backend/upstream"
	"kvca/proxy/status/observe"
	"kvca/proxy/status/trial"
	"kvca/proxy/status/window"
)

const (
	// The last minute is the slice in progress and the eleven before it.
	sliceLength = 5 * time.Second
	sliceCount  = 12
	// maxBackends bounds the backends that are counted, at 4 kB each. Their report fits a link's
	// frame.
	maxBackends = 5000
	// maxCount bounds a peer's counter, so that no sum overflows.
	maxCount = 1 << 50
)

// history is one backend's counters on this node.
type history struct {
	total  Tally
	minute window.Ring[Tally]
	// tokensPerEvent is a mean over the number of streams in streams.
	tokensPerEvent, streams float64
	obstacle                usualObstacle
}

// Tracker counts for each backend, by its id. It is safe for concurrent use.
type Tracker struct {
	started time.Time
	// GroupOf returns a backend's group, or false if it is not to be counted in any. Set it before
	// the first count.
	GroupOf func(id string) (Group, bool)
	// Trials compares groups of backends, by their counts since the groups' shares of the traffic
	// were set. Those go to the peers with the last minute.
	Trials trial.Recorder
	// TimeLimits has the attempts of this node that a proxy may have disconnected.
	TimeLimits TimeLimits

	mu            sync.Mutex
	own           map[string]*history
	groups        map[Group]*Tally // since the start; the groups of the backends in own
	peers         map[string]Tally // their sum; replaced, never changed
	missing       []string
	refusedFiles  map[string]RefusedFiles // by peer; replaced, never changed
	nodeFaults    map[string]NodeFaults   // likewise
	peerObstacles map[string]string       // by backend; see SplitObstacles
	lags          map[string]reportedLag  // by peer; only those that can't keep up
}

// NewTracker returns a Tracker that has counted nothing.
func NewTracker() *Tracker {
	return &Tracker{
		started: time.Now(), own: make(map[string]*history), groups: make(map[Group]*Tally), lags: make(map[string]reportedLag),
		GroupOf: func(string) (Group, bool) { return Group{}, false },
	}
}

func (t *Tracker) slice() int64 { return int64(time.Since(t.started) / sliceLength) }

// ComputedOn returns the backend that has computed the prompt of a request with a decision.
func ComputedOn(r *observe.Record) string {
	if r.Prefill > 0 && r.Decision.Prefill != "" {
		return r.Decision.Prefill
	}
	return r.Decision.Backend
}

// CountRequest counts a request for its backend. The prompt of a disaggregated request counts for
// its prefill engine.
func (t *Tracker) CountRequest(r *Request) {
	answer, computedOn := r.answerTally(), ComputedOn(r.Record)
	t.mu.Lock()
	defer t.mu.Unlock()
	prompt := r.promptTally()
	if computedOn != r.Decision.Backend {
		prompt[Answers] = 1
	}
	t.add(computedOn, &prompt)
	t.add(r.Decision.Backend, &answer)
	if answer[UnsplittableAnswers] > 0 && t.own[r.Decision.Backend] != nil {
		t.own[r.Decision.Backend].obstacle.count(r.SplitObstacle)
	}
}

// CountError counts an attempt that failed at the backend.
func (t *Tracker) CountError(id string, f upstream.Failure) {
	tally := Tally{Errors: 1}
	if f == upstream.StreamFailure {
		tally[CutAnswers] = 1
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.add(id, &tally)
}

// ReportsCached reports whether responses of the backend have had a count of cached tokens. Some
// engines leave out one that is 0.
func (t *Tracker) ReportsCached(id string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	h := t.own[id]
	return h != nil && h.total[CachedTokens] > 0
}

// TokensPerEvent returns the mean of what AddTokensPerEvent was given recently, or 1.
func (t *Tracker) TokensPerEvent(id string) float64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	if h := t.own[id]; h != nil && h.streams > 0 {
		return h.tokensPerEvent
	}
	return 1
}

// AddTokensPerEvent learns from one of the backend's streams how many tokens its short events have.
func (t *Tracker) AddTokensPerEvent(id string, tokens float64) {
	const rememberedStreams = 16
	t.mu.Lock()
	defer t.mu.Unlock()
	if h := t.historyOf(id); h != nil {
		h.streams = min(h.streams+1, rememberedStreams)
		h.tokensPerEvent += (tokens - h.tokensPerEvent) / h.streams
	}
}

// historyOf needs t.mu. It returns nil for a backend beyond maxBackends.
func (t *Tracker) historyOf(id string) *history {
	h := t.own[id]
	if h == nil && len(t.own) < maxBackends {
		h = &history{minute: window.New[Tally](sliceCount)}
		t.own[id] = h
	}
	return h
}

// add needs t.mu.
func (t *Tracker) add(id string, tally *Tally) {
	h := t.historyOf(id)
	if h == nil {
		return
	}
	slice := h.minute.At(t.slice())
	slice.Add(tally)
	// Summed over the minute, these two count the slices that had anything, and those that had an
	// error.
	slice[Slices] = 1
	slice[ErrorSlices] = min(slice[Errors], 1)
	h.total.Add(tally)
	if g, counted := t.GroupOf(id); counted {
		if t.groups[g] == nil {
			t.groups[g] = new(Tally)
		}
		t.groups[g].Add(tally)
	}
}

// Forget drops the backends that are gone, and the groups that no other one is in.
func (t *Tracker) Forget(isGone func(id string) bool) {
	t.Trials.ForgetBackends(isGone)
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.own, func(id string, _ *history) bool { return isGone(id) })
	if len(t.groups) == 0 {
		return
	}
	present := make(map[Group]bool)
	for id := range t.own {
		g, _ := t.GroupOf(id)
		present[g] = true
	}
	maps.DeleteFunc(t.groups, func(g Group, _ *Tally) bool { return !present[g] })
}

// ownMinute has the backends for which this node has counted something in the last minute.
// AddRecent also adds the later half of the minute to the counters that a Tally keeps for that half
// alone.
func (t *Tracker) ownMinute() map[string]Tally {
	t.mu.Lock()
	defer t.mu.Unlock()
	minute, now := make(map[string]Tally), t.slice()
	for id, h := range t.own {
		var sum Tally
		for age, slice := range h.minute.ByAge(now) {
			if age < sliceCount/2 {
				sum.AddRecent(slice)
			} else {
				sum.Add(slice)
			}
		}
		if sum[Slices] > 0 {
			minute[id] = sum
		}
	}
	return minute
}

// report is what a node reports to its peers.
type report struct {
	Backends map[string]Tally `json:"backends"`
	Trials   trial.Report     `json:"trials"`
	// Refusals has the files whose changes the node has rejected, with the reasons.
	Refusals RefusedFiles `json:"refusals,omitempty"`
	Lag      Lag          `json:"lag,omitzero"`
	Faults   NodeFaults   `json:"faults,omitzero"`
	// SplitObstacles is by backend.
	SplitObstacles map[string]string `json:"split_obstacles,omitempty"`
}

// Report encodes this node's last minute for its peers' SetPeers, in about 100 bytes for each busy
// backend, and 2 kB for each group. The files that the node has rejected, its lag and its faults
// are included, for the peers' findings.
func (t *Tracker) Report(refused RefusedFiles, lag Lag, faults NodeFaults) []byte {
	minute := t.ownMinute()
	r := report{minute, t.Trials.Report(), refused, lag, faults, t.ownSplitObstacles(minute)}
	text, _ := json.Marshal(r) // numbers and strings can't fail
	return text
}

// SetPeers replaces the peers' part of the last minute. reports has each one's Report by its name;
// one that is nil or malformed counts as missing.
func (t *Tracker) SetPeers(reports map[string][]byte) {
	sum := make(map[string]Tally)
	refusedFiles := make(map[string]RefusedFiles)
	lags := make(map[string]Lag)
	nodeFaults := make(map[string]NodeFaults)
	obstacles := make(map[string]string)
	var trials []trial.Report
	missing := window.Merge(reports, func(node string, r *report) bool {
		if r.Backends == nil || len(r.Backends) > maxBackends {
			return false
		}
		addNode(sum, r.Backends)
		addSplitObstacles(obstacles, r)
		trials = append(trials, r.Trials)
		lags[node] = r.Lag
		nodeFaults[node] = r.Faults
		if len(r.Refusals) > 0 {
			refusedFiles[node] = r.Refusals
		}
		return true
	})
	t.Trials.SetPeers(trials)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.peers, t.missing = sum, missing
	t.refusedFiles = refusedFiles
	t.nodeFaults = nodeFaults
	t.peerObstacles = obstacles
	t.setLags(lags, missing)
}

// RefusedByPeers returns the files that each peer has rejected. The caller must not change them.
func (t *Tracker) RefusedByPeers() map[string]RefusedFiles {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.refusedFiles
}

// RefusedFiles are the files of one node whose changes are not in effect, by their flags, such as
// --config.
type RefusedFiles map[string]FileRefusal

// FileRefusal says why a file's changes are not in effect. It has names and lines, but no values,
// which may be secrets. The zero value leaves the reason to the node's log. Its JSON form is part
// of the peer protocol.
type FileRefusal struct {
	// Faults are the places that are wrong, such as "line 7 (policy)".
	Faults []string `json:"faults,omitempty"`
	// NeedRestart are the settings of a valid file that only a restart changes. HeldBack are its
	// other changed settings.
	NeedRestart []string `json:"need_restart,omitempty"`
	HeldBack    []string `json:"held_back,omitempty"`
	// DropsKeys says that the file has lost its keys_file.
	DropsKeys bool `json:"drops_keys,omitempty"`
}

// ExplainRefusals returns the files of these flags, each with its reason if there is one.
func ExplainRefusals(flags []string, reasons map[string]FileRefusal) RefusedFiles {
	files := make(RefusedFiles, len(flags))
	for _, flag := range flags {
		files[flag] = reasons[flag]
	}
	return files
}

// addNode adds the tallies of another node, which are of the same minute.
func addNode(sum, node map[string]Tally) {
	for id, tally := range node {
		for i, n := range tally {
			tally[i] = min(max(n, 0), maxCount)
		}
		both := sum[id]
		before := both
		both.Add(&tally)
		for _, c := range []Counter{Slices, ErrorSlices} {
			both[c] = max(before[c], tally[c])
		}
		sum[id] = both
	}
}

// LastMinute returns the cluster's tally of each backend that was busy, and the peers that it
// lacks.
func (t *Tracker) LastMinute() (byBackend map[string]Tally, missing []string) {
	byBackend = t.ownMinute()
	t.mu.Lock()
	peers, missing := t.peers, t.missing
	t.mu.Unlock()
	addNode(byBackend, peers)
	return byBackend, missing
}

// lagMemory is how long a peer's lag counts while that peer reports nothing. Its lag may be why it
// does not.
const lagMemory = time.Minute

// Lag says how late a node's work is if the node can't keep up. The zero value is a node that keeps
// up.
type Lag struct {
	// Queue is the lag of its queues, and Timers the lag of all its work.
	Queue  time.Duration `json:"queue_ns,omitempty"`
	Timers time.Duration `json:"timers_ns,omitempty"`
}

type reportedLag struct {
	Lag
	at time.Time
}

// setLags records the lags of the peers that have reported, and the names of the other peers. The
// caller holds the lock.
func (t *Tracker) setLags(reported map[string]Lag, missing []string) {
	maps.DeleteFunc(t.lags, func(node string, l reportedLag) bool {
		return !slices.Contains(missing, node) || time.Since(l.at) > lagMemory
	})
	for node, l := range reported {
		if l != (Lag{}) {
			t.lags[node] = reportedLag{l, time.Now()}
		}
	}
}

// Lags returns the nodes that can't keep up: the peers, and this node if its own lag is not zero.
func (t *Tracker) Lags(node string, own Lag) map[string]Lag {
	t.mu.Lock()
	defer t.mu.Unlock()
	lags := make(map[string]Lag)
	for peer, l := range t.lags {
		lags[peer] = l.Lag
	}
	if own != (Lag{}) {
		lags[node] = own
	}
	return lags
}

// Group names the backends of one base model that are in one group. Name is "" for those without a
// group.
type Group struct{ Model, Name string }

// Labels returns the values of the labels model and group. Prometheus would drop an empty one.
func (g Group) Labels() []string { return []string{g.Model, cmp.Or(g.Name, "(none)")} }

// total is a row of the metrics.
type total struct {
	labels []string
	Tally
}

func (t *Tracker) backendTotals() (list []total) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, h := range t.own {
		list = append(list, total{[]string{id}, h.total})
	}
	return list
}

func (t *Tracker) groupTotals() (list []total) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for g, tally := range t.groups {
		list = append(list, total{g.Labels(), *tally})
	}
	return list
}

// Collector has this node's counters for each backend, since its start.
func (t *Tracker) Collector() prometheus.Collector {
	return newCollector("backend", t.backendTotals, "backend")
}

// GroupCollector has the same counters for each group. They don't fall when a backend leaves it.
func (t *Tracker) GroupCollector() prometheus.Collector {
	return newCollector("group", t.groupTotals, "model", "group")
}

// newCollector declares the counters of a backend or a group, as subject says.
func newCollector(subject string, totals func() []total, labels ...string) prometheus.Collector {
	sorted := func() []total {
		return slices.SortedFunc(slices.Values(totals()), func(a, b total) int { return slices.Compare(a.labels, b.labels) })
	}
	table := collect.Rows(sorted, func(row total) []string { return row.labels }, labels...)
	prefix := "kvca_" + subject + "_"
	add := func(name string, c Counter, unit float64, help string) {
		table.Counter(prefix+name, help, func(row total) float64 { return float64(row.Tally[c]) / unit })
	}
	add("answers_total", Answers, 1, "Complete, successful responses of the "+subject+" to this node.")
	add("errors_total", Errors, 1, "Attempts of this node that failed at the "+subject+", also if another backend then served the request.")
	add("prompt_tokens_total", PromptTokens, 1, "Prompt tokens of the "+subject+"'s responses, if it reports cached tokens.")
	add("output_tokens_total", OutputTokens, 1, "Tokens that the "+subject+" has generated, estimates included.")
	add("cached_tokens_total", CachedTokens, 1, "Prompt tokens that the "+subject+" took from its cache; divide by "+prefix+"prompt_tokens_total.")
	add("first_tokens_total", FirstTokens, 1, "Streamed responses of the "+subject+" whose first token was timed.")
	add("first_token_seconds_total", FirstTokenMicros, 1e6, "Time from sending a request to its first token; divide by "+prefix+"first_tokens_total.")
	add("later_tokens_total", LaterTokens, 1, "Tokens after the first one in the "+subject+"'s streamed responses.")
	add("later_token_seconds_total", LaterTokenMicros, 1e6, "Time from first to last tokens; divide by "+prefix+"later_tokens_total for the time per output token.")
	return table
}
