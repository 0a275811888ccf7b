package pace

import (
	"math"
	"testing"
	"time"

	"kvca/internal/room"
	"kvca/state/ledger"
)

// rig is an engine with one stream, beside a batch that takes all prefill that it may.
type rig struct {
	Pacer
	engine room.Engine
	work   ledger.Work
	timer  Timer
	now    time.Duration
	events int64

	step                   time.Duration
	tokensPerEvent         int64
	ownDuty                float64 // of the stream's priority
	prompt, chunk, pending int64
	batchSeconds           float64
}

const trueSpeed = 40_000

func newRig(goal time.Duration) *rig {
	r := &rig{engine: room.Engine{Memory: 500_000, PrefillRate: 3 * trueSpeed}, step: 30 * time.Millisecond, prompt: 10_000, chunk: 32_000}
	r.work.ByPriority[0] = ledger.PriorityWork{Sequences: 1, Streams: 1, Goal: goal}
	if goal == 0 {
		r.work.ByPriority[0].Unstated = 1
	}
	return r
}

func (r *rig) admits(p room.Priority) bool {
	e := r.engine
	e.Pacing = r.Limit(&r.engine, &r.work, r.now)
	fits, _ := e.Fits(room.Need{Prefill: r.prompt, Rank: p})
	return fits > 0
}

func (r *rig) takeStep() {
	if r.admits(room.Last) && r.pending == 0 {
		r.pending = r.prompt
		r.work.ByPriority[2].Prefill += r.prompt
	}
	computed, before := min(r.pending, r.chunk), r.now
	r.pending -= computed
	r.batchSeconds += float64(computed) / trueSpeed
	r.now += r.step + time.Duration(computed)*time.Second/trueSpeed
	if own := int64(r.ownDuty*r.now.Seconds()*trueSpeed) - r.work.ByPriority[0].Prefill; own > r.prompt {
		r.work.ByPriority[0].Prefill += own
		r.now += time.Duration(own) * time.Second / trueSpeed
	}
	r.events += r.work.ByPriority[0].Streams
	if r.timer.Add(r.events/max(r.tokensPerEvent, 1), r.now) {
		r.timer.MoveSample(&r.work)
	}
	if r.now/time.Second != before/time.Second {
		r.Limit(&r.engine, &r.work, r.now)
		r.Read(&r.engine)
	}
}

// run returns the milliseconds of a token, and the batch's part of the time.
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
	r.work.ByPriority[2].Contexts = r.engine.Memory / 2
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
		timer.Add(int64(i+1), ms*time.Millisecond)
	}
	timer.MoveSample(&work)
	if step := math.Exp(float64(work.LogSteps) / 4 / ledger.StepScale); work.Events != 4 || work.Micros != 490_000 || math.Abs(step-30_000) > 100 {
		t.Errorf("got %+v with a step of %.0f µs", work, step)
	}
}

func TestIdleStepFollowsFromTwoLoads(t *testing.T) {
	var m stepModel
	m.add(stepSample{load: 0.8, seconds: 0.026}, true)
	m.add(stepSample{load: 1.6, seconds: 0.042}, false)
	if m.idle > 0.008 {
		t.Errorf("two full engines have taught an idle step of %v s", m.idle)
	}
	m.add(stepSample{load: 0.4, seconds: 0.018}, false)
	m.add(stepSample{load: 0.4, seconds: 0.1}, false) // with prefill
	if math.Abs(m.idle-0.01) > 1e-4 {
		t.Errorf("an idle step takes %v s, want 0.01", m.idle)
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

func TestAnswersCountBeforeTheyAreWritten(t *testing.T) {
	r := newRig(0)
	r.engine.Answers = r.engine.Memory * 4 / 5
	r.run(time.Minute)
	if ms, _ := r.run(time.Minute); ms < 34 || ms > 42 {
		t.Errorf("a token takes %.0f ms, want time left for the answers' growth, and some for the batch", ms)
	}
}

func TestGoalThatTurnsGenerousEndsAllLimits(t *testing.T) {
	r := newRig(80 * time.Millisecond)
	r.work.ByPriority[0].Pause = time.Minute
	r.run(time.Minute)
	r.work.ByPriority[0].Goal = 10 * time.Second
	if limit := r.Limit(&r.engine, &r.work, r.now); limit != (room.Pacing{}) {
		t.Errorf("the limit is %+v", limit)
	}
}

func TestStreamsGatherOnlyWhileTheyHoldTheBatchBack(t *testing.T) {
	for prompt, want := range map[int64]int{10_000: 1, 300: 2} {
		r := newRig(0)
		r.prompt = prompt
		r.work.ByPriority[2].Sequences = 1
		r.run(time.Minute)
		s := r.State()
		s.Loads[2].Fill = 0.8
		if got := Gather([]Candidate{{State: &s}, {State: &s}}, Stream{}).Needed; got != want {
			t.Errorf("beside prompts of %d bytes they use %d engines, want %d", prompt, got, want)
		}
	}
}

func TestBatchThatBeginsBesideRareEventsDoesNotFloodTheEngine(t *testing.T) {
	r := newRig(0)
	r.engine.PrefillRate = trueSpeed
	r.tokensPerEvent = 16
	r.prompt = 0
	r.run(20 * time.Second)
	r.prompt = 30_000
	if ms, _ := r.run(10 * time.Second); ms > 70 {
		t.Errorf("a token takes %.0f ms at the batch's start, want 70 at most", ms)
	}
}

func TestBatchOfFewLargeRequestsIsNotHeldBackForGood(t *testing.T) {
	r := newRig(0)
	r.work.ByPriority[2].Sequences = 1
	r.work.ByPriority[2].Contexts = r.engine.Memory / 2
	r.run(30 * time.Second)
	if _, batch := r.run(time.Minute); batch < 0.25 {
		t.Errorf("the batch gets %.2f", batch)
	}
}

func TestFewEventsShowThatAnEmptierEngineIsNoQuicker(t *testing.T) {
	for name, c := range map[string]struct {
		gap     time.Duration
		hasRoom bool
	}{
		"the same step": {31 * time.Millisecond, true},
		"a stall":       {90 * time.Millisecond, false},
	} {
		r := newRig(0)
		batch := &r.work.ByPriority[2]
		batch.Sequences, batch.Contexts = 10, r.engine.Memory*4/5
		r.run(30 * time.Second)

		batch.Contexts = r.engine.Memory / 3
		batch.Prefill += r.prompt
		var answer Timer
		for event := range int64(3) {
			r.now += c.gap
			answer.Add(event+1, r.now)
		}
		answer.MoveSample(&r.work)
		r.Limit(&r.engine, &r.work, r.now)
		r.Read(&r.engine)
		if limit := r.Limit(&r.engine, &r.work, r.now); (limit.Contexts > 0) != c.hasRoom {
			t.Errorf("%s: the batch may add contexts of %.0f bytes", name, limit.Contexts)
		}
	}
}

func TestBatchDoesNotRefillAnEngineBeforeItsIdleStepIsKnown(t *testing.T) {
	r := newRig(0)
	batch := &r.work.ByPriority[2]
	batch.Sequences = 10
	for _, percent := range []int64{45, 70} {
		batch.Contexts = r.engine.Memory * percent / 100
		r.run(time.Minute)
	}
	batch.Contexts = r.engine.Memory * 45 / 100
	if limit := r.Limit(&r.engine, &r.work, r.now); limit.Contexts > 0 {
		t.Errorf("the batch may add %.0f bytes at a load that tells nothing new", limit.Contexts)
	}
	for _, percent := range []int64{35, 70} {
		batch.Contexts = r.engine.Memory * percent / 100
		r.run(30 * time.Second)
	}
	if ms, batch := r.run(time.Minute); ms > 60 || batch < 0.35 {
		t.Errorf("a token takes %.0f ms and the batch gets %.2f, want about 54 and 0.4", ms, batch)
	}
}
