package room

import (
	"cmp"
	"math"
	"slices"
	"time"

	"kvca/internal/heuristic"
)

// History forecasts the requests of one kind from one tenant, from the latest such requests. The zero value has seen
// none.
//
// It is separate from the model's mean response length in package kvca/router/estimate. Routing needs one mean over all
// tenants, but memory has to be booked for the distribution of one tenant's current job.
//
// The first responses to end are the shortest ones (survivorship bias). So each request that began before any response
// had ended counts as long until it ends, and an unknown batch is admitted gradually.
type History struct {
	job
	running, guessed int // the running requests, and how many of them began before any response had ended
	lastEnd          time.Duration
}

const (
	// unknownTokens is the expected length of a response about which nothing is known. It is typical of a reasoning
	// model.
	unknownTokens = 2048
	// keptSamples is the number of latest requests that the forecast uses.
	keptSamples = 32
	// A request is taken to start a new job after jobPause without any request, or if its token limit exceeds
	// jobLimitFactor times the highest limit so far.
	jobPause       = 2 * time.Minute
	jobLimitFactor = 4
)

// Outcome is what one request turned out to take. Each field is 0 if it is unknown.
type Outcome struct {
	// AnswerTokens is the length of each of the request's responses, if they were complete.
	AnswerTokens int64
	// SilentTokens is how many of those tokens the engine generated before a stream's first output.
	SilentTokens float64
	// TokensPerByte is the engine's count of prompt tokens, divided by the prompt's length.
	TokensPerByte float64
	// Seconds is the time from the request's booking to its successful end.
	Seconds float64
}

// Forecast is what is expected of a request.
type Forecast struct {
	// HeldTokens is how much of a response is in memory, on average over its duration.
	HeldTokens float64
	// PeakTokens is the peak memory of many such responses that begin together, divided by their number. It is the
	// whole length if all responses are equally long, and about half the mean length if they vary.
	PeakTokens float64
	// MostTokens is the length that a single response may reach.
	MostTokens float64
	// SeenTokens is the longest recent response, or MostTokens before any has ended.
	SeenTokens float64
	// SilentTokens is the highest recent Outcome.SilentTokens.
	SilentTokens float64

	// TokensPerByte and MostTokensPerByte are the mean and the maximum of Outcome.TokensPerByte, and Seconds is the
	// mean of Outcome.Seconds. Each is 0 if it is unknown.
	TokensPerByte, MostTokensPerByte, Seconds float64
	// MeasuredPrompts is how many of the job's requests have had an Outcome.TokensPerByte.
	MeasuredPrompts int
}

// job is the part of a History that stays valid while a tenant sends similar requests.
type job struct {
	answers, silences, prompts, seconds samples
	learned                             Forecast // calculated from the samples
	limit                               float64  // the highest token limit of any request
}

// samples is a ring buffer of the latest values.
type samples struct {
	ring  [keptSamples]float64
	count int // the number of values that were ever added
}

// add stores a value, and returns all stored values in no particular order.
func (s *samples) add(value float64) []float64 {
	s.ring[s.count%keptSamples] = value
	s.count++
	return s.ring[:min(s.count, keptSamples)]
}

// IsIdle reports whether the job has ended, so that the History can be deleted.
func (h *History) IsIdle(now time.Duration) bool { return h.running == 0 && now-h.lastEnd > jobPause }

// isNewJob reports whether the earlier requests say nothing about a request with this token limit.
func (h *History) isNewJob(limit int64, now time.Duration) bool {
	return h.IsIdle(now) || limitOrInfinity(limit) > jobLimitFactor*h.limit
}

func limitOrInfinity(limit int64) float64 {
	if limit <= 0 {
		return math.Inf(1)
	}
	return float64(limit)
}

// Expect forecasts a request. limit is the client's token limit, or 0 for none. usual is the mean length of the model's
// responses. While the job is unknown, a request that need not fit is expected to have that length, and any other
// request at least unknownTokens.
func (h *History) Expect(priority Priority, limit int64, usual float64, now time.Duration) (f Forecast) {
	most := limitOrInfinity(limit)
	guess := usual
	if priority.limits().mustFit && heuristic.Uses("long-first-responses") {
		guess = max(usual, unknownTokens)
	}
	guess = min(guess, most)
	known := 0.0
	if !h.isNewJob(limit, now) {
		f = h.learned
		known = float64(h.answers.count) / float64(max(h.answers.count+h.guessed, 1))
	}
	raise := func(learned, guess float64) float64 { return min(learned+(1-known)*max(guess-learned, 0), most) }
	f.HeldTokens = raise(f.HeldTokens, guess/2)
	f.PeakTokens = raise(f.PeakTokens, guess)
	f.MostTokens = raise(f.MostTokens, guess)
	f.SeenTokens = min(cmp.Or(f.SeenTokens, guess), most)
	return f
}

// Begin counts a request with the client's token limit, or 0 for none. Pass the result to End, however the request
// ends.
func (h *History) Begin(limit int64, now time.Duration) (isGuessed bool) {
	if h.isNewJob(limit, now) {
		h.job = job{}
	}
	h.limit = max(h.limit, limitOrInfinity(limit))
	h.running++
	isGuessed = h.answers.count == 0
	if isGuessed {
		h.guessed++
	}
	return isGuessed
}

// End learns from a request that has ended.
func (h *History) End(isGuessed bool, o Outcome, now time.Duration) {
	h.running--
	h.lastEnd = now
	if isGuessed {
		h.guessed--
	}
	if o.AnswerTokens > 0 {
		h.learned.setAnswers(h.answers.add(float64(o.AnswerTokens)))
		h.learned.SilentTokens = slices.Max(h.silences.add(o.SilentTokens))
	}
	if o.TokensPerByte > 0 {
		ratios := h.prompts.add(o.TokensPerByte)
		h.learned.TokensPerByte = mean(ratios)
		h.learned.MostTokensPerByte = slices.Max(ratios)
		h.learned.MeasuredPrompts = h.prompts.count
	}
	if o.Seconds > 0 {
		h.learned.Seconds = mean(h.seconds.add(o.Seconds))
	}
}

// setAnswers calculates the forecast from 1 to keptSamples response lengths, which are all above 0.
func (f *Forecast) setAnswers(lengths []float64) {
	sorted := append(make([]float64, 0, keptSamples), lengths...)
	slices.Sort(sorted)
	var sum, squares, together float64
	for i, length := range sorted {
		sum += length
		squares += length * length
		together = max(together, length*float64(len(sorted)-i)/float64(len(sorted)))
	}
	f.HeldTokens = squares / sum / 2 // weighted by length, since a long response also stays longer
	f.PeakTokens = max(f.HeldTokens, together)
	f.MostTokens = sorted[len(sorted)-1]
	f.SeenTokens = f.MostTokens
}

func mean(values []float64) float64 {
	sum := 0.0
	for _, v := range values {
		sum += v
	}
	return sum / float64(len(values))
}
