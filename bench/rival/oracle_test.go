package rival

import (
	"strings"
	"testing"
	"time"

	"kvca/bench/engine"
)

// oracleRig is an oracle in front of two engines, whose steps the test counts.
type oracleRig struct {
	*rig
	steps [2]uint64
}

func newOracleRig(t *testing.T, first, second engine.Profile) *oracleRig {
	r := &oracleRig{}
	r.rig = newRig(t, "oracle", 2, func(c *Config) {
		for i, p := range []engine.Profile{first, second} {
			c.Internals = append(c.Internals, Internals{Profile: p, Steps: func() uint64 { return r.steps[i] }})
		}
	})
	return r
}

// decode lets a request begin its answer on a backend.
func (r *oracleRig) decode(q *Request, backend int) *Ticket {
	r.Remove(1 - backend)
	defer r.Restore(1 - backend)
	ticket := r.route(q)
	ticket.BeginUnseen(r.now)
	return ticket
}

func answering(q *Request, tokens int) *Request {
	q.OutputTokens = tokens
	return q
}

func TestOracleLeavesABusyHolderOnlyForALongAnswer(t *testing.T) {
	r := newOracleRig(t, engine.Profile32B, engine.Profile32B)
	var tickets []*Ticket
	for range 8 {
		tickets = append(tickets, r.decode(answering(prompt(1, 100), 2000), 0))
	}
	r.hold(prompt(1, 100), 0)
	r.only(answering(prompt(1, 100), 20), 0)
	r.only(answering(prompt(1, 100), 2000), 1)
	for _, ticket := range tickets {
		ticket.End(r.now)
	}
	r.only(answering(prompt(1, 100), 2000), 0)
}

func TestOracleJoinsTheAnswerThatEndsSooner(t *testing.T) {
	r := newOracleRig(t, engine.Profile32B, engine.Profile32B)
	r.decode(answering(prompt(1, 100), 2000), 0)
	r.decode(answering(prompt(2, 100), 1000), 1)
	r.only(answering(prompt(3, 10), 2000), 1)
	r.steps[0] = 1900
	r.only(answering(prompt(3, 10), 2000), 0)
}

func TestOracleKnowsTheEnginesSpeedsAndLimits(t *testing.T) {
	oneRequest, smallCache := engine.Profile8B, engine.Profile8B
	oneRequest.MaxSeqs = 1
	smallCache.KVTokens = 15 * unit
	for name, c := range map[string]struct {
		profile engine.Profile
		want    int
	}{"room": {engine.Profile8B, 0}, "no place": {oneRequest, 1}, "no cache": {smallCache, 1}} {
		t.Run(name, func(t *testing.T) {
			r := newOracleRig(t, c.profile, engine.Profile70B)
			r.decode(answering(prompt(1, 10), 500), 0)
			r.only(answering(prompt(2, 10), 100), c.want)
		})
	}
}

func TestOnlyTheOracleAndDynamoLearnOfAnUnseenBegin(t *testing.T) {
	for name, want := range map[string]int{"oracle": 0, "dynamo": 0, "llm-d-affinity": 10 * unit} {
		r := newRig(t, name, 1)
		r.route(prompt(1, 10)).BeginUnseen(0)
		loads := make([]load, 1)
		r.books.view(0, loads)
		if loads[0].prefill != want {
			t.Errorf("%s counts %d tokens to prefill, want %d", name, loads[0].prefill, want)
		}
	}
}

func TestNewRefusesIncompleteInternals(t *testing.T) {
	for _, internals := range [][]Internals{{}, {{}}} {
		_, err := New("oracle", Config{Engines: []Engine{&fakeEngine{}}, Internals: internals})
		if err == nil || !strings.Contains(err.Error(), "internals") {
			t.Errorf("%d internals without Steps: %v", len(internals), err)
		}
	}
}

func TestOracleWaitsAtTheHolderForUpToFourPrefills(t *testing.T) {
	p := engine.Profile{PerPromptToken: time.Microsecond, KVTokens: 1000 * unit}
	for ahead, want := range map[int]int{39: 0, 41: 1} {
		r := newOracleRig(t, p, p)
		r.Remove(1)
		r.route(prompt(2, ahead))
		r.Restore(1)
		r.hold(prompt(1, 10), 0)
		r.only(prompt(1, 10), want)
	}
}
