package router

import (
	"testing"
	"time"

	"kvca/state/cbr"
)

// expected is the expected length of the answer to a prompt of so many bytes.
func (g *rig) expected(phase cbr.Phase, bytes int64) float64 {
	tokens, _ := g.models.get("m").expectedAnswer(&Request{Phase: phase, Bytes: bytes}, g.clock)
	return tokens
}

func TestGreetingsSayNothingOfOtherAnswers(t *testing.T) {
	g := newRig(t, 1, nil)
	for range 200 {
		g.generate(request(cbr.Bootstrap, "hello"), 2)
	}
	if short, long := g.expected(cbr.Bootstrap, 5), g.expected(cbr.Bootstrap, 48_000); !within(short, 2, 0.01) || long != 300 {
		t.Errorf("expected %v tokens for a greeting and %v for a document, want 2 and 300", short, long)
	}
}

func TestOneAnswerDoesNotReplaceTheGuess(t *testing.T) {
	g := newRig(t, 1, nil)
	g.generate(request(cbr.Bootstrap, text(1, 4000)), 2)
	if got := g.expected(cbr.Bootstrap, 4000); got < 100 || got >= 300 {
		t.Errorf("expected %v tokens after one answer of 2", got)
	}
}

func TestApplicationsHaveTheirOwnAnswerLengths(t *testing.T) {
	g := newRig(t, 1, nil)
	for i := range 40 {
		g.generate(request(cbr.Bootstrap, text(i, 40_000)), 50)
		g.generate(request(cbr.FollowUp, text(100+i, 40_000)), 300)
		g.generate(request(cbr.Bootstrap, text(200+i, 1000)), 1000)
	}
	documents, agents, chats, others := g.expected(cbr.Bootstrap, 40_000), g.expected(cbr.FollowUp, 40_000), g.expected(cbr.Bootstrap, 1000), g.expected(cbr.Bootstrap, 9000)
	if !within(documents, 50, 0.01) || !within(agents, 300, 0.01) || !within(chats, 1000, 0.01) || !within(others, 450, 0.02) {
		t.Errorf("expected %v, %v and %v tokens, and %v for a new kind; want 50, 300, 1000 and their mean", documents, agents, chats, others)
	}
}

func TestRunningStreamsRaiseTheExpectedLength(t *testing.T) {
	g := newRig(t, 1, nil)
	g.teachAnswers(51) // in a second each
	var streams []*Ticket
	for i := range 40 {
		streams = append(streams, g.start(request(cbr.Bootstrap, text(i, 600)), nil))
	}
	atFirst := g.expected(cbr.Bootstrap, 600)
	g.clock += 20 * time.Second
	later := g.expected(cbr.Bootstrap, 600)
	for _, stream := range streams {
		stream.Close()
	}
	if aborted := g.expected(cbr.Bootstrap, 600); !within(atFirst, 51, 0.01) || later < 500 || later > 1000 || aborted != atFirst {
		t.Errorf("expected %v tokens at first, %v when 40 streams have written 1,000, and %v after their abort", atFirst, later, aborted)
	}
}

func TestSamplesPartOnlyIfTheirAnswersAreLong(t *testing.T) {
	for name, c := range map[string]struct {
		answer           int64 // that is known, or 0
		samples, prompt  int
		wantLastTogether bool
	}{
		"long answers":         {answer: 2000, samples: 4, prompt: 6000},
		"short answers":        {answer: 100, samples: 4, prompt: 6000, wantLastTogether: true},
		"a long prompt":        {answer: 2000, samples: 4, prompt: 100_000, wantLastTogether: true},
		"a first, large group": {samples: 8, prompt: 6000},
		"a first, small group": {samples: 4, prompt: 6000, wantLastTogether: true},
	} {
		g := newRig(t, 4, nil)
		if c.answer > 0 {
			g.teachAnswers(c.answer)
		}
		for _, b := range g.members {
			b.SetBypass(60)
		}
		var used map[*Backend]bool
		for group := range 8 {
			used = map[*Backend]bool{}
			for range c.samples {
				ticket := g.route(request(cbr.Bootstrap, text(group, c.prompt)))
				t.Cleanup(ticket.Close)
				used[ticket.Backend] = true
			}
		}
		if together := len(used) == 1; together != c.wantLastTogether {
			t.Errorf("%s: the last group is on %d backends", name, len(used))
		}
	}
}
