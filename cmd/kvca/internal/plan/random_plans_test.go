package plan

import (
	"flag"
	"math"
	"testing"

	"kvca/bench/simtest/longtest"
	"kvca/cmd/kvca/internal/recording"
)

// Rules and constants are tuned on seeds below 1,000 only.
var (
	firstDraw   = flag.Uint64("first-draw", 1001, "the first seed of TestStudyPlansOfRandomDraws")
	drawCount   = flag.Uint64("draws", 2, "how many draws it plans; what it promises of half of the plans needs 40")
	loggedBy    = flag.String("logged-by", "", "record behind this policy, and leave its name out of the file")
	givenSpeeds = flag.Bool("given-speeds", false, "give its plans the decode speeds that kvca bench would measure")
)

// plan sizes KVCA's fleet by a recording on so many engines. It is New without the other set-ups.
func (d *draw) plan(t *testing.T, engines int, e Engines) *Plan {
	r := d.record(t, engines, *loggedBy)
	e.Goal = recording.Millis(1000 * d.targets.TTFT)
	f := mustFit(t, r, e)
	s := &simulator{ctx: t.Context(), progress: new(Progress)}
	p := newPlan(r, f, &Options{TTFT: e.Goal, TPOT: recording.Millis(1000 * d.targets.TPOT)})
	if d.application.Turns == 1 { // the rate of clients that wait depends on the recorded fleet, so it has no truth
		p.TargetThroughput = 0.96
	}
	w := p.newSizing(r, f)
	p.runAmple(s, w)
	p.chooseEngines(s, f, w)
	p.Setups[0].size(engines, s, w)
	p.judgeAnswer(r, f, w)
	if s.err != nil {
		t.Fatal(s.err)
	}
	return p
}

// measuredSpeeds returns the decode speeds that kvca bench would print for the true engines.
func (d *draw) measuredSpeeds() Engines {
	speeds := BatchSpeeds{{Requests: 1}, {Requests: 4}, {Requests: 16}, {Requests: 64}}.on(&d.truth)
	return Engines{DecodeSpeed: speeds[0].Speed, BatchSpeeds: speeds[1:]}
}

func TestStudyPlansOfRandomDraws(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	var plans, good, near, tooSmall int
	for seed := *firstDraw; seed < *firstDraw+*drawCount; seed++ {
		d := newDraw(t, seed)
		t.Logf("draw %d needs %d: %v", seed, d.needed, d)
		var e Engines
		if *givenSpeeds {
			e = d.measuredSpeeds()
		}
		for _, engines := range []int{d.needed / 2, 2 * d.needed} {
			p := d.plan(t, engines, e)
			named := p.Setups[0].Needed
			t.Logf("  recorded on %d, the plan names %d: %s, with the range %v", engines, named, p.Match, p.Range)
			if fewer := p.Setups[0].find(named - 1); fewer != nil {
				t.Logf("    one engine fewer misses %v", fewer.Misses)
			}
			plans++
			if p.Match != "good" {
				continue
			}
			good++
			lacking := float64(d.needed - named)
			if math.Abs(lacking) <= float64(d.needed)/3 {
				near++
			}
			if lacking > max(0.15*float64(d.needed), 1) {
				tooSmall++
			}
		}
	}
	t.Logf("%d plans: %d good, %d of those within a third of the truth, and %d too small", plans, good, near, tooSmall)
	if tooSmall > 0 || *drawCount >= 40 && 2*near < plans {
		t.Error("want no good plan that is over 15 % and one engine too small, and half of all plans good and within a third")
	}
}
