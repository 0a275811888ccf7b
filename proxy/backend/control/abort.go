package control

import (
	"cmp"
	"encoding/json"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"

	"kvca/proxy/backend"
	"kvca/proxy/backend/bodyfilter"
	"kvca/proxy/backend/upstream"
	"kvca/state/session"
)

// Abort says which requests a command ends. The zero value ends none. Nodes send it to each other
// as JSON.
type Abort struct {
	// All ends every request for the engines of Model, or of the fleet if that is empty.
	All   bool   `json:"all,omitempty"`
	Model string `json:"model,omitempty"`
	// Requests are the keys of the ids that the command names, maxAborted at most.
	Requests []session.Key `json:"requests,omitempty"`
}

// IsZero reports whether the abort ends no request.
func (a *Abort) IsZero() bool { return !a.All && len(a.Requests) == 0 }

// Each of these reads a command as its engine does. Engines reject a malformed body, so such a body
// aborts nothing.

func sglangAbort(_ url.Values, body []byte) Abort {
	var command struct {
		ID  string `json:"rid"`
		All bool   `json:"abort_all"`
	}
	if json.Unmarshal(body, &command) != nil {
		return Abort{}
	}
	return Abort{All: command.All, Requests: keysOf([]string{command.ID})}
}

// vllmAbort reads /abort_requests, where no id means all requests.
func vllmAbort(_ url.Values, body []byte) Abort {
	ids, ok := vllmAbortIDs(body)
	return Abort{All: ok && len(ids) == 0, Requests: keysOf(ids)}
}

// tokenAPIAbort reads /inference/v1/abort_requests, which ends only the requests that it names.
func tokenAPIAbort(_ url.Values, body []byte) Abort {
	ids, _ := vllmAbortIDs(body)
	return Abort{Requests: keysOf(ids)}
}

// vllmAbortIDs returns a body's request_ids, which are a list or one string. ok is false for a
// malformed body.
func vllmAbortIDs(body []byte) (ids []string, ok bool) {
	var one struct {
		ID string `json:"request_ids"`
	}
	if json.Unmarshal(body, &one) == nil {
		return slices.DeleteFunc([]string{one.ID}, func(id string) bool { return id == "" }), true
	}
	var list struct {
		IDs []string `json:"request_ids"`
	}
	if json.Unmarshal(body, &list) != nil {
		return nil, false
	}
	return list.IDs, true
}

// withVLLMNames adds to an abort the names by which vLLM knows its requests. The engine then ends
// each request that the gateway would end, and its client gets the partial response.
func withVLLMNames(body []byte) []byte {
	ids, _ := vllmAbortIDs(body)
	names := slices.Clone(ids)
	for _, id := range ids[:min(len(ids), maxAborted)] {
		switch {
		case id == "", strings.HasPrefix(id, chatPrefix), strings.HasPrefix(id, tokensPrefix):
		case strings.HasPrefix(id, completionPrefix):
			names = append(names, id+firstPromptSuffix)
		default:
			names = append(names, chatPrefix+id, tokensPrefix+id, completionPrefix+id+firstPromptSuffix)
		}
	}
	if len(names) == len(ids) {
		return body
	}
	list, _ := json.Marshal(names) // strings: can't fail
	rules := bodyfilter.Rules{Set: []bodyfilter.Member{{Name: "request_ids", Value: string(list), Raw: true}}}
	if edited, _, err := rules.Apply(body); err == nil {
		return edited
	}
	return body
}

// abortMode is the default of both engines' pauses.
const abortMode = "abort"

func sglangPause(_ url.Values, body []byte) Abort {
	var command struct{ Mode string }
	err := json.Unmarshal(body, &command)
	return Abort{All: err == nil && cmp.Or(command.Mode, abortMode) == abortMode}
}

func vllmPause(query url.Values, _ []byte) Abort {
	return Abort{All: cmp.Or(query.Get("mode"), abortMode) == abortMode && query.Get("wait_for_inflight_requests") != "true"}
}

func keysOf(ids []string) (keys []session.Key) {
	for _, id := range ids[:min(len(ids), maxAborted)] {
		if id != "" {
			keys = append(keys, session.NameKey(id))
		}
	}
	return keys
}

// vLLM puts a prefix before the id that a request specifies, and so does its response. It
// identifies a completion by that id and its prompt's number: the request ep-17 is cmpl-ep-17-0.
const (
	chatPrefix        = "chatcmpl-"
	tokensPrefix      = "generate-tokens-"
	completionPrefix  = "cmpl-"
	firstPromptSuffix = "-0"
)

// requestKeys returns the keys under which an abort may name a request with these ids.
func requestKeys(ids []string) (keys []session.Key) {
	for _, id := range ids {
		if id != "" {
			keys = append(keys, keysOf([]string{id, chatPrefix + id, tokensPrefix + id, completionPrefix + id, completionPrefix + id + firstPromptSuffix})...)
		}
	}
	return keys
}

const (
	// maxAborted is how many named requests a log keeps; the oldest go first. Waiters check it four
	// times a second.
	maxAborted = 1 << 16
	// maxAbortedModels is the same for aborts of whole models.
	maxAbortedModels = 1 << 10
)

// AbortLog numbers the aborts that a node has learned of. A request notes the number when it
// arrives, and asks whether a later abort has ended it. It is safe for concurrent use.
type AbortLog struct {
	last atomic.Uint64

	adding   sync.Mutex
	models   *lru.Cache[string, uint64] // the number of the last abort of all their requests
	requests *lru.Cache[session.Key, uint64]
}

// NewAbortLog returns an empty log.
func NewAbortLog() *AbortLog {
	models, _ := lru.New[string, uint64](maxAbortedModels) // it fails only for a size of 0
	requests, _ := lru.New[session.Key, uint64](maxAborted)
	return &AbortLog{models: models, requests: requests}
}

// Last is the number of the latest abort, 0 for none.
func (l *AbortLog) Last() uint64 { return l.last.Load() }

// Add records an abort.
func (l *AbortLog) Add(a Abort) {
	l.adding.Lock()
	defer l.adding.Unlock()
	number := l.last.Load() + 1
	if a.All {
		l.models.Add(a.Model, number)
	}
	for _, key := range a.Requests {
		l.requests.Add(key, number)
	}
	l.last.Store(number)
}

// Ended reports whether an abort since its arrival has ended a request. sharesEngines selects the
// models whose engines serve it.
func (l *AbortLog) Ended(t *upstream.AbortTarget, sharesEngines func(model string) bool) bool {
	since := t.Arrival
	if since == l.Last() {
		return false
	}
	for _, model := range l.models.Keys() {
		if number, _ := l.models.Peek(model); number > since && (model == "" || sharesEngines(model)) {
			return true
		}
	}
	for _, key := range requestKeys(t.IDs[:]) {
		if number, _ := l.requests.Peek(key); number > since {
			return true
		}
	}
	return false
}

const (
	// PollGap is the time between two calls of Enforcer.Poll for one command. Calls within that
	// time share a result.
	PollGap = 50 * time.Millisecond
	// engineGrace is how long engines may end none of the aborted requests before the gateway does.
	// A request that its engine ends keeps the text that it has so far.
	engineGrace = 2 * time.Second
	// activeTime is how long an abort counts as in progress without a sign of its command.
	activeTime = time.Second
)

// Enforcer ends the aborted requests that engines leave running. An engine's 200 is no proof of an
// abort: each of vLLM's API server processes knows only its own requests. The zero value is ready,
// and safe for concurrent use.
type Enforcer struct {
	mu        sync.Mutex
	polledAt  time.Time
	running   int          // as of the last Poll
	changedAt time.Time    // when running last changed
	activeAt  atomic.Int64 // the last Begin or Poll, in Unix nanoseconds
}

// Begin records that engines are about to get an abort.
func (e *Enforcer) Begin() { e.activeAt.Store(time.Now().UnixNano()) }

// IsActive reports whether an abort is in progress, so that it may be why an engine ends a request.
func (e *Enforcer) IsActive() bool { return time.Since(time.Unix(0, e.activeAt.Load())) < activeTime }

// Poll reports whether none of the requests that isAborted accepts runs at an engine any longer. It
// ends them once their number has not changed for engineGrace. Call it only after the engines have
// had the command.
func (e *Enforcer) Poll(pool *backend.Pool, isAborted func(*upstream.AbortTarget) bool) (ended bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	now := time.Now()
	e.activeAt.Store(now.UnixNano())
	if now.Sub(e.polledAt) < PollGap {
		return e.running == 0
	}
	running, backends := 0, pool.Backends()
	for _, b := range backends {
		running += b.CountRunning(isAborted)
	}
	if running != e.running || now.Sub(e.polledAt) > engineGrace {
		e.changedAt = now
	}
	e.polledAt, e.running = now, running
	if running > 0 && now.Sub(e.changedAt) >= engineGrace {
		for _, b := range backends {
			b.Abort(isAborted)
		}
	}
	return running == 0
}
