package pace

import (
	"math"
	"slices"
	"testing"
	"time"

	"kvca/router/queue/room"
	"kvca/state/ledger"
)

// rig simulates an engine with one stream, and a batch that uses all the prefill that the pacer
// allows.
type rig struct {
	Lockstep
	engine room.Engine
	work   ledger.Work
	timer  Timer
	now    time.Duration
	events int64

	step                   time.Duration                   // the step time of an idle engine
	growth                 func(sequences float64) float64 // extra step time, in idle steps; may be nil
	shown                  func(tokens int64) int64        // tokens that events have carried; nil for all
	ownDuty                float64                         // prefill duty of the stream's priority
	prompt, chunk, pending int64
	answer                 int   // steps that a batch request runs for
	running                []int // steps left for each batch request
	batchSeconds           float64
}

func expertsGrowth(sequences float64) float64 { return 4 * sequences / (sequences + 48) }

func denseGrowth(sequences float64) float64 { return sequences / 60 }

func everyTwenty(tokens int64) int64 { return tokens - tokens%20 }

// heldToolCalls holds back 70 of every 100 tokens until all 100 are generated.
func heldToolCalls(tokens int64) int64 { return tokens - max(tokens%100-30, 0) }

const trueSpeed = 40_000

func newRig(goal time.Duration) *rig {
	r := &rig{engine: room.Engine{Memory: 500_000, PrefillRate: 3 * trueSpeed}, step: 30 * time.Millisecond, prompt: 10_000, chunk: 32_000, answer: 3}
	r.work.ByPriority[0] = ledger.PriorityWork{Goal: goal}
	r.setStreams(1)
	if goal == 0 {
		r.work.ByPriority[0].Unstated = 1
	}
	return r
}

func (r *rig) pacing() room.Pacing { return r.Limit(0, &r.engine, &r.work, r.now) }

func (r *rig) admits(p room.Priority) bool {
	e := r.engine
	e.Pacing = r.pacing()
	fits, _ := e.Fits(room.Need{Prefill: r.prompt, Priority: p})
	return fits > 0
}

func (r *rig) takeStep() {
	if r.admits(room.Last) && r.pending == 0 {
		r.pending = r.prompt
		r.work.ByPriority[2].Prefill += r.prompt
		r.running = append(r.running, r.answer)
	}
	r.writeAnswers()
	computed, before := min(r.pending, r.chunk), r.now
	r.pending -= computed
	r.batchSeconds += float64(computed) / trueSpeed
	r.now += r.step + time.Duration(computed)*time.Second/trueSpeed
	if r.growth != nil {
		r.now += time.Duration(float64(r.step) * r.growth(float64(SequencesBelow(&r.work, -1)-1)))
	}
	if own := int64(r.ownDuty*r.now.Seconds()*trueSpeed) - r.work.ByPriority[0].Prefill; own > r.prompt {
		r.work.ByPriority[0].Prefill += own
		r.now += time.Duration(own) * time.Second / trueSpeed
	}
	r.events += r.work.ByPriority[0].Streams
	shown := r.events
	if r.shown != nil {
		shown = r.shown(shown)
	}
	if r.timer.Add(Mark{Tokens: float64(shown), Beats: r.Beats(), At: r.now}) {
		r.timer.MoveSample(&r.work)
	}
	if r.now/time.Second != before/time.Second {
		r.pacing()
		r.Read(0)
	}
}

func (r *rig) writeAnswers() {
	for i := range r.running {
		r.running[i]--
	}
	r.running = slices.DeleteFunc(r.running, func(left int) bool { return left < 0 })
	batch := &r.work.ByPriority[2]
	batch.Sequences = int64(len(r.running))
	batch.Contexts = batch.Sequences * r.prompt
}

// withLongAnswers gives the batch short prompts, and enough steps for hundreds of its requests to
// run at once.
func (r *rig) withLongAnswers(growth func(float64) float64) *rig {
	r.growth = growth
	r.prompt = 100
	r.answer = 300
	return r
}

// setStreams sets the number of sequences of the stream's priority. Only one of them is timed.
func (r *rig) setStreams(sequences int64) {
	own := &r.work.ByPriority[0]
	own.Sequences = sequences
	own.Contexts = 4000 * sequences
	own.Streams = min(sequences, 1)
}

// run simulates d, and returns the milliseconds per token and the batch's fraction of the time.
func (r *rig) run(d time.Duration) (ms, batch float64) {
	events := r.events
	r.batchSeconds = 0
	for end := r.now + d; r.now < end; {
		r.takeStep()
	}
	return float64(d.Milliseconds()) / float64(r.events-events), r.batchSeconds / d.Seconds()
}

func TestTokensMeetTheirGoalAndTheBatchGetsTheRest(t *testing.T) {
	for name, c := range map[string]struct {
		goal      time.Duration
		change    func(*rig)
		ms, batch float64
	}{
		"without a setting":           {ms: 54, batch: 0.4},
		"a quick model":               {change: func(r *rig) { r.step = 5 * time.Millisecond }, ms: 25, batch: 0.75},
		"a quick model with a goal":   {goal: 10 * time.Millisecond, change: func(r *rig) { r.step = 5 * time.Millisecond }, ms: 10, batch: 0.45},
		"20 tokens in an event":       {change: func(r *rig) { r.shown = everyTwenty }, ms: 54, batch: 0.38},
		"20 tokens and a goal":        {goal: 100 * time.Millisecond, change: func(r *rig) { r.shown = everyTwenty }, ms: 100, batch: 0.62},
		"held tool calls":             {change: func(r *rig) { r.shown = heldToolCalls }, ms: 54, batch: 0.38},
		"a higher goal":               {goal: 100 * time.Millisecond, ms: 100, batch: 0.65},
		"a lower goal":                {goal: 40 * time.Millisecond, ms: 40, batch: 0.2},
		"a goal out of reach":         {goal: time.Millisecond, ms: 35, batch: 0.1},
		"a generous goal":             {goal: 10 * time.Second, ms: 280, batch: 0.88},
		"a generous goal beside none": {goal: 10 * time.Second, change: func(r *rig) { r.work.ByPriority[0].Unstated = 1 }, ms: 54, batch: 0.4},
		"prefill in every step":       {change: func(r *rig) { r.chunk = 2500 }, ms: 54, batch: 0.4},
		"slow by their own load":      {change: func(r *rig) { r.ownDuty = 0.5 }, ms: 108, batch: 0.15},
		"slow by being gathered": {change: func(r *rig) {
			r.ownDuty = 0.3
			r.work.ByPriority[0].GatheredPercent = 10
		}, ms: 56, batch: 0.1},
		"the engine has become slower": {change: func(r *rig) {
			r.run(time.Minute)
			r.step *= 3
			r.run(5 * time.Minute)
		}, ms: 162, batch: 0.35},
	} {
		r := newRig(c.goal)
		if c.change != nil {
			c.change(r)
		}
		r.run(30 * time.Second)
		if ms, batch := r.run(time.Minute); math.Abs(ms/c.ms-1) > 0.12 || batch < c.batch {
			t.Errorf("%s: %.0f ms, and %.2f for the batch; want about %v, and %v", name, ms, batch, c.ms, c.batch)
		}
	}
}

func TestBatchGetsTheEngineBackUnlessConversationsPause(t *testing.T) {
	for pause, want := range map[time.Duration]float64{0: 0.89, 2 * time.Minute: 0.1} {
		r := newRig(0)
		r.work.ByPriority[0].Pause = pause
		r.run(time.Minute)
		r.work.ByPriority[0].Streams = 0
		_, during := r.run(2 * time.Minute)
		if _, after := r.run(time.Minute); math.Abs(during-want) > 0.03 || after < 0.87 {
			t.Errorf("with pauses of %v the batch gets %.2f and then %.2f, want %v and then all", pause, during, after, want)
		}
	}
}

func TestLongAnswersOfLowerPrioritiesStayOutBetweenStreams(t *testing.T) {
	r := newRig(0)
	r.run(time.Minute)
	r.work.ByPriority[0].Streams = 0
	r.work.ByPriority[2].Sequences = 50
	if r.admits(room.Middle) || !r.admits(room.First) {
		t.Error("want room only for the streams' own priority")
	}
	if r.run(2 * linger); !r.admits(room.Last) {
		t.Error("the batch is held back long after the last stream")
	}
}

func TestTimerLeavesOutStallsAndTheLastEvent(t *testing.T) {
	var timer Timer
	var work ledger.Work
	for i, ms := range []time.Duration{500, 530, 560, 960, 990, 992} {
		timer.Add(Mark{Tokens: float64(i + 1), At: ms * time.Millisecond})
	}
	timer.MoveSample(&work)
	if step := math.Exp(float64(work.LogSteps) / 4 / ledger.StepScale); work.Events != 4 || work.Micros != 490_000 || math.Abs(step-30_000) > 100 {
		t.Errorf("got %+v with a step of %.0f µs", work, step)
	}
}

func TestTimerDistinguishesOneStreamsSilenceFromAStall(t *testing.T) {
	for name, c := range map[string]struct {
		tokens                        float64
		beats, wantTokens, wantMillis int64
	}{
		"a stall":                               {1, 2, 1, 3000},
		"hidden output beside other streams":    {1, 12, 0, 0},
		"a held tool call beside other streams": {100, 12, 100, 3000},
	} {
		var timer Timer
		var work ledger.Work
		timer.Add(Mark{Tokens: 1})
		timer.Add(Mark{Tokens: 2, Beats: c.beats, At: 3 * time.Second})
		timer.Add(Mark{Tokens: 1 + c.tokens, Beats: c.beats, At: 3*time.Second + sameStep/2})
		timer.Add(Mark{Tokens: 999, Beats: c.beats, At: 4 * time.Second})
		timer.MoveSample(&work)
		if work.Events != c.wantTokens || work.Micros != 1000*c.wantMillis {
			t.Errorf("%s: %d tokens took %d µs, want %d in %d ms", name, work.Events, work.Micros, c.wantTokens, c.wantMillis)
		}
	}
}

func TestOnlySeveralSilentStreamsSuggestAHang(t *testing.T) {
	for streams, want := range map[int64]bool{1: false, 2: true} {
		r := newRig(0)
		r.work.ByPriority[0].Streams = streams
		r.run(2 * MaxSilence)
		wasSilent := r.IsSilent()
		r.shown = func(int64) int64 { return 0 }
		r.run(2 * MaxSilence)
		if wasSilent || r.IsSilent() != want {
			t.Errorf("%d streams: silent is %v while they flow, and %v after they stop", streams, wasSilent, r.IsSilent())
		}
	}
}

func TestRareShortStreamsAreQuickFromTheirStart(t *testing.T) {
	r := newRig(0)
	r.chunk = 2500
	var tokens int64
	for i := range 30 {
		r.work.ByPriority[0].Streams = 0
		if _, batch := r.run(24 * time.Second); batch < 0.5 {
			t.Fatalf("the batch gets %.2f between two streams", batch)
		}
		r.work.ByPriority[0].Streams = 1
		r.timer, r.events = Timer{}, 0
		r.run(1500 * time.Millisecond)
		r.timer.MoveSample(&r.work)
		if i >= 10 {
			tokens += r.events
		}
	}
	if ms := 20 * 1500 / tokens; ms > 60 {
		t.Errorf("a token takes %d ms, want 60 at most", ms)
	}
}

func TestStreamsThatMissTheirGoalByThemselvesStarveNoBatch(t *testing.T) {
	r := newRig(0)
	r.ownDuty = 0.7
	r.work.ByPriority[0].GatheredPercent = 10
	r.run(time.Minute)
	if _, batch := r.run(5 * time.Minute); batch < 0.02 || batch > 0.1 {
		t.Errorf("the batch gets %.3f, want a few percent", batch)
	}
}

func TestGoalThatBecomesGenerousEndsAllLimits(t *testing.T) {
	r := newRig(80 * time.Millisecond)
	r.work.ByPriority[0].Pause = time.Minute
	r.run(time.Minute)
	r.work.ByPriority[0].Goal = 10 * time.Second
	if limit := r.pacing(); limit != (room.Pacing{}) {
		t.Errorf("the limit is %+v", limit)
	}
}

func TestBatchThatBeginsDuringRareEventsDoesNotFloodTheEngine(t *testing.T) {
	r := newRig(0)
	r.engine.PrefillRate = trueSpeed
	r.shown = everyTwenty
	r.prompt = 0
	r.run(20 * time.Second)
	r.prompt = 30_000
	if ms, _ := r.run(10 * time.Second); ms > 70 {
		t.Errorf("a token takes %.0f ms at the batch's start, want 70 at most", ms)
	}
}

func TestStreamsThatJoinLongAnswersMeetTheirGoalHoweverTheStepGrows(t *testing.T) {
	for name, growth := range map[string]func(float64) float64{
		"experts":           expertsGrowth,
		"dense":             denseGrowth,
		"ever more steeply": func(sequences float64) float64 { return sequences * sequences / 10_000 },
	} {
		r := newRig(0).withLongAnswers(growth)
		r.setStreams(0)
		r.run(time.Minute)
		r.setStreams(1)
		r.run(2 * time.Minute)
		if ms, _ := r.run(5 * time.Minute); ms < 47 || ms > 62 {
			t.Errorf("%s: a token takes %.0f ms, want about 54", name, ms)
		}
	}
}

func TestGoalFollowsTheStreamsOwnLoad(t *testing.T) {
	r := newRig(0)
	r.growth = expertsGrowth
	for _, sequences := range []int64{48, 1, 48, 1} {
		r.setStreams(sequences)
		r.run(time.Minute)
		alone := 30 * (1 + expertsGrowth(float64(sequences-1)))
		if ms, _ := r.run(time.Minute); ms < 1.5*alone || ms > 2.1*alone {
			t.Errorf("a token of %d streams takes %.0f ms, and %.0f alone", sequences, ms, alone)
		}
	}
}

func TestBatchIsDrainedToMeasureTheIdleStepOnlyIfTheGoalNeedsIt(t *testing.T) {
	for goal, wantHeld := range map[time.Duration]bool{0: true, 60 * time.Millisecond: false} {
		r := newRig(goal)
		r.running = slices.Repeat([]int{math.MaxInt}, 20)
		if _, batch := r.run(time.Minute); batch < 0.1 != wantHeld {
			t.Errorf("with a goal of %v the batch gets %.2f at first", goal, batch)
		}
		r.run(90 * time.Second)
		if _, batch := r.run(time.Minute); batch < 0.35 {
			t.Errorf("with a goal of %v, answers that never end leave the batch %.2f", goal, batch)
		}
	}
}

func TestStreamThatFallsSilentDoesNotKeepTheBatchOut(t *testing.T) {
	r := newRig(0)
	r.running = slices.Repeat([]int{500}, 20)
	r.run(10 * time.Second) // the pacer is still measuring the idle step
	r.shown = func(int64) int64 { return 0 }
	r.run(linger)
	if _, batch := r.run(time.Minute); batch < 0.35 {
		t.Errorf("the batch gets %.2f beside a silent stream", batch)
	}
}

func TestBeatsCounterGrowsOnlyWhileTokensFlow(t *testing.T) {
	r := newRig(0)
	r.run(10 * time.Second)
	r.pacing()
	flowing := r.Beats()
	r.shown = func(int64) int64 { return 0 }
	r.run(10 * time.Second)
	if flowing < 5 || r.Beats() != flowing {
		t.Errorf("%d beats after ten seconds of tokens, and %d after as long a silence", flowing, r.Beats())
	}
}

func TestLongStepIsAttributedToPrefillOnlyWithFewSequences(t *testing.T) {
	for lower, want := range map[float64]float64{1: 0.04, 50: 0.08} {
		s := steps{kept: []step{{seconds: 0.08, own: 5, lower: lower}}}
		if got := s.current(0.08, 0.5); got != want {
			t.Errorf("beside %v sequences the step is %v s, want %v", lower, got, want)
		}
	}
}

func TestBatchGetsAllOfAStatedGoalIfEveryEventSpansAPrompt(t *testing.T) {
	r := newRig(80 * time.Millisecond)
	r.engine.PrefillRate = trueSpeed
	r.shown = everyTwenty
	r.prompt = 0
	r.answer = 0
	r.run(10 * time.Second)
	r.prompt = 10_000
	r.run(time.Minute)
	for range 12 {
		if ms, _ := r.run(10 * time.Second); math.Abs(ms/80-1) > 0.1 {
			t.Errorf("a token takes %.0f ms at %v, want about 80", ms, r.now)
		}
	}
}

func TestIdleStepDoesNotWaitForTheLastAnswersOfALargeBatch(t *testing.T) {
	r := newRig(0)
	r.running = slices.Concat(slices.Repeat([]int{200}, 250), slices.Repeat([]int{math.MaxInt}, 6))
	r.run(20 * time.Second)
	if r.seeksIdleStep() {
		t.Error("6 of 256 answers keep the batch out")
	}
}

func TestStallsInsideLargeEventsAreNotTheStreamsOwnLoad(t *testing.T) {
	r := newRig(0)
	r.engine.PrefillRate = trueSpeed
	r.shown = everyTwenty
	r.run(time.Minute)
	r.setStreams(30)
	for range 60 {
		r.run(5 * time.Second)
		if own := r.State().Loads[0].Steps; own > 0.15 {
			t.Fatalf("the streams seem to add %.2f idle steps to a step that does not grow", own)
		}
	}
}

func TestUnloadedTokenTimeIsMeasuredAgainAfterAPeakOfStreams(t *testing.T) {
	r := newRig(0).withLongAnswers(expertsGrowth)
	r.setStreams(48)
	r.run(2 * time.Minute)
	r.setStreams(1)
	r.run(3 * time.Minute)
	if ms, _ := r.run(2 * time.Minute); ms > 66 {
		t.Errorf("a lone stream's token takes %.0f ms, want about twice 30", ms)
	}
}

func TestFirstStreamOnADrainedEngineShowsTheIdleStep(t *testing.T) {
	r := newRig(0).withLongAnswers(denseGrowth)
	r.setStreams(0)
	r.run(30 * time.Second)
	for range 2 {
		r.timer = Timer{}
		r.setStreams(1)
		for range 4 {
			r.takeStep()
		}
		r.timer.MoveSample(&r.work)
		r.setStreams(0)
		r.run(2 * time.Second)
		r.running = nil
		r.run(10 * time.Second)
	}
	if r.seeksIdleStep() {
		t.Error("the batch stays out after a stream has had the engine alone")
	}
}
