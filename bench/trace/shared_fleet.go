package trace

import (
	"cmp"
	"slices"
	"time"
)

// Batch is a job whose workers each send one question after another.
type Batch struct {
	// Client is the Request.Client of its requests.
	Client string
	// Workers is how many requests it keeps open, and Questions how many each worker sends.
	Workers, Questions int
	// PromptTokens and AnswerTokens are means. The lengths are uniform, from half to one and a half times as many.
	PromptTokens, AnswerTokens int
	// Each prompt follows one of so many Documents of DocumentTokens, unless that is 0.
	Documents, DocumentTokens int
}

// SharedFleet has batches that begin within 8 s. From then on, a question of ChatClient arrives about once a second,
// for chatTime.
func SharedFleet(seed uint64, chatTime time.Duration, batches ...Batch) *Trace {
	const rampUp = 8 * time.Second
	t := &Trace{Name: "shared-fleet"}
	add := func(client string, start time.Duration, play func(*speaker)) {
		s := newSpeaker(seed, uint64(len(t.Sessions))+1, start, text{})
		s.client = client
		play(s)
		t.Sessions = append(t.Sessions, *s.session)
	}
	for _, start := range seeded(seed, 0).arrivals(1, chatTime) {
		add(ChatClient, rampUp+start, Batch{Questions: 1, PromptTokens: 400, AnswerTokens: 120, Documents: 1, DocumentTokens: 1000}.play)
	}
	for _, b := range batches {
		for i := range b.Workers {
			add(b.Client, rampUp*time.Duration(i)/time.Duration(b.Workers), b.play)
		}
	}
	slices.SortStableFunc(t.Sessions, func(a, b Session) int { return cmp.Compare(a.Start, b.Start) })
	return t
}

func (b Batch) play(s *speaker) {
	for range b.Questions {
		var document text
		if b.Documents > 0 {
			document.message(mix(systemKind, uint64(b.DocumentTokens), uint64(s.draw.IntN(b.Documents))), b.DocumentTokens)
		}
		s.restart(document)
		s.turn(0, s.draw.around(b.PromptTokens, b.PromptTokens/2), s.draw.around(b.AnswerTokens, b.AnswerTokens/2))
	}
}
