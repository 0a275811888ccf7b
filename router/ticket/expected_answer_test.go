package ticket_test

import (
	"testing"
	"time"

	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/router/routertest"
	"kvca/router/ticket"
	"kvca/state/cbr"
)

// expected returns the expected output length for a prompt of the given size.
func expected(g *routertest.Rig, phase cbr.Phase, bytes int64) float64 {
	tokens, _ := g.QueryOf(&query.Request{Phase: phase, Bytes: bytes}).ExpectedAnswer()
	return tokens
}

func TestShortGreetingsDoNotAffectOtherOutputEstimates(t *testing.T) {
	g := routertest.New(t, 1, nil)
	for range 200 {
		g.Generate(routertest.Request(cbr.Bootstrap, "hello"), 2)
	}
	if short, long := expected(g, cbr.Bootstrap, 5), expected(g, cbr.Bootstrap, 48_000); !routertest.Within(short, 2, 0.01) || long != 300 {
		t.Errorf("expected %v tokens for a greeting and %v for a document, want 2 and 300", short, long)
	}
}

func TestOneAnswerDoesNotReplaceTheGuess(t *testing.T) {
	g := routertest.New(t, 1, nil)
	g.Generate(routertest.Request(cbr.Bootstrap, routertest.Text(1, 4000)), 2)
	if got := expected(g, cbr.Bootstrap, 4000); got < 100 || got >= 300 {
		t.Errorf("expected %v tokens after one answer of 2", got)
	}
}

func TestApplicationsHaveTheirOwnAnswerLengths(t *testing.T) {
	g := routertest.New(t, 1, nil)
	for i := range 40 {
		g.Generate(routertest.Request(cbr.Bootstrap, routertest.Text(i, 40_000)), 50)
		g.Generate(routertest.Request(cbr.FollowUp, routertest.Text(100+i, 40_000)), 300)
		g.Generate(routertest.Request(cbr.Bootstrap, routertest.Text(200+i, 1000)), 1000)
	}
	documents, agents, chats, others := expected(g, cbr.Bootstrap, 40_000), expected(g, cbr.FollowUp, 40_000), expected(g, cbr.Bootstrap, 1000), expected(g, cbr.Bootstrap, 9000)
	if !routertest.Within(documents, 50, 0.01) || !routertest.Within(agents, 300, 0.01) || !routertest.Within(chats, 1000, 0.01) || !routertest.Within(others, 450, 0.02) {
		t.Errorf("expected %v, %v and %v tokens, and %v for a new kind; want 50, 300, 1000 and their mean", documents, agents, chats, others)
	}
}

func TestRunningStreamsRaiseTheExpectedLength(t *testing.T) {
	g := routertest.New(t, 1, nil)
	g.TeachAnswers(51) // each response takes a second
	var streams []*ticket.Ticket
	for i := range 40 {
		streams = append(streams, g.Start(routertest.Request(cbr.Bootstrap, routertest.Text(i, 600)), nil))
	}
	atFirst := expected(g, cbr.Bootstrap, 600)
	g.Clock += 20 * time.Second
	later := expected(g, cbr.Bootstrap, 600)
	for _, stream := range streams {
		stream.Close()
	}
	if aborted := expected(g, cbr.Bootstrap, 600); !routertest.Within(atFirst, 51, 0.01) || later < 500 || later > 1000 || aborted != atFirst {
		t.Errorf("expected %v tokens at first, %v when 40 streams have written 1,000, and %v after their abort", atFirst, later, aborted)
	}
}

func TestSamplesSpreadOnlyIfTheirResponsesAreLong(t *testing.T) {
	for name, c := range map[string]struct {
		answer           int64 // the known output length, or 0
		samples, prompt  int
		wantLastTogether bool
	}{
		"long answers":                   {answer: 2000, samples: 4, prompt: 6000},
		"short answers":                  {answer: 100, samples: 4, prompt: 6000, wantLastTogether: true},
		"a long prompt":                  {answer: 2000, samples: 4, prompt: 100_000, wantLastTogether: true},
		"a first, small group":           {samples: 4, prompt: 6000, wantLastTogether: true},
		"a first, large group":           {samples: 8, prompt: 6000},
		"short answers in a large group": {answer: 100, samples: 8, prompt: 6000, wantLastTogether: true},
	} {
		g := routertest.New(t, 4, nil)
		if c.answer > 0 {
			g.TeachAnswers(c.answer)
		}
		for _, b := range g.Members {
			b.SetBypass(60)
		}
		var used map[*fleet.Backend]bool
		for group := range 8 {
			used = map[*fleet.Backend]bool{}
			for range c.samples {
				ticket := g.MustRoute(routertest.Request(cbr.Bootstrap, routertest.Text(group, c.prompt)))
				t.Cleanup(ticket.Close)
				used[ticket.Backend] = true
			}
		}
		if together := len(used) == 1; together != c.wantLastTogether {
			t.Errorf("%s: the last group is on %d backends", name, len(used))
		}
	}
}
