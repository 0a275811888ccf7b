package study

import "kvca/bench/lab/report"

const randomIdleIntro = `The section "random" on fleets that mostly stand idle, as under a lone client. An engine runs 0.05 to 1 requests on average,
so no load spreads the prompts.`

const (
	// The idle draws that the report shows.
	firstReportedIdleDraw, reportedIdleDraws = 40_001, 50
	// idleLoadShare is an idle draw's load, as a share of the load of the same draw in "random".
	idleLoadShare = 1.0 / 40
)

// idleGoals ask for a tie: any rule that follows the caches does well here.
var idleGoals = ratioGoals{mean: 1, drawsPerLoss: 20}

func drawIdle(number uint64) drawnSetup {
	d := drawSetup(number)
	d.running *= idleLoadShare
	return d
}

func randomIdle(r *runner, out *report.Writer) {
	first, count := r.drawRange(firstReportedIdleDraw, reportedIdleDraws)
	out.Printf("Draws %d to %d.\n\n", first, first+count-1)
	reportMatches(out, r.playDraws(drawIdle, first, count), idleGoals)
}
