package dashboard

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"time"

	"kvca/proxy/status/requestlog"
	"kvca/proxy/status/window"
)

// Second is one second's traffic.
type Second struct {
	// Second is the Unix time.
	Second int64 `json:"second"`
	Traffic
	// RecentP50 and RecentP90 are the times to the first token, in ms, of all streams of the ten
	// seconds that end with this one; 0 without any.
	RecentP50 float64 `json:"ttft_10s_p50_ms,omitempty"`
	RecentP90 float64 `json:"ttft_10s_p90_ms,omitempty"`
}

// Traffic counts the requests that finished in a period, and its peak concurrency.
type Traffic struct {
	Requests uint32 `json:"requests"`
	// Errors are the requests that `kvca status` counts as failed: statuses of 500 and above, and
	// streams that broke. Refused are those that it counts as rejected, invalid or abandoned.
	Errors  uint32 `json:"errors"`
	Refused uint32 `json:"refused"`
	// Degraded counts the decisions that were made without a response from the node that owns the
	// backend.
	Degraded uint32 `json:"degraded"`
	// PromptTokens and CachedTokens count only the requests whose engine reports what was cached.
	// Embeddings and others that can't be cached are left out.
	PromptTokens int64 `json:"prompt_tokens"`
	CachedTokens int64 `json:"cached_tokens"`
	OutputTokens int64 `json:"output_tokens"`
	// P50 and P90 are the time to a stream's first token, within 7 %; null where there was
	// none.
	P50      *float64 `json:"ttft_p50_ms"`
	P90      *float64 `json:"ttft_p90_ms"`
	InFlight int64    `json:"in_flight"`
	Queued   int64    `json:"queued"`
	// Reasons counts decisions by their reason; those that did not occur are left
	// out.
	Reasons map[string]uint32 `json:"reasons"`
}

func (s *bucket) traffic() Traffic {
	t := Traffic{
		Requests: s.requests, Errors: s.errors, Refused: s.refused, Degraded: s.degraded,
		PromptTokens: s.prompt, CachedTokens: s.cached, OutputTokens: s.output,
		InFlight: s.inFlight, Queued: s.queued, Reasons: map[string]uint32{},
	}
	if s.firstByte.count > 0 {
		p50, p90 := milliseconds(s.firstByte.quantile(.5)), milliseconds(s.firstByte.quantile(.9))
		t.P50, t.P90 = &p50, &p90
	}
	for i, n := range s.reasons {
		if n > 0 {
			t.Reasons[string(reasons[i])] = n
		}
	}
	return t
}

// recentSeconds is the time over which the charts' percentiles are taken. One second has too few
// streams, and the mean of its percentiles would hide the slow ones.
const recentSeconds = 10

func (r *report) withRecentPercentiles(s Second, age int64) Second {
	var merged histogram
	for earlier := range int64(recentSeconds) {
		b := r.Seconds[age+earlier]
		merged.merge(&b.firstByte)
	}
	s.RecentP50, s.RecentP90 = milliseconds(merged.quantile(.5)), milliseconds(merged.quantile(.9))
	return s
}

// Minute is the traffic of the last whole seconds, at most 60 of them.
type Minute struct {
	// Over is how many seconds it covers.
	Over int `json:"over_s"`
	Traffic
}

// liveResponse is the body of /live.
type liveResponse struct {
	// Now is the second that is in progress.
	Now    int64    `json:"now"`
	Window int      `json:"window_s"`
	Minute Minute   `json:"last_minute"`
	List   []Second `json:"seconds"`
	// Models divide the last minute. They are sorted by name, with the empty one last.
	Models []modelMinute `json:"models"`
	// Nodes counts the nodes whose traffic this is. MissingNodes did not respond, or have stopped
	// or restarted within the period.
	Nodes        int      `json:"nodes"`
	MissingNodes []string `json:"missing_nodes,omitempty"`
}

// modelMinute is one model's part of the last minute. Its peaks are not counted, and are 0.
type modelMinute struct {
	Model string `json:"model"`
	Traffic
}

// ServeLive serves each recorded second from ?since= to now, and the last minute's totals. With
// ?scope=cluster they are the sums over all nodes.
func (l *History) ServeLive(w http.ResponseWriter, r *http.Request) {
	since, err := queryNumber(r.URL.Query(), "since", 0)
	if err != nil {
		badParameter(w, "invalid_since", "since", err)
		return
	}
	scope := r.URL.Query().Get("scope")
	if scope != "" && scope != "node" && scope != "cluster" {
		badParameter(w, "invalid_scope", "scope", fmt.Errorf("expected node or cluster, got %.40q", scope))
		return
	}
	now := l.sample()
	seconds := uint16(min(max(now-int64(since)+1, 0), keptSeconds))
	// The percentiles of the oldest second that is asked for include the nine seconds before it.
	needed := min(seconds+recentSeconds-1, keptSeconds)
	sum := l.ownReport(now, needed)
	a := liveResponse{Now: now, Window: keptSeconds, Nodes: 1}
	if scope == "cluster" && l.cfg.AskPeers != nil {
		reports := l.cfg.AskPeers(r.Context(), needed)
		silent := window.Merge(reports, sum.addPeer)
		a.Nodes += len(reports) - len(silent)
		a.MissingNodes = l.cfg.LostNodes.AddTo(silent, max(time.Minute, time.Duration(seconds)*time.Second))
	}
	a.setTraffic(sum, seconds)
	writeJSON(w, a)
}

// setTraffic fills in a report's minute, its models, and the given number of its last seconds.
func (a *liveResponse) setTraffic(r *report, seconds uint16) {
	a.Minute = Minute{r.Over, r.Minute.traffic()}
	a.List = []Second{}
	for age := int64(seconds) - 1; age >= 0; age-- {
		if b, recorded := r.Seconds[age]; recorded {
			a.List = append(a.List, r.withRecentPercentiles(Second{Second: a.Now - age, Traffic: b.traffic()}, age))
		}
	}
	names := slices.Sorted(maps.Keys(r.Models))
	if len(names) > 0 && names[0] == "" {
		names = append(names[1:], "")
	}
	a.Models = []modelMinute{}
	for _, name := range names {
		b := r.Models[name]
		a.Models = append(a.Models, modelMinute{name, b.traffic()})
	}
}

// Pages of /decisions.
const (
	decisionsPage    = 50
	maxDecisionsPage = keptDecisions
)

// ServeDecisions serves the newest decisions after ?after=, at most ?limit= of them, the oldest
// first. With ?seq=, it serves only that decision. Candidates come with ?seq= or ?details=true.
func (l *History) ServeDecisions(w http.ResponseWriter, r *http.Request) {
	q := r.URL.Query()
	after, err := queryNumber(q, "after", 0)
	if err != nil {
		badParameter(w, "invalid_after", "after", err)
		return
	}
	limit, err := queryNumber(q, "limit", decisionsPage)
	if err == nil && (limit < 1 || limit > maxDecisionsPage) {
		err = fmt.Errorf("expected 1 to %d, got %d", maxDecisionsPage, limit)
	}
	if err != nil {
		badParameter(w, "invalid_limit", "limit", err)
		return
	}
	seq, err := queryNumber(q, "seq", 0)
	if err != nil {
		badParameter(w, "invalid_seq", "seq", err)
		return
	}
	// Decisions list their candidates only for some seconds after this time, since listing them
	// costs CPU.
	l.asked.Store(l.cfg.Now().Unix())
	newest, detail := l.newestDecision(), q.Get("details") == "true"
	first, last := max(after+1, newest+1-min(limit, newest)), newest
	if seq > 0 {
		first, last, detail = seq, min(seq, newest), true
	}
	list := []Decision{}
	var k Decision
	for s := first; s <= last; s++ {
		if l.decision(s, detail, &k) {
			list = append(list, k)
		}
	}
	writeJSON(w, map[string]any{"newest": newest, "kept": keptDecisions, "decisions": list})
}

// recentPeriod is how long the lists of requests and of key uses name a node that has stopped or
// restarted. Those lists have no period of their own, and the cluster remembers a stopped node for
// this long.
const recentPeriod = 10 * time.Minute

// ServeRequests serves the recent requests of all nodes that match the URL's parameters.
func (l *History) ServeRequests(w http.ResponseWriter, r *http.Request) {
	q, fault := requestlog.ParseQuery(r.URL.Query(), l.cfg.Now())
	if fault != nil {
		badParameter(w, "invalid_filter", fault.Parameter, fault.Err)
		return
	}
	list := l.requests.Find(q, l.cfg.Node, l.cfg.Now())
	if l.cfg.AskRequests != nil {
		list.AddPeers(q, l.cfg.AskRequests(r.Context(), q.Encode()))
		list.MissingNodes = l.cfg.LostNodes.AddTo(list.MissingNodes, recentPeriod)
	}
	writeJSON(w, list)
}

// RequestsReport responds to a peer's HistoryConfig.AskRequests in less than 1 MB. It returns nil
// for a query that it can't read.
func (l *History) RequestsReport(query []byte) []byte {
	return l.requests.Report(query, l.cfg.Node, l.cfg.Now())
}

// KeyUses returns the key uses of all nodes.
func (l *History) KeyUses(ctx context.Context) *requestlog.KeyUses {
	uses := l.requests.KeyUses()
	if l.cfg.AskRequests != nil {
		uses.AddPeers(l.cfg.AskRequests(ctx, []byte(requestlog.KeyUsesQuery)))
		uses.MissingNodes = l.cfg.LostNodes.AddTo(uses.MissingNodes, recentPeriod)
	}
	return uses
}

// KeepUsers says whether /requests has the end users. It has none until this is called.
func (l *History) KeepUsers(on bool) { l.requests.KeepUsers(on) }

func queryNumber(q url.Values, name string, absent uint64) (uint64, error) {
	text := q.Get(name)
	if text == "" {
		return absent, nil
	}
	n, err := strconv.ParseUint(text, 10, 63)
	if err != nil {
		return 0, fmt.Errorf("expected a whole number, got %q", text[:min(len(text), 40)])
	}
	return n, nil
}

// badParameter returns 400 for an invalid query parameter, in the admin API's format.
func badParameter(w http.ResponseWriter, code, param string, err error) {
	writeStatus(w, http.StatusBadRequest, map[string]any{"error": map[string]string{
		"message": "The parameter " + param + " is invalid: " + err.Error() + ".",
		"type":    "invalid_request_error", "param": param, "code": code,
	}})
}

func writeJSON(w http.ResponseWriter, v any) { writeStatus(w, http.StatusOK, v) }

func writeStatus(w http.ResponseWriter, status int, v any) {
	b, err := json.Marshal(v)
	if err != nil {
		http.Error(w, "can't be encoded: "+err.Error(), http.StatusInternalServerError)
		return
	}
	h := w.Header()
	h.Set("Content-Type", "application/json")
	h.Set("Content-Length", strconv.Itoa(len(b)))
	h.Set("Cache-Control", "no-store")
	w.WriteHeader(status)
	w.Write(b) // a reader that is gone loses nothing
}
