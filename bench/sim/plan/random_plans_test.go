package plan

import (
	"cmp"
	"flag"
	"fmt"
	"math"
	"strings"
	"testing"

	"kvca/bench/sim"
	"kvca/bench/sim/engine"
	"kvca/bench/sim/recording"
	"kvca/cmd/kvca/test/simtest/longtest"
)

// Rules and constants are tuned on seeds below 1,000 only.
var (
	firstDraw   = flag.Uint64("first-draw", 1001, "the first seed of TestStudyPlansOfRandomDraws")
	drawCount   = flag.Uint64("draws", 2, "how many draws it plans; what it promises of half of the plans needs 40")
	loggedBy    = flag.String("logged-by", "", "record behind this policy, and leave its name out of the file")
	givenSpeeds = flag.Bool("given-speeds", false, "give its plans the decode speeds that kvca bench would measure")
	unnumbered  = flag.Bool("without-engine-numbers", false, "leave out of its recordings which engine answered")
)

// plan sizes KVCA's fleet from a recording. It is like New without the other setups.
func (d *draw) plan(t *testing.T, r *recording.Recording, e Engines) *Plan {
	e.Goal = recording.Millis(1000 * d.targets.TTFT)
	f := mustFit(t, r, e)
	s := &simulator{ctx: t.Context(), progress: new(Progress)}
	p := newPlan(r, f, &Options{TTFT: e.Goal, TPOT: recording.Millis(1000 * d.targets.TPOT)})
	if d.application.Turns == 1 { // the rate of multi-turn clients depends on the recorded fleet, so it has no true value
		p.TargetThroughput = 0.96
	}
	w := p.newSizing(r, f)
	p.runAmple(s, w)
	p.chooseEngines(s, f, w)
	p.Setups[0].size(r.Fleet.Engines, s, w)
	p.judgeAnswer(r, f, w)
	if s.err != nil {
		t.Fatal(s.err)
	}
	return p
}

// measuredSpeeds returns the decode speeds that kvca bench would print for the actual engines.
func (d *draw) measuredSpeeds() Engines {
	speeds := BatchSpeeds{{Requests: 1}, {Requests: 4}, {Requests: 16}, {Requests: 64}}.on(&d.truth)
	return Engines{DecodeSpeed: speeds[0].Speed, BatchSpeeds: speeds[1:]}
}

// planTally counts the outcomes of the plans for one kind of attention and one kind of file.
type planTally struct {
	plans, good, near, tooSmall int
	// hybrids counts the plans whose engines have linear attention or sliding windows. silent
	// counts the poor plans whose notes don't mention --attention.
	hybrids, poor, silent int
}

func (c *planTally) add(d *draw, p *Plan) {
	c.plans++
	if p.Setups[0].config.Layout != sim.FullAttention {
		c.hybrids++
	}
	switch lacking := float64(d.needed - p.Setups[0].Needed); p.Match {
	case "poor":
		c.poor++
		if !strings.Contains(fmt.Sprint(p.Notes), "--attention") {
			c.silent++
		}
	case "good":
		c.good++
		if math.Abs(lacking) <= float64(d.needed)/3 {
			c.near++
		}
		if lacking > max(0.15*float64(d.needed), 1) {
			c.tooSmall++
		}
	}
}

// planDraws plans each draw twice: from a recording on half the fleet that it needs, and from one
// on twice that fleet.
func planDraws(t *testing.T, attention engine.Attention, file func(*draw, int) *recording.Recording) (tally planTally) {
	for seed := *firstDraw; seed < *firstDraw+*drawCount; seed++ {
		d := newDraw(t, seed, attention)
		t.Logf("draw %d needs %d: %v", seed, d.needed, d)
		var e Engines
		if *givenSpeeds {
			e = d.measuredSpeeds()
		}
		for _, engines := range []int{d.needed / 2, 2 * d.needed} {
			p := d.plan(t, file(d, engines), e)
			named := p.Setups[0].Needed
			t.Logf("  recorded on %d, the plan names %d: %s, with the range %v; hit rates %.2f and %.2f simulated; layout %s",
				engines, named, p.Match, p.Range, p.Recorded.HitRate, p.Simulated.HitRate, p.Sources.Layout)
			if fewer := p.Setups[0].find(named - 1); fewer != nil {
				t.Logf("    one engine fewer misses %v", fewer.Misses)
			}
			tally.add(d, p)
		}
	}
	t.Logf("%d plans: %d good, %d of those within a third of the truth, and %d too small; %d poor; %d for a hybrid",
		tally.plans, tally.good, tally.near, tally.tooSmall, tally.poor, tally.hybrids)
	if tally.tooSmall > 0 {
		t.Error("want no good plan that is over 15 % and one engine too small")
	}
	return tally
}

var attentions = []engine.Attention{engine.FullAttention, engine.LinearAttention, engine.SlidingWindow}

func TestStudyPlansOfRandomDraws(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	var full planTally
	for _, attention := range attentions {
		t.Run(attention.String(), func(t *testing.T) {
			tally := planDraws(t, attention, func(d *draw, engines int) *recording.Recording {
				r := d.record(t, engines, *loggedBy)
				if *unnumbered {
					return withoutEngineNumbers(r)
				}
				return r
			})
			switch {
			case *drawCount < 40:
			case attention == engine.FullAttention:
				if full = tally; 2*tally.near < tally.plans {
					t.Error("want half of all plans good and within a third")
				}
			case float64(tally.good) < 0.8*float64(full.good):
				t.Errorf("want 80 %% as many good plans as the %d of full attention", full.good)
			}
		})
	}
}

// Another proxy's log contains neither its routing policy nor its engines' cache layout. The user
// gives the cache size that vLLM logs.
func TestStudyPlansOfRandomDrawsAsLogs(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	for _, attention := range attentions {
		t.Run(attention.String(), func(t *testing.T) {
			tally := planDraws(t, attention, func(d *draw, engines int) *recording.Recording {
				r := d.record(t, engines, cmp.Or(*loggedBy, "cost"))
				r.Fleet.Layout = recording.Layout{}
				return r
			})
			if tally.silent > 0 {
				t.Errorf("%d poor plans don't name --attention", tally.silent)
			}
		})
	}
}
