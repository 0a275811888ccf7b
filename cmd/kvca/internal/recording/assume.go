package recording

import (
	"kvca/bench/trace"
	"kvca/state/ring"
)

const (
	// assumedOutput is the length of an answer, in tokens, where no other answer shows one.
	assumedOutput = 256
	// keptLengths is how many of the latest answers stand in for a missing one.
	keptLengths = 64
	// minUnknownShare is the part of the prompts that must be unknown for a plan to count as an upper bound.
	minUnknownShare = 0.1
	upperBound      = "so a plan is an upper bound: better routing may need fewer engines"
)

// answerLengths has the tokens of a model's latest whole answers.
type answerLengths struct {
	latest []int
	added  int
}

func (a *answerLengths) add(tokens int) {
	if len(a.latest) < keptLengths {
		a.latest = append(a.latest, 0)
	}
	a.latest[a.added%keptLengths] = tokens
	a.added++
}

// draw returns a length for the request of that number.
func (a *answerLengths) draw(number uint64) int {
	if len(a.latest) == 0 {
		return assumedOutput
	}
	return a.latest[ring.Mix(number)%uint64(len(a.latest))]
}

// assumeOutputs gives each entry without an answer's length that of an answer near it. It returns how
// many of those were answered.
func assumeOutputs(entries []*entry) (answered int) {
	var lengths answerLengths
	for _, e := range entries { // for those before the first answer
		if e.Output > 0 && lengths.added < keptLengths {
			lengths.add(e.Output)
		}
	}
	for i, e := range entries {
		if e.Output > 0 {
			lengths.add(e.Output)
			continue
		}
		e.Output = lengths.draw(uint64(i))
		if e.Unanswered == "" {
			answered++
		}
	}
	return answered
}

// shareNothing gives an entry a prompt that no other has.
func (e *entry) shareNothing() {
	e.PromptOnly = true
	e.Units = []Run{{ring.Mix(uint64(e.number)), uint64(e.Input / trace.UnitTokens)}}
}

// warnOfNoPrefixes says for how many requests shareNothing was called.
func (r *Recording) warnOfNoPrefixes(count int) {
	r.warn(count == len(r.Lines), "the file does not say which prompts begin alike, so none are assumed to: routing by cache can't gain anything here, and a plan is an upper bound")
	r.warn(count > 0 && count < len(r.Lines), "%d of %d requests lack a prompt, its ids or a session, and are assumed to share nothing with others", count, len(r.Lines))
	r.caveat(float64(count) > minUnknownShare*float64(len(r.Lines)), CaveatUpperBound)
}
