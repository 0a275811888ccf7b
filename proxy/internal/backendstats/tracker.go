package backendstats

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/proxy/internal/upstream"
	"kvca/state/collect"
)

const (
	// The last minute is the slice under way and the eleven before it.
	sliceLength = 5 * time.Second
	sliceCount  = 12
	// maxBackends bounds the backends that are counted, at 3 kB each. Their report fits a link's frame.
	maxBackends = 5000
	// maxCount bounds a peer's counter, so that no sum overflows.
	maxCount = 1 << 50
)

// history is one backend's counters on this node.
type history struct {
	total  Tally
	slices [sliceCount]Tally
	number [sliceCount]int64 // of each slice, since the tracker's start
}

// Tracker counts for each backend, by its id. It is safe for concurrent use.
type Tracker struct {
	started time.Time

	mu      sync.Mutex
	own     map[string]*history
	peers   map[string]Tally // their sum; replaced, never changed
	missing []string
}

// NewTracker returns a Tracker that has counted nothing.
func NewTracker() *Tracker { return &Tracker{started: time.Now(), own: make(map[string]*history)} }

func (t *Tracker) slice() int64 { return int64(time.Since(t.started) / sliceLength) }

// CountRequest counts a request for its backend. The prompt of a split request counts for its prefill engine.
func (t *Tracker) CountRequest(r *Request) {
	answer, computedOn := r.answerTally(), r.Decision.Backend
	if r.Prefill > 0 && r.Decision.Prefill != "" {
		computedOn = r.Decision.Prefill
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	h := t.own[computedOn]
	prompt := r.promptTally(h != nil && h.total[CachedTokens] > 0)
	if computedOn != r.Decision.Backend {
		prompt[Answers] = 1
	}
	t.add(computedOn, &prompt)
	t.add(r.Decision.Backend, &answer)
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

// add needs t.mu.
func (t *Tracker) add(id string, tally *Tally) {
	h := t.own[id]
	if h == nil {
		if len(t.own) >= maxBackends {
			return
		}
		h = new(history)
		t.own[id] = h
	}
	now := t.slice()
	i := now % sliceCount
	if h.number[i] != now {
		h.number[i] = now
		h.slices[i] = Tally{}
	}
	h.slices[i].Add(tally)
	h.slices[i][Slices] = 1
	h.slices[i][ErrorSlices] = min(h.slices[i][Errors], 1)
	h.total.Add(tally)
}

// Forget drops the backends that are gone.
func (t *Tracker) Forget(isGone func(id string) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.own, func(id string, _ *history) bool { return isGone(id) })
}

// ownMinute has the backends for which this node has counted something in the last minute.
func (t *Tracker) ownMinute() map[string]Tally {
	t.mu.Lock()
	defer t.mu.Unlock()
	minute, oldest := make(map[string]Tally), t.slice()-sliceCount+1
	for id, h := range t.own {
		var sum Tally
		for i := range h.slices {
			if h.number[i] >= oldest {
				sum.Add(&h.slices[i])
			}
		}
		if sum[Slices] > 0 {
			minute[id] = sum
		}
	}
	return minute
}

// report is what a node tells its peers.
type report struct {
	Backends map[string]Tally `json:"backends"`
}

// Report encodes this node's last minute for its peers' SetPeers, in about 100 bytes for each busy backend.
func (t *Tracker) Report() []byte {
	text, _ := json.Marshal(report{t.ownMinute()}) // numbers and strings can't fail
	return text
}

// SetPeers replaces the peers' part of the last minute. reports has each one's Report by its name; one
// that is nil, malformed or of an earlier version counts as missing.
func (t *Tracker) SetPeers(reports map[string][]byte) {
	sum := make(map[string]Tally)
	var missing []string
	for node, text := range reports {
		var r report
		if json.Unmarshal(text, &r) != nil || r.Backends == nil || len(r.Backends) > maxBackends {
			missing = append(missing, node)
			continue
		}
		addNode(sum, r.Backends)
	}
	slices.Sort(missing)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.peers, t.missing = sum, missing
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

// LastMinute returns the cluster's tally of each backend that was busy, and the peers that it lacks.
func (t *Tracker) LastMinute() (byBackend map[string]Tally, missing []string) {
	byBackend = t.ownMinute()
	t.mu.Lock()
	peers, missing := t.peers, t.missing
	t.mu.Unlock()
	addNode(byBackend, peers)
	return byBackend, missing
}

// total is a row of the metrics.
type total struct {
	id string
	Tally
}

func (t *Tracker) totals() (list []total) {
	t.mu.Lock()
	for id, h := range t.own {
		list = append(list, total{id, h.total})
	}
	t.mu.Unlock()
	slices.SortFunc(list, func(a, b total) int { return strings.Compare(a.id, b.id) })
	return list
}

// Collector has this node's counters since its start.
func (t *Tracker) Collector() prometheus.Collector {
	table := collect.Rows(t.totals, func(row total) []string { return []string{row.id} }, "backend")
	add := func(name string, c Counter, unit float64, help string) {
		table.Counter(name, help, func(row total) float64 { return float64(row.Tally[c]) / unit })
	}
	add("kvca_backend_answers_total", Answers, 1, "Whole, successful answers of the backend to this node.")
	add("kvca_backend_errors_total", Errors, 1, "Attempts of this node that failed at the backend, also if another backend then answered.")
	add("kvca_backend_prompt_tokens_total", PromptTokens, 1, "Prompt tokens of the backend's answers, if it reports cached tokens.")
	add("kvca_backend_cached_tokens_total", CachedTokens, 1, "Prompt tokens that the backend took from its cache; divide by kvca_backend_prompt_tokens_total.")
	add("kvca_backend_first_tokens_total", FirstTokens, 1, "Streamed answers of the backend whose first token was timed.")
	add("kvca_backend_first_token_seconds_total", FirstTokenMicros, 1e6, "Time from sending a request to its first token; divide by kvca_backend_first_tokens_total.")
	add("kvca_backend_later_tokens_total", LaterTokens, 1, "Tokens after the first one in the backend's streamed answers.")
	add("kvca_backend_later_token_seconds_total", LaterTokenMicros, 1e6, "Time from first to last tokens; divide by kvca_backend_later_tokens_total for the time per output token.")
	return table
}
