// Package backendstats counts what each backend has served: since the node's start for the metrics,
// and in the last minute, over the whole cluster, for status and the findings.
//
// A node counts its own requests. Every few seconds it fetches the last minute of each peer, and
// adds the two when it is asked.
package backendstats

import (
	"math"
	"time"

	"kvca/proxy/status/observe"
	"kvca/proxy/status/tokentime"
)

// Counter is one number of a Tally. Peers exchange tallies as lists, so new counters go at the end.
type Counter int

// The counters of a Tally.
const (
	// Answers counts the complete, successful responses. Errors are attempts that failed, even if
	// another backend then served the request.
	Answers Counter = iota
	Errors
	// PromptTokens and CachedTokens count only the responses whose engine reports what was cached.
	PromptTokens
	CachedTokens
	// ExpectedHits are the responses that the router expected to find ExpectedTokens in the cache.
	ExpectedHits
	ExpectedTokens
	// The work of all requests, including abandoned ones, and estimated where the engine reports
	// none. ContextTokens is each prompt's length times the length of its response: what decoding
	// reads.
	SentTokens
	ComputedTokens
	OutputTokens
	ContextTokens
	// Each time has a count, and a sum in microseconds.
	FirstTokens
	FirstTokenMicros
	LaterTokens
	LaterTokenMicros
	TimedAnswers
	AnswerMicros
	// These sum the logarithms of each response's times, for GeometricByHalf. LaterTokenLogs has
	// DecodedAnswers of them.
	FirstTokenLogs
	LaterTokenLogs
	DecodedAnswers
	AnswerLogs
	// ChangedPrompts lost LostTokens because their tools or system text differed from the turn
	// before.
	ChangedPrompts
	LostTokens
	// Slices is the number of five-second parts of the minute in which something was counted.
	Slices
	// CutAnswers are the Errors that came after the response's headers. ErrorSlices is Slices for
	// Errors.
	CutAnswers
	ErrorSlices
	// EmptyAnswers are the Answers that lack the text which was asked for.
	EmptyAnswers
	// FoundTokens are the ExpectedTokens that were cached.
	FoundTokens
	_ // reserved, because peers identify a counter by its position
	// These repeat the counts and logarithms of the three times for the recent half of the minute;
	// see recentParts.
	recentFirstTokens
	recentFirstTokenLogs
	recentDecodedAnswers
	recentLaterTokenLogs
	recentTimedAnswers
	recentAnswerLogs
	// CutPrompts were truncated by the engine to fit its context.
	CutPrompts
	// UnsplittableAnswers are the Answers whose requests had a Request.SplitObstacle.
	UnsplittableAnswers
	// RepetitiveAnswers are the Answers that are one token over and over.
	RepetitiveAnswers
	counters
)

// recentParts has the counter that holds another's part of the recent half.
var recentParts = map[Counter]Counter{
	FirstTokens: recentFirstTokens, FirstTokenLogs: recentFirstTokenLogs,
	DecodedAnswers: recentDecodedAnswers, LaterTokenLogs: recentLaterTokenLogs,
	TimedAnswers: recentTimedAnswers, AnswerLogs: recentAnswerLogs,
}

const (
	// minExpectedTokens is the least match that every engine's blocks are small enough to hit.
	minExpectedTokens = 512
	// minLaterTokens is the least length of a response whose time per token counts. Shorter ones
	// come in one read.
	minLaterTokens = 4
	// logUnits is how many steps of a counter make a natural logarithm of 1.
	logUnits = 100
)

// Tally holds one backend's counters. None is negative.
type Tally [counters]int64

// Add adds another tally's counters.
func (t *Tally) Add(other *Tally) {
	for i, n := range other {
		t[i] += n
	}
}

// Ratio divides two counters. It is 0 if the second one is.
func (t *Tally) Ratio(sum, count Counter) float64 {
	if t[count] == 0 {
		return 0
	}
	return float64(t[sum]) / float64(t[count])
}

// AddRecent is Add for a tally from the recent half of the minute.
func (t *Tally) AddRecent(other *Tally) {
	t.Add(other)
	for whole, part := range recentParts {
		t[part] += other[whole]
	}
}

// GeometricByHalf returns the geometric means of times, in microseconds, for the earlier and the
// recent half of a minute. A few stalls hardly move them. A half without responses has 0.
func (t *Tally) GeometricByHalf(logs, count Counter) (halves [2]float64) {
	recentLogs, recentCount := recentParts[logs], recentParts[count]
	if earlier := t[count] - t[recentCount]; earlier > 0 {
		halves[0] = math.Exp(float64(t[logs]-t[recentLogs]) / float64(earlier) / logUnits)
	}
	if t[recentCount] > 0 {
		halves[1] = math.Exp(t.Ratio(recentLogs, recentCount) / logUnits)
	}
	return halves
}

// setTime counts one time.
func (t *Tally) setTime(count, micros, logs Counter, d time.Duration) {
	t[count] = 1
	t[micros] = max(d.Microseconds(), 1)
	t[logs] = logOf(t[micros])
}

func logOf(micros int64) int64 { return int64(logUnits * math.Log(float64(max(micros, 1)))) }

// Request is a request that has asked a backend for work, and has ended.
type Request struct {
	// Record has a Decision.
	*observe.Record
	// Answered says that the response was complete and successful.
	Answered bool
	// Empty says that the response had no text, although text was asked for.
	Empty bool
	// RepeatsToken says that the response's text was one token over and over.
	RepeatsToken bool
	// WasCut says that the engine has truncated the request's prompt.
	WasCut bool
	// LostTokens is what a change of the request's tools or system text has cost, 0 without one.
	LostTokens int64
	// Later gives a stream's time per token.
	Later tokentime.Later
	// SplitObstacle says what has kept the request from its model's prefill engines, or is "".
	SplitObstacle string
}

// promptTally counts the request for the backend that computed its prompt. The router's decision
// has found MatchedBlocks of the prompt's ChainBlocks on that backend. The same share of its tokens
// is expected to be cached, and stands in where the engine gives no count (-1).
func (r *Request) promptTally() (t Tally) {
	d, prompt, cached := r.Decision, max(r.PromptTokens, 0), r.CachedTokens
	expected := prompt * int64(d.MatchedBlocks) / int64(max(d.ChainBlocks, 1))
	if r.CountsInHitRate() {
		t[PromptTokens], t[CachedTokens] = prompt, cached
		if expected >= minExpectedTokens {
			t[ExpectedHits], t[ExpectedTokens] = 1, expected
			t[FoundTokens] = min(cached, expected)
		}
	}
	if cached < 0 {
		cached = expected
	}
	t[SentTokens], t[ComputedTokens] = prompt, max(prompt-cached, 0)
	if r.LostTokens > 0 {
		t[ChangedPrompts], t[LostTokens] = 1, r.LostTokens
	}
	switch {
	case r.Prefill > 0:
		t.setTime(FirstTokens, FirstTokenMicros, FirstTokenLogs, r.Prefill)
	case r.Streamed && r.isTimed():
		t.setTime(FirstTokens, FirstTokenMicros, FirstTokenLogs, r.atBackend(r.FirstByte))
	}
	return t
}

// answerTally counts the request for the backend that generated its response.
func (r *Request) answerTally() (t Tally) {
	output := max(r.OutputTokens, 0)
	t[OutputTokens], t[ContextTokens] = output, output*max(r.PromptTokens, 0)
	if r.Answered {
		t[Answers] = 1
	}
	if r.Answered && r.SplitObstacle != "" {
		t[UnsplittableAnswers] = 1
	}
	if r.Empty {
		t[EmptyAnswers] = 1
	}
	if r.RepeatsToken {
		t[RepetitiveAnswers] = 1
	}
	if r.WasCut {
		t[CutPrompts] = 1
	}
	if r.isTimed() {
		t.setTime(TimedAnswers, AnswerMicros, AnswerLogs, r.atBackend(r.Duration))
	}
	if r.Answered && r.Later.Tokens >= minLaterTokens {
		t[LaterTokens], t[LaterTokenMicros] = r.Later.Tokens, r.Later.Took.Microseconds()
		t[DecodedAnswers], t[LaterTokenLogs] = 1, logOf(t[LaterTokenMicros]/t[LaterTokens])
	}
	return t
}

// isTimed is false after a retry, whose times include the time at another backend.
func (r *Request) isTimed() bool { return r.Answered && r.Attempts == 1 && r.FirstByte > 0 }

// atBackend subtracts the time spent in the gateway from a time since the request's arrival.
func (r *Request) atBackend(d time.Duration) time.Duration { return d - r.Queued - r.Gateway }

// Figures are a backend's last minute, in /cluster/status. Times are means, without the wait in the
// gateway. A figure is nil if no response shows it.
type Figures struct {
	Answers int64 `json:"answers"`
	Errors  int64 `json:"errors"`
	// CachedShare is the share of the prompt tokens that came from the cache, 0 to 1.
	CachedShare *float64 `json:"cached_share"`
	// TTFT and TPOT are the times to the first token and per later token, of streamed responses.
	TTFT   *float64 `json:"ttft_ms"`
	TPOT   *float64 `json:"tpot_ms"`
	Answer *float64 `json:"answer_ms"`
}

// Figures sums up the tally.
func (t *Tally) Figures() Figures {
	ratio := func(sum, count Counter, unit float64) *float64 {
		if t[count] == 0 {
			return nil
		}
		return new(t.Ratio(sum, count) / unit)
	}
	return Figures{
		Answers: t[Answers], Errors: t[Errors], CachedShare: ratio(CachedTokens, PromptTokens, 1),
		TTFT: ratio(FirstTokenMicros, FirstTokens, 1000), TPOT: ratio(LaterTokenMicros, LaterTokens, 1000), Answer: ratio(AnswerMicros, TimedAnswers, 1000),
	}
}
