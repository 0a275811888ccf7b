package room

import (
	"cmp"
	"math"
	"slices"
	"time"

	"kvca/internal/heuristic"
)

// History learns from one kind of request of one tenant. The zero value knows nothing.
//
// The first answers to end are the shortest. So each request that has begun before any had ended counts as a long one until
// it ends, and an unknown batch enters gradually.
type History struct {
	job
	running, guessed int // requests, and those of them that have begun before any had ended
	lastEnd          time.Duration
}

const (
	// unknownTokens is the length that is expected of an answer of which nothing is known: that of a reasoning model.
	unknownTokens = 2048
	// keptSamples is how many of the latest requests count.
	keptSamples = 32
	// A request may belong to another job after jobPause without one, or if its limit is jobLimitFactor times the highest so far.
	jobPause       = 2 * time.Minute
	jobLimitFactor = 4
)

// Outcome is what one request has taken. Each field is 0 if it is unknown.
type Outcome struct {
	// AnswerTokens is the length of each of its answers, if they were whole.
	AnswerTokens int64
	// SilentTokens is how many of them the engine wrote before a stream's first output.
	SilentTokens float64
	// TokensPerByte is the engine's count of its prompt, divided by its length.
	TokensPerByte float64
	// Seconds is the time from its booking to its successful end.
	Seconds float64
}

// Forecast is what is expected of a request.
type Forecast struct {
	// HeldTokens is how much of one of its answers is in memory on average over its time.
	HeldTokens float64
	// PeakTokens is that answer's part of the most that many such answers hold at once, even if they begin together. It is the
	// whole length if all are equally long, and about half of it if they vary.
	PeakTokens float64
	// MostTokens is what a single answer may reach.
	MostTokens float64
	// SeenTokens is the longest recent answer, or MostTokens before any has ended.
	SeenTokens float64
	// SilentTokens is the highest recent Outcome.SilentTokens.
	SilentTokens float64

	// These are the mean and the highest Outcome.TokensPerByte, and the mean Outcome.Seconds. Each is 0 if it is unknown.
	TokensPerByte, MostTokensPerByte, Seconds float64
	// MeasuredPrompts is how many of the job's requests have had an Outcome.TokensPerByte.
	MeasuredPrompts int
}

// job is the part of a History that holds while a tenant sends similar requests.
type job struct {
	answers, silences, prompts, seconds samples
	learned                             Forecast // from those
	limit                               float64  // the highest that a request had, in tokens
}

// samples has the latest values of something.
type samples struct {
	ring  [keptSamples]float64
	count int // ever
}

// add returns the kept values with the new one, in no order.
func (s *samples) add(value float64) []float64 {
	s.ring[s.count%keptSamples] = value
	s.count++
	return s.ring[:min(s.count, keptSamples)]
}

// IsIdle reports whether nothing that it knows counts any more.
func (h *History) IsIdle(now time.Duration) bool { return h.running == 0 && now-h.lastEnd > jobPause }

// isNewJob reports whether the requests so far say nothing of one with that limit.
func (h *History) isNewJob(limit int64, now time.Duration) bool {
	return h.IsIdle(now) || limitOrInfinity(limit) > jobLimitFactor*h.limit
}

func limitOrInfinity(limit int64) float64 {
	if limit <= 0 {
		return math.Inf(1)
	}
	return float64(limit)
}

// Expect forecasts a request of that priority with the client's limit in tokens, which is 0 for none. usual is the length of the
// model's other answers. Only a request that need not fit is taken to be like those.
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

// Begin counts a request with the client's limit, or 0. Pass its result to End, however the request ends.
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

// setAnswers sums up 1 to keptSamples lengths above 0.
func (f *Forecast) setAnswers(lengths []float64) {
	sorted := append(make([]float64, 0, keptSamples), lengths...)
	slices.Sort(sorted)
	var sum, squares, together float64
	for i, length := range sorted {
		sum += length
		squares += length * length
		together = max(together, length*float64(len(sorted)-i)/float64(len(sorted)))
	}
	f.HeldTokens = squares / sum / 2 // a long answer also stays for longer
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
