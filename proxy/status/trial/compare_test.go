package trial

import (
	"math"
	"math/rand/v2"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
)

// side describes the random responses of one canary group. For all fields except answers and load,
// the zero value is an ordinary engine version.
type side struct {
	answers         int
	load            float64 // the mean
	slower, shorter float64
	failing         float64
	conversations   int // 0 for one conversation per response
	unstreamed      bool
	// curve returns the milliseconds per token at a load.
	curve func(load float64) float64
}

func (s side) draw(dice *rand.Rand) *Sums {
	if s.curve == nil {
		s.curve = func(load float64) float64 { return 20 + load }
	}
	sums, seed := new(Sums), dice.Uint64()
	for i := range s.answers {
		if s.conversations > 0 {
			i %= s.conversations
		}
		own := rand.New(rand.NewPCG(seed, uint64(i))) // the turns of a conversation are alike
		a := Answer{Conversation: own.Uint64(), Streamed: !s.unstreamed}
		if dice.Float64() < s.failing {
			sums.AddError(a.Conversation)
			continue
		}
		a.OutputTokens = 5 + int64(200*(1-s.shorter)*math.Exp(own.NormFloat64()))
		a.Load = 1 + (s.load-1)*math.Exp(dice.NormFloat64()/math.Sqrt(s.load+1))
		perToken := s.curve(a.Load) * (1 + s.slower) * math.Exp(0.1*dice.NormFloat64())
		a.Writing = time.Duration(perToken * float64(a.OutputTokens-1) * float64(time.Millisecond))
		sums.AddAnswer(&a)
	}
	return sums
}

func TestCompareFindsWhatDiffersAndNothingElse(t *testing.T) {
	longtest.SkipIfRaced(t)
	experts := func(load float64) float64 { return 10 + 8*math.Sqrt(load) }
	queueing := func(load float64) float64 { return 20 + 2*min(load, 6) }
	rest := side{answers: 18000, load: 18}
	for name, c := range map[string]struct {
		trial, rest side
		want        Verdict
	}{
		"slower, at like load":            {side{answers: 2000, load: 18, slower: 0.2}, rest, Worse},
		"slower, at a ninth of the load":  {side{answers: 2000, load: 3, slower: 0.2}, rest, Worse},
		"slower, unstreamed":              {side{answers: 4000, load: 18, slower: 0.2, unstreamed: true}, side{answers: 18000, load: 18, unstreamed: true}, Worse},
		"more errors":                     {side{answers: 2000, load: 3, failing: 0.03}, side{answers: 18000, load: 18, failing: 0.01}, Worse},
		"shorter":                         {side{answers: 2000, load: 3, shorter: 0.4}, rest, Worse},
		"faster and shorter":              {side{answers: 2000, load: 18, slower: -0.3, shorter: 0.4}, rest, Worse},
		"faster":                          {side{answers: 4000, load: 18, slower: -0.2}, rest, Better},
		"longer":                          {side{answers: 2000, load: 18, shorter: -0.6}, rest, Longer},
		"equal":                           {side{answers: 4000, load: 18}, rest, Alike},
		"equal, far less load":            {side{answers: 2000, load: 3}, side{answers: 18000, load: 60}, Undecided},
		"equal, far more load":            {side{answers: 18000, load: 60}, side{answers: 2000, load: 3}, Undecided},
		"equal mixtures of experts":       {side{answers: 2000, load: 3, curve: experts}, side{answers: 18000, load: 60, curve: experts}, Undecided},
		"equal, the rest has long queues": {side{answers: 2000, load: 3, curve: queueing}, side{answers: 18000, load: 60, curve: queueing}, Undecided},
		"equal, three conversations":      {side{answers: 2000, load: 18, conversations: 3}, side{answers: 18000, load: 18, conversations: 27}, Undecided},
		"equal, forty conversations":      {side{answers: 2000, load: 18, conversations: 40}, side{answers: 18000, load: 18, conversations: 360}, Undecided},
		"too few responses":               {side{answers: MinAttempts - 1, load: 18, slower: 1}, rest, Undecided},
	} {
		t.Run(name, func(t *testing.T) {
			const runs = 20
			var wrong []Comparison
			for seed := range uint64(runs) {
				dice := rand.New(rand.NewPCG(seed, 1))
				if got := Compare(c.trial.draw(dice), c.rest.draw(dice)); got.Verdict != c.want {
					wrong = append(wrong, got)
				}
			}
			if len(wrong) > 1 {
				t.Errorf("%d of %d runs are not %s, such as %+v", len(wrong), runs, c.want, wrong[0])
			}
		})
	}
}

func TestOneRepeatedlyFailingConversationMakesNoGroupWorse(t *testing.T) {
	dice := rand.New(rand.NewPCG(1, 1))
	own, rest := side{answers: 2000, load: 18}.draw(dice), side{answers: 18000, load: 18, failing: 0.002}.draw(dice)
	for range 60 {
		own.AddError(7)
	}
	if got := Compare(own, rest); got.Verdict != Undecided {
		t.Errorf("got %+v", got)
	}
}

func TestAnswersWithoutTextAreJudgedByTheirErrors(t *testing.T) {
	var embeddings Sums
	for i := range uint64(2000) {
		embeddings.AddAnswer(&Answer{Conversation: i, OutputTokens: -1, Load: 1})
	}
	if got := Compare(&embeddings, &embeddings); got.Verdict != Alike || len(got.Measures) != 1 {
		t.Errorf("got %+v", got)
	}
}

func TestTurnThatInheritsItsGroupIsTimedOnlyAsAStream(t *testing.T) {
	var sums Sums
	for _, streamed := range []bool{false, true} {
		sums.AddAnswer(&Answer{InheritsSide: true, Streamed: streamed, OutputTokens: 10, Writing: time.Second, Load: 1})
	}
	if streamed, unstreamed := sums.Streamed.total().Count, sums.Unstreamed.total().Count; sums.Answers() != 2 || streamed != 1 || unstreamed != 0 {
		t.Errorf("%d answers, with %v streamed and %v unstreamed times, want 2, 1 and 0", sums.Answers(), streamed, unstreamed)
	}
}
