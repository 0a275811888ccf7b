package requestlog

import (
	"cmp"
	"encoding/json"
	"math"
	"net/url"
	"slices"
	"strings"
	"time"

	"kvca/proxy/status/window"
)

const (
	// delayWindow is the period over which a list sums up where the requests' time went.
	delayWindow = 10 * time.Minute
	// maxDelayModels bounds the models of those sums. Further ones are left out.
	maxDelayModels = 64
	// maxReportBytes bounds a report, so that it fits into a frame between nodes.
	maxReportBytes = 1_000_000
)

// List is the response to a search. Its JSON form is the body of /requests, and a node's report to
// a peer.
type List struct {
	// Requests are the first matches in the query's order, and Matched counts all.
	Requests []Request `json:"requests"`
	Matched  int       `json:"matched"`
	// Unfinished counts the requests that wait or run, and are left out only because the query has
	// not asked for them.
	Unfinished int `json:"unfinished"`
	// CompleteSince is the time since which the nodes have every request. IsPartial says that the
	// query has asked for an earlier time.
	CompleteSince time.Time `json:"complete_since"`
	IsPartial     bool      `json:"partial,omitempty"`
	// Delays sum up the matches that have ended in the last ten minutes, by the model's name.
	Delays []ModelDelays `json:"delays"`
	// Nodes counts the nodes that were searched. MissingNodes did not respond, or have stopped or
	// restarted recently. OutdatedNodes is always empty.
	Nodes         int      `json:"nodes"`
	MissingNodes  []string `json:"missing_nodes,omitempty"`
	OutdatedNodes []string `json:"outdated_nodes,omitempty"`
}

// ModelDelays says where the time of a model's requests went. Its JSON form is part of /requests.
type ModelDelays struct {
	Model    string `json:"model"`
	Requests int    `json:"requests"`
	// Timeline is the sum of the requests' timelines.
	Timeline []Span `json:"timeline"`
}

// Find searches this node's requests. node is its name.
func (l *Log) Find(q *Query, node string, now time.Time) *List {
	list := &List{Requests: []Request{}, Nodes: 1}
	list.noteCompleteSince(q, l.completeSince())
	withUser, delays := l.keepsUsers.Load(), delaySums{}
	delaysFrom := now.Add(-delayWindow).UnixNano()
	var last *Request // a match that does not come before this one is beyond the limit
	add := func(e *entry) {
		if !q.matches(e, node, withUser) {
			return
		}
		if e.stage != "" && !q.listsUnfinished() {
			list.Unfinished++
			return
		}
		list.Matched++
		took := e.timeline.total()
		// Other requests may specify any model.
		if e.stage == "" && e.began+int64(took) >= delaysFrom && (e.attempts > 0 || e.timeline[held]+e.timeline[queue] > 0) {
			delays.add(e.field(modelField), 1, &e.timeline)
		}
		times := Request{Time: time.Unix(0, e.began), Duration: milliseconds(took), FirstToken: milliseconds(e.firstToken), Delay: milliseconds(e.delay)}
		if string(e.field(idField)) == q.word {
			times.RequestID = q.word
		}
		if last != nil && q.compare(&times, last) >= 0 {
			return
		}
		list.Requests = append(list.Requests, e.request(node, withUser))
		if len(list.Requests) == 2*q.limit {
			list.keepFirst(q, q.limit)
			last = new(list.Requests[q.limit-1])
		}
	}
	l.each(add)
	l.eachUnfinished(add) // afterwards, so that a request that ends meanwhile is not listed twice
	list.keepFirst(q, q.limit)
	list.Delays = delays.list()
	return list
}

// noteCompleteSince records the time since which one node has every request.
func (l *List) noteCompleteSince(q *Query, since time.Time) {
	l.CompleteSince = later(l.CompleteSince, since)
	l.IsPartial = (!q.since.IsZero() || !q.until.IsZero()) && q.since.Before(l.CompleteSince)
}

// compare orders two requests as the query wants them. One whose whole ID was searched for comes
// first.
func (q *Query) compare(a, b *Request) int {
	switch isA, isB := a.RequestID == q.word, b.RequestID == q.word; {
	case q.word == "", isA == isB:
	case isA:
		return -1
	default:
		return 1
	}
	return cmp.Or(cmp.Compare(q.sortTime(b), q.sortTime(a)), b.Time.Compare(a.Time))
}

// sortTime is the time by which the query puts the longest first, or 0 for the newest first.
func (q *Query) sortTime(r *Request) float64 {
	switch q.order {
	case "slowest":
		return r.Duration
	case "first_token":
		return r.FirstToken
	case "delay":
		return r.Delay
	}
	return 0
}

// keepFirst sorts the requests, and drops all but n.
func (l *List) keepFirst(q *Query, n int) {
	slices.SortStableFunc(l.Requests, func(a, b Request) int { return q.compare(&a, &b) })
	l.Requests = l.Requests[:min(n, len(l.Requests))]
}

// Report responds to a peer's encoded query with a List in JSON, of at most 1 MB. If the requests
// are too long for that, it has fewer than the query's limit. It serves KeyUsesQuery too, and
// returns nil for a query that it can't read.
func (l *Log) Report(query []byte, node string, now time.Time) []byte {
	if string(query) == KeyUsesQuery {
		text, _ := json.Marshal(l.KeyUses()) // strings and times of this century can't fail
		return text
	}
	parameters, err := url.ParseQuery(string(query))
	if err != nil {
		return nil
	}
	q, fault := ParseQuery(parameters, now)
	if fault != nil {
		return nil
	}
	list := l.Find(q, node, now)
	for {
		text, _ := json.Marshal(list) // numbers, strings and times of this century can't fail
		if len(text) <= maxReportBytes || len(list.Requests) == 0 {
			return text
		}
		list.Requests = list.Requests[:len(list.Requests)/2]
	}
}

// AddPeers merges the peers' reports for the list's query, by their names. A report is nil for a
// peer that did not reply.
func (l *List) AddPeers(q *Query, reports map[string][]byte) {
	delays, limit := delaySums{}, q.limit
	delays.addList(l.Delays)
	l.MissingNodes = window.Merge(reports, func(_ string, peer *List) bool {
		if peer.Requests == nil {
			return false
		}
		// A longer list could lack some of this peer's requests.
		if peer.Matched > len(peer.Requests) {
			limit = min(limit, len(peer.Requests))
		}
		l.Nodes++
		l.Matched += peer.Matched
		l.Unfinished += peer.Unfinished
		l.noteCompleteSince(q, peer.CompleteSince)
		l.Requests = append(l.Requests, peer.Requests...)
		l.keepFirst(q, limit)
		delays.addList(peer.Delays)
		return true
	})
	l.Delays = delays.list()
}

// delaySums adds up timelines by model.
type delaySums map[string]*delaySum

type delaySum struct {
	requests int
	timeline timeline
}

func (s delaySums) add(model []byte, requests int, t *timeline) {
	sum := s[string(model)]
	if sum == nil {
		if len(model) == 0 || len(s) >= maxDelayModels {
			return
		}
		sum = new(delaySum)
		s[string(model)] = sum
	}
	sum.requests += requests
	for i, d := range t {
		sum.timeline[i] += d
	}
}

// addList skips the stages that only a later release knows.
func (s delaySums) addList(models []ModelDelays) {
	for _, m := range models {
		var t timeline
		for _, span := range m.Timeline {
			if i := slices.Index(stageNames[:], span.Stage); i >= 0 {
				t[i] = time.Duration(math.Round(span.MS*1000)) * time.Microsecond
			}
		}
		s.add([]byte(m.Model), m.Requests, &t)
	}
}

func (s delaySums) list() []ModelDelays {
	list := make([]ModelDelays, 0, len(s))
	for model, sum := range s {
		list = append(list, ModelDelays{Model: model, Requests: sum.requests, Timeline: sum.timeline.spans()})
	}
	slices.SortFunc(list, func(a, b ModelDelays) int { return strings.Compare(a.Model, b.Model) })
	return list
}
