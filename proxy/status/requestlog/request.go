package requestlog

import (
	"math"
	"slices"
	"time"
	"unicode/utf8"

	"kvca/proxy/status/accounting"
	"kvca/proxy/status/observe"
	"kvca/router/plan"
	"kvca/router/ticket"
)

// Request is a request that has finished, waits or runs. Its JSON form is part of /requests.
type Request struct {
	RequestID string `json:"request_id"`
	// Node served the request, and Time is when it arrived, by that node's clock.
	Node     string    `json:"node"`
	Time     time.Time `json:"time"`
	Trace    string    `json:"trace,omitempty"`
	Endpoint string    `json:"endpoint"`
	// Model is truncated at 128 bytes. Alias, Tenant and User are truncated at 64.
	Model  string `json:"model"`
	Alias  string `json:"alias,omitempty"`
	Tenant string `json:"tenant,omitempty"`
	User   string `json:"user,omitempty"`
	// Key is the fingerprint of the request's API key, and KeyNote is that key's note.
	Key     string `json:"key,omitempty"`
	KeyNote string `json:"key_note,omitempty"`

	// Result is answered, failed, rejected, invalid, abandoned or unfinished. A stream that fails
	// keeps its Status of 200.
	Result string `json:"result"`
	Status int    `json:"status"`
	// Stage is held, queued or running, for an unfinished request. Its Status is 0, and its
	// Duration is its age.
	Stage string `json:"stage,omitempty"`
	// Code is the gateway's own error code.
	Code     string `json:"code,omitempty"`
	Streamed bool   `json:"streamed"`

	// Times are in milliseconds. The Timeline adds up to Duration. FirstToken includes all waits,
	// and is 0 unless a stream has had output.
	Duration   float64 `json:"duration_ms"`
	FirstToken float64 `json:"first_token_ms,omitempty"`
	Timeline   []Span  `json:"timeline"`
	// Delay is Duration without the time for generating the response at the model's usual pace.
	// MainDelay is the stage that has most of it, or none.
	Delay     float64 `json:"delay_ms,omitempty"`
	MainDelay string  `json:"main_delay"`
	// Held is the time of the stage "held".
	Held float64 `json:"held_ms,omitempty"`
	// Backlog is how many requests waited inside the engine when this one did, which may include
	// it.
	Backlog int `json:"backlog,omitempty"`

	// Backend got the last attempt, and is "" without one. PrefillBackend computed the prompt of a
	// disaggregated request.
	Backend        string `json:"backend"`
	PrefillBackend string `json:"prefill_backend,omitempty"`
	Attempts       int    `json:"attempts"`
	// FailedAttempts are the last three that have led to a retry, in their order.
	FailedAttempts []FailedAttempt `json:"failed_attempts,omitempty"`
	// Reason, MatchedBlocks and ChainBlocks come from the last decision: why it chose the backend,
	// how many of the prompt's blocks that backend was believed to hold, and how many the prompt
	// has.
	Reason        plan.Reason `json:"reason,omitempty"`
	MatchedBlocks int         `json:"matched_blocks"`
	ChainBlocks   int         `json:"chain_blocks"`

	// Token counts are null if they are unknown. Estimated says that the prompt's or the output's
	// count is the gateway's.
	PromptTokens *int64 `json:"prompt_tokens"`
	CachedTokens *int64 `json:"cached_tokens"`
	OutputTokens *int64 `json:"output_tokens"`
	Estimated    bool   `json:"tokens_estimated,omitempty"`
	// MissCause says why tokens that were sent before were computed again, and is "" without a
	// miss. They were evicted from all caches, elsewhere (on another backend that could have taken
	// the request), lost (on a backend that has restarted, was flushed or could not take it), or
	// after a changed prefix. MissedTokens are the tokens of the first three causes, and
	// ChangedTokens the tokens of the last.
	MissCause     ticket.MissCause `json:"miss_cause,omitempty"`
	MissedTokens  int64            `json:"missed_tokens,omitempty"`
	ChangedTokens int64            `json:"changed_tokens,omitempty"`
}

// FailedAttempt is an attempt that has led to a retry. Its JSON form is part of /requests.
type FailedAttempt struct {
	Backend string `json:"backend"`
	// Status is the backend's, 0 without a response. Failure is as in the metrics, and "" if the
	// backend was not at fault.
	Status   int     `json:"status"`
	Failure  string  `json:"failure,omitempty"`
	Duration float64 `json:"duration_ms"`
}

// keptAttempts bounds a request's failed attempts.
const keptAttempts = 3

// resultNames has Request.Result for each result of accounting.ResultOf.
var resultNames = map[accounting.Counter]string{
	accounting.Answered: "answered", accounting.Failed: "failed", accounting.Refused: "refused",
	accounting.Invalid: "invalid", accounting.Abandoned: "abandoned",
}

// field is a text that a client can choose.
type field int

const (
	idField field = iota
	traceField
	modelField
	aliasField
	tenantField
	userField
	fields
)

// maxFieldBytes bounds each field. The gateway accepts no longer ID.
var maxFieldBytes = [fields]int{idField: 128, traceField: 32, modelField: 128, aliasField: 64, tenantField: 64, userField: 64}

// clip truncates a text to a field's bound, at a character boundary.
func clip(f field, text string) string {
	end := maxFieldBytes[f]
	if len(text) <= end {
		return text
	}
	for back := 1; back < utf8.UTFMax && !utf8.RuneStart(text[end]); back++ {
		end--
	}
	return text[:end]
}

// entry is a request as a log keeps it. Its strings are the gateway's own constants and the names
// of backends, which all entries share. What a client can choose is copied into text, since the
// original may be a part of a large body.
type entry struct {
	number   uint64 // counts the log's requests from 1
	began    int64  // in Unix nanoseconds
	timeline timeline
	// These are as in Request.
	firstToken, delay time.Duration

	text []byte         // the fields, one after the other
	ends [fields]uint16 // of each field in text

	endpoint, code, backend, prefillBackend string
	key, keyNote                            string
	stage                                   string // "" for a finished request
	reason                                  plan.Reason
	missCause                               ticket.MissCause
	failedAttempts                          []FailedAttempt

	result                     accounting.Counter
	prompt, cached, output     int32 // tokens, -1 if unknown
	missed, changed            int32 // tokens
	matchedBlocks, chainBlocks int32
	backlog                    int32
	status, attempts           uint16
	mainDelay                  stage
	streamed, estimated        bool
}

// fill makes e a copy of r, in the buffer that e has.
func (e *entry) fill(r *observe.Record, number uint64, withUser bool) {
	*e = entry{
		number: number, began: r.Began.UnixNano(), timeline: timelineOf(r), text: e.text,
		key: r.Key, keyNote: r.KeyNote, endpoint: r.Endpoint, code: r.Code, failedAttempts: lastAttempts(r.Retried), result: accounting.ResultOf(r),
		prompt: narrow(r.PromptTokens), cached: narrow(r.CachedTokens), output: narrow(r.OutputTokens),
		missCause: r.Account.Cause(), missed: narrow(r.Account.Missed()), changed: narrow(r.Account.Changed),
		status: uint16(r.Status), attempts: uint16(r.Attempts), streamed: r.Streamed, estimated: r.PromptEstimated || r.OutputEstimated,
	}
	delays := e.timeline.delays(r)
	e.delay = delays.total()
	e.mainDelay = e.timeline.mainDelay(&delays)
	e.backlog = narrow(r.Backlog)
	if r.Streamed {
		e.firstToken = r.FirstByte
	}
	if d := r.Decision; d != nil {
		e.backend = d.Backend
		e.prefillBackend = d.Prefill
		e.reason = d.Reason
		e.matchedBlocks = int32(d.MatchedBlocks)
		e.chainBlocks = int32(d.ChainBlocks)
	}
	texts := [fields]string{idField: r.ID, traceField: r.Trace, modelField: r.Model, aliasField: r.Alias, tenantField: r.Tenant}
	if withUser {
		texts[userField] = r.User
	}
	e.setFields(&texts)
}

func (e *entry) setFields(texts *[fields]string) {
	size := 0
	for f := range fields {
		texts[f] = clip(f, texts[f])
		size += len(texts[f])
		e.ends[f] = uint16(size)
	}
	if size > cap(e.text) { // append would take up to twice the size
		e.text = make([]byte, 0, (size+31)&^31)
	}
	e.text = e.text[:0]
	for _, text := range texts {
		e.text = append(e.text, text...)
	}
}

func (e *entry) field(f field) []byte {
	if f == 0 {
		return e.text[:e.ends[0]]
	}
	return e.text[e.ends[f-1]:e.ends[f]]
}

func narrow(tokens int64) int32 { return int32(min(max(tokens, -1), math.MaxInt32)) }

// known is nil for a count that is unknown.
func known(tokens int32) *int64 {
	if tokens < 0 {
		return nil
	}
	return new(int64(tokens))
}

// lastAttempts lists the attempts up to last, at most keptAttempts of them.
func lastAttempts(last *observe.FailedAttempt) []FailedAttempt {
	n := 0
	for a := last; a != nil && n < keptAttempts; a = a.Previous {
		n++
	}
	if n == 0 {
		return nil
	}
	list := make([]FailedAttempt, n)
	for a := last; n > 0; a = a.Previous {
		n--
		list[n] = FailedAttempt{Backend: a.Backend, Status: a.Status, Failure: a.Failure, Duration: milliseconds(a.Took)}
	}
	return list
}

// request copies the entry. The failed attempts are shared, and never change.
func (e *entry) request(node string, withUser bool) Request {
	r := Request{
		RequestID: string(e.field(idField)), Node: node, Time: time.Unix(0, e.began).UTC(), Trace: string(e.field(traceField)), Endpoint: e.endpoint,
		Model: string(e.field(modelField)), Alias: string(e.field(aliasField)), Tenant: string(e.field(tenantField)),
		Key: e.key, KeyNote: e.keyNote, Result: e.resultName(), Stage: e.stage, Status: int(e.status), Code: e.code, Streamed: e.streamed,
		Duration: milliseconds(e.timeline.total()), FirstToken: milliseconds(e.firstToken), Timeline: e.timeline.spans(),
		Delay: milliseconds(e.delay), MainDelay: stageNames[e.mainDelay], Held: milliseconds(e.timeline[held]), Backlog: int(e.backlog),
		Backend: e.backend, PrefillBackend: e.prefillBackend, Attempts: int(e.attempts), FailedAttempts: e.failedAttempts,
		Reason: e.reason, MatchedBlocks: int(e.matchedBlocks), ChainBlocks: int(e.chainBlocks),
		PromptTokens: known(e.prompt), CachedTokens: known(e.cached), OutputTokens: known(e.output), Estimated: e.estimated,
		MissCause: e.missCause, MissedTokens: int64(e.missed), ChangedTokens: int64(e.changed),
	}
	if withUser {
		r.User = string(e.field(userField))
	}
	return r
}

func (e *entry) resultName() string {
	if e.stage != "" {
		return unfinished
	}
	return resultNames[e.result]
}

// hasTried reports whether the request has been at a backend whose ID is wanted.
func (e *entry) hasTried(isWanted func(id string) bool) bool {
	return isWanted(e.backend) || isWanted(e.prefillBackend) ||
		slices.ContainsFunc(e.failedAttempts, func(a FailedAttempt) bool { return isWanted(a.Backend) })
}
