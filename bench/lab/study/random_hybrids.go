package study

import (
	"kvca/bench/lab/report"
	"kvca/bench/sim"
)

const randomHybridsIntro = `The section "random" on hybrid models alone. Every third draw has sliding windows, and the others have linear
attention. One in five has a CPU tier, and one in eight with linear attention keeps its checkpoints as SGLang does.`

// The draws that the report shows. No rule or constant may be chosen by them.
const firstReportedHybridDraw, reportedHybridDraws = 80_001, 100

var hybridGoals = ratioGoals{mean: 0.97, drawsPerLoss: 8}

// drawHybrid is drawSetup for a hybrid model.
func drawHybrid(number uint64) drawnSetup {
	caches := []variant{{"a CPU tier", 0.12, cpuTier(3)}, {"a CPU tier that fills", 0.08, cpuTier(1.25)}}
	if number%3 == 0 {
		return drawWithCaches(number, caches).withLayout(sim.SlidingWindow, "sliding windows")
	}
	caches = append(caches, variant{"SGLang", 0.125, func(s *setup) { s.SGLang = true }})
	return drawWithCaches(number, caches).withLayout(sim.LinearAttention, "linear attention")
}

func (d drawnSetup) withLayout(l sim.Layout, name string) drawnSetup {
	d.Layout = l
	d.fleet += ", " + name
	return d
}

func randomHybrids(r *runner, out *report.Writer) {
	first, count := r.drawRange(firstReportedHybridDraw, reportedHybridDraws)
	out.Printf("Draws %d to %d.\n\n", first, first+count-1)
	reportMatches(out, r.playDraws(drawHybrid, first, count), hybridGoals)
}
