package pace

import (
	"math"
	"testing"
	"time"

	"kvca/router/queue/room"
)

// newBusyRig returns a rig whose batch has had the engine to itself for a while. Its stream has
// just begun.
func newBusyRig() *rig {
	r := newRig(0)
	r.engine.PrefillRate = 2.5 * trueSpeed // the most that the rate search overestimates
	r.setStreams(0)
	r.run(10 * time.Second)
	r.setStreams(1)
	return r
}

func TestFirstStreamDuringARunningBatchIsFastFromItsStart(t *testing.T) {
	for name, shown := range map[string]func(int64) int64{"plain": nil, "20 tokens in an event": everyTwenty} {
		r := newBusyRig()
		r.shown = shown
		for slice := range 6 {
			if ms, _ := r.run(5 * time.Second); ms > 75 {
				t.Errorf("%s: a token takes %.0f ms from second %d on, want 2.5 times 30 at most", name, ms, 5*slice)
			}
		}
		if _, batch := r.run(10 * time.Second); batch < 0.35 {
			t.Errorf("%s: the batch gets %.2f afterwards", name, batch)
		}
	}
}

func TestFirstStreamWithoutTokensHoldsPromptsOnlyBriefly(t *testing.T) {
	r := newBusyRig()
	r.shown = func(int64) int64 { return 0 }
	_, during := r.run(maxFirstSample)
	if _, after := r.run(10 * time.Second); during > 0.1 || after < 0.85 {
		t.Errorf("the batch gets %.2f and then %.2f, want next to nothing and then all", during, after)
	}
}

func TestFirstStreamHoldsPromptsUnlessItsGoalIsGenerous(t *testing.T) {
	for goal, want := range map[time.Duration]bool{80 * time.Millisecond: true, 10 * time.Second: false} {
		r := newBusyRig()
		r.work.ByPriority[0].Goal = goal
		r.work.ByPriority[0].Unstated = 0
		r.pacing()
		if r.isHeld != want {
			t.Errorf("with a goal of %v, held is %v", goal, r.isHeld)
		}
	}
}

func TestFirstStreamDoesNotThrottleALightBatch(t *testing.T) {
	r := newRig(0)
	r.prompt = 10
	r.setStreams(0)
	r.run(10 * time.Second)
	r.setStreams(1)
	if limit := r.pacing(); limit != (room.Pacing{}) {
		t.Errorf("the limit is %+v", limit)
	}
}

func TestIdleStepIsNotTakenFromTokensThatMaySpanEarlierPrompts(t *testing.T) {
	for step, want := range map[time.Duration]bool{20 * time.Millisecond: true, 80 * time.Millisecond: false} {
		r := newRig(0)
		r.step = step
		r.prompt = 0
		r.answer = 0
		r.run(5500 * time.Millisecond)
		if r.steps.isIdleKnown != want {
			t.Errorf("after a few quiet readings of steps of %v, known is %v", step, !want)
		}
	}
}

func TestPromptsThatArePendingWhenStreamsReturnAreADebt(t *testing.T) {
	r := newBusyRig()
	r.run(time.Minute)
	r.setStreams(0)
	r.run(2 * linger)
	r.engine.Prefill = 2 * trueSpeed
	r.setStreams(1)
	if limit := r.pacing(); limit.Prefill != -2*trueSpeed {
		t.Errorf("the batch may add %.0f bytes, want %d", limit.Prefill, -2*trueSpeed)
	}
}

func TestBatchYieldsAtOnceToThePromptsOfTheStreams(t *testing.T) {
	r := newBusyRig()
	r.run(time.Minute)
	before := r.pacing().Prefill
	r.work.ByPriority[0].Prefill += trueSpeed
	if after := r.pacing().Prefill; math.Abs(before-after-trueSpeed) > 1 {
		t.Errorf("the batch may add %.0f bytes before a chat's prompt of %d, and %.0f after it", before, trueSpeed, after)
	}
}

func TestStreamsPromptsDoNotReduceTheBatchsMinimumDuty(t *testing.T) {
	r := newBusyRig()
	before := r.pacing().Prefill
	r.work.ByPriority[0].Prefill += trueSpeed
	if after := r.pacing().Prefill; !r.isHeld || after != before {
		t.Errorf("a held batch may add %.0f bytes before a chat's prompt, and %.0f after it", before, after)
	}
}

func TestLongPromptsOfConversationsEarnTheBatchNoTime(t *testing.T) {
	for _, pause := range []time.Duration{45 * time.Second, 3 * time.Minute} {
		r := newRig(0)
		r.work.ByPriority[0].Pause = pause
		mean := 0.0
		for range 40 {
			r.work.ByPriority[0].Prefill += 4 * trueSpeed // these prompts alone replace the cache in 50 s
			_, batch := r.run(16 * time.Second)
			mean += batch / 40
		}
		if mean > 0.12 {
			t.Errorf("with pauses of %v the batch gets %.2f, want little", pause, mean)
		}
	}
}

func TestAllowanceShrinksWhileTheRecentTokensMissTheGoal(t *testing.T) {
	r := newBusyRig()
	r.run(time.Minute)
	setRecent := func(seconds float64) {
		r.stalls.recent.Decay(0)
		r.stalls.recent.Add(decayingByTime, seconds)
	}
	setRecent(r.goal() / 2)
	duty, sequences := r.allowance()
	setRecent(2 * r.goal())
	if d, s := r.allowance(); d != duty/2 || s != sequences/2 {
		t.Errorf("it is %v and %v at twice the goal, want half of %v and %v", d, s, duty, sequences)
	}
	r.stalls.unread = 2 * linger.Seconds()
	if d, _ := r.allowance(); d < 0.9*duty {
		t.Errorf("it is %v long after those tokens, want about %v", d, duty)
	}
}

func TestUnevenStepsWithFewPromptsDoNotLowerTheProvenSpeed(t *testing.T) {
	r := newBusyRig()
	r.prompt = 10
	r.growth = func(float64) float64 { return 0.4 * float64(r.now/time.Second%4/3) }
	r.run(30 * time.Second)
	if r.stalls.speed < trueSpeed {
		t.Errorf("the speed is %.0f, want %d at least", r.stalls.speed, trueSpeed)
	}
}

// At such a speed, the streams' own prompts seem to take all of the engine's time.
func TestBatchRecoversFromASpeedThatIsFarTooLow(t *testing.T) {
	r := newRig(0)
	r.ownDuty = 0.1
	r.prompt = 1000
	r.stalls.speed = trueSpeed / 100
	r.run(2 * time.Minute)
	if _, batch := r.run(time.Minute); batch < 0.25 {
		t.Errorf("the batch gets %.3f of the time, at a speed of %.0f", batch, r.stalls.speed)
	}
}

func TestSpeedRisesOnlyAsFarAsItIsSafe(t *testing.T) {
	for name, c := range map[string]struct {
		prefill float64 // booked in a second, of which stalls take 10 %
		isHeld  bool
		want    float64
	}{
		"many prompts":                     {prefill: 5000, want: 1080},
		"few prompts":                      {prefill: 120, want: 1080},
		"many prompts beside a held batch": {prefill: 5000, isHeld: true, want: 1080},
		"few prompts beside a held batch":  {prefill: 120, isHeld: true, want: 1000},
	} {
		s := stalls{speed: 1000}
		s.addPrefill(c.prefill, 1)
		s.addTokens(1, 1, 0.9)
		s.learnSpeed(5000, 0, c.isHeld)
		if math.Abs(s.speed-c.want) > 0.1 {
			t.Errorf("%s: the speed goes from 1000 to %v, want %v", name, s.speed, c.want)
		}
	}
}

func TestSlowEngineIsNotKeptIdleForManySteps(t *testing.T) {
	const slowStep = 1.0 // seconds, so that aloneSteps take a minute
	if d := (drain{alone: maxAloneReadings - 1}); d.isOver(slowStep) {
		t.Error("the tokens count as written alone too soon")
	}
	if d := (drain{alone: maxAloneReadings}); !d.isOver(slowStep) {
		t.Errorf("the batch is still kept out after %d quiet readings", maxAloneReadings)
	}
}
