package benchmark

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"sync"
	"sync/atomic"
	"time"

	"kvca/bench/sim/load"
	"kvca/proxy/backend"
	"kvca/proxy/backend/dialect"
)

// tally holds one side's measurements in one round.
type tally struct {
	side  string
	round int // from 0

	mu    sync.Mutex // guards what add changes, while the round is played
	sums             // of the requests that are judged
	batch sums
	// windowTokens are the batch's prompt tokens that were computed within window from the start.
	windowTokens atomic.Int64
	window       time.Duration

	complete bool // no interrupt, outage or deadline ended it
	// before and after are the engines' metrics.
	before, after []backend.Reading
}

// sums are the totals that a side's clients measured.
type sums struct {
	// failed includes unfinished, the requests that were under way at the end of the duration.
	answered, failed, unfinished int
	errors                       errorCounts

	// These are tokens of the successful requests. askedOutput is the sum of their max_tokens.
	prompt, cached, output, askedOutput int
	// These are upper bounds for what the engines may have counted for the unsuccessful requests.
	lostBodyBytes, lostOutput int

	answerTime, decodeTime time.Duration
	slowest                time.Duration // also of the requests that failed
	elapsed                time.Duration
	answerTimes, ttft, lag load.Histogram
}

// add counts a request in s, which is one of t's sums. cut is the error of its context: a request
// that the user or an outage has cancelled counts against no side.
func (t *tally) add(s *sums, o load.Outcome, cut error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	s.slowest = max(s.slowest, o.Elapsed)
	if o.Err == nil {
		s.addAnswer(o)
		return
	}
	s.lostBodyBytes += o.BodyBytes
	s.lostOutput += o.AnswerTokens
	switch {
	case cut == nil:
		s.failed++
		s.errors.add(o.Err, 1)
	case errors.Is(cut, context.DeadlineExceeded):
		s.failed++
		s.unfinished++
	}
}

func (s *sums) addAnswer(o load.Outcome) {
	s.answered++
	s.prompt += o.Answer.Prompt
	s.cached += o.Answer.Cached
	s.output += o.Answer.Output
	s.askedOutput += o.AnswerTokens
	s.answerTime += o.Elapsed
	s.decodeTime += o.Elapsed - o.Answer.TTFT
	s.answerTimes.Add(o.Elapsed)
	s.ttft.Add(o.Answer.TTFT)
}

func (t *tally) progress() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	text := fmt.Sprintf("round %d, %s: %d responses, mean %s, %d failed",
		t.round+1, t.side, t.answered, showSeconds(ratio(t.answerTime.Seconds(), float64(t.answered))), t.failed)
	if t.batch.answered+t.batch.failed > 0 {
		text += fmt.Sprintf("; batch: %d responses, %d failed", t.batch.answered, t.batch.failed)
	}
	return text
}

// sumOf adds up one side's judged requests of all rounds.
func sumOf(rounds []round, side int) *sums {
	s := new(sums)
	for _, r := range rounds {
		s.merge(&r[side].sums)
	}
	return s
}

// sumWithBatch adds up all that one side has sent.
func sumWithBatch(rounds []round, side int) *sums {
	s := sumOf(rounds, side)
	for _, r := range rounds {
		s.merge(&r[side].batch)
	}
	return s
}

func (s *sums) merge(t *sums) {
	s.answered += t.answered
	s.failed += t.failed
	s.unfinished += t.unfinished
	for _, count := range t.errors {
		s.errors.add(count.example, count.n)
	}
	s.prompt += t.prompt
	s.cached += t.cached
	s.output += t.output
	s.askedOutput += t.askedOutput
	s.lostBodyBytes += t.lostBodyBytes
	s.lostOutput += t.lostOutput
	s.answerTime += t.answerTime
	s.decodeTime += t.decodeTime
	s.elapsed += t.elapsed
	s.answerTimes.Merge(&t.answerTimes)
	s.ttft.Merge(&t.ttft)
	s.lag.Merge(&t.lag)
}

// engineCounts are what the engines counted while one side played.
type engineCounts struct {
	total    dialect.Counters
	byEngine map[int]dialect.Counters
	// These say that a counter is missing for some engine or round.
	lacksHits, lacksPrompt, lacksGenerated bool
}

func countsOf(rounds []round, side int) engineCounts {
	c := engineCounts{byEngine: make(map[int]dialect.Counters)}
	for _, r := range rounds {
		for i, after := range r[side].after {
			counted, ok := countedBetween(r[side].before[i], after)
			c.total = c.total.Plus(counted)
			c.byEngine[i] = c.byEngine[i].Plus(counted)
			// The check has incremented every counter that an engine has, so 0 means that it is
			// missing.
			c.lacksHits = c.lacksHits || !ok || after.Queries == 0
			c.lacksPrompt = c.lacksPrompt || !ok || after.Prompt == 0
			c.lacksGenerated = c.lacksGenerated || !ok || after.Generated == 0
		}
	}
	return c
}

// ratio returns nil if there is nothing to divide by.
func ratio(part, whole float64) *float64 {
	if whole <= 0 {
		return nil
	}
	return new(part / whole)
}

// maxErrorKinds bounds errorCounts. Further kinds are not counted.
const maxErrorKinds = 64

// varyingParts are the ports, ids and counts in which errors of one kind differ.
var varyingParts = regexp.MustCompile(`\w*\d\w*`)

// errorCounts counts errors by their kind. The zero value is ready.
type errorCounts map[string]errorCount

type errorCount struct {
	example error
	n       int
}

func (c *errorCounts) add(err error, n int) {
	if *c == nil {
		*c = make(errorCounts)
	}
	kind := fmt.Sprint(statusOf(err), varyingParts.ReplaceAllString(err.Error(), ""))
	if before, known := (*c)[kind]; known || len(*c) < maxErrorKinds {
		(*c)[kind] = errorCount{err, before.n + n}
	}
}

// commonest returns the most frequent kind of error, or the zero value if there are none.
func (c errorCounts) commonest() (most errorCount) {
	for _, count := range c {
		if count.n > most.n {
			most = count
		}
	}
	return most
}
