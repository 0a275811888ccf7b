package study

import (
	"cmp"
	"fmt"
	"math"
	"runtime"
	"slices"
	"sync"

	"kvca/bench/report"
)

const randomIntro = `Traffic and fleets that nobody chose. A draw has one to three applications (chats, agents, questions about documents, or
samples of a batch), 2 to 12 engines, a kind of cache, one or three nodes, and a load of 2 to 40 running requests for each engine.
Every other draw has the timing of a random mixture of experts, and a quarter of those decode with drafts.
An application's "5 × 2000 + 300 tokens" are five shared prefixes of 2,000 tokens, and 300 of a session's own.

Eight other rules play a draw with one seed, two of them with KV events, unless the engines have slots and so publish none. The best
of them and the default policy, which has no events, then play it with 2 to 12 further seeds, until the standard error is 1.5 %.
The ratio is that of their mean times to the last token. Rules are tuned on draws below 10,000 only.`

// The draws that the report shows. No rule or constant may be chosen by them.
const firstReportedDraw, reportedDraws = 10_001, 200

// What is promised of the ratios.
const (
	mostMeanRatio  = 0.99
	lossRatio      = 1.03 // one draw in drawsPerLoss may be above it
	drawsPerLoss   = 20
	mostWorstRatio = 1.10
)

// worstDrawsShown is the length of the table of the worst draws.
const worstDrawsShown = 10

// randomOpponents are the rules that may be best on some traffic.
var randomOpponents = []string{
	"least-request", "least-tokens", "smg", "llm-d-affinity", "llm-d-requests", "dynamo", "dynamo-prefill-4", "dynamo-two-tier",
}

// match is a draw as the default policy and the best other rule have played it.
type match struct {
	drawnSetup
	opponent     string
	ours, theirs sample
}

func (m match) ratio() float64 { return 1 + m.ours.above(m.theirs, meanLastToken) }

// playDraw picks the opponent on one seed and compares on others, so that its luck doesn't count.
func (r *runner) playDraw(number uint64) match {
	m := match{drawnSetup: r.findLoad(drawSetup(number))}
	opponents := randomOpponents
	if m.Slots > 0 {
		opponents = slices.DeleteFunc(slices.Clone(opponents), hasEvents)
	}
	m.opponent = r.runEach(m.with(oneSeed), opponents).best(meanLastToken, func(string) bool { return true })
	for seed := uint64(2); !m.isSettled(); seed++ {
		m.ours = append(m.ours, r.runSeed(m.setup, seed))
		m.theirs = append(m.theirs, r.runSeed(m.with(policy(m.opponent)), seed))
	}
	return m
}

// Near a fleet's capacity, one seed's ratio may be off by a quarter either way. Such a draw gets more seeds.
const (
	leastMatchSeeds, mostMatchSeeds = 2, 12
	settledError                    = 0.015
)

// isSettled reports whether the ratio's standard error is small, or the match has had all its seeds.
func (m match) isSettled() bool {
	if n := len(m.ours); n < leastMatchSeeds || n >= mostMatchSeeds {
		return n >= mostMatchSeeds
	}
	return m.standardError() <= settledError
}

func (m match) standardError() float64 {
	return promise{metric: meanLastToken}.seedAllowance(m.theirs, m.ours) / m.theirs.mean(meanLastToken)
}

// playDraws plays a few draws at a time, so that their traces stay in the runner's cache.
func (r *runner) playDraws(first, count uint64) []match {
	matches := make([]match, count)
	underWay := make(chan struct{}, runtime.GOMAXPROCS(0))
	var running sync.WaitGroup
	for i := range matches {
		underWay <- struct{}{}
		running.Go(func() {
			matches[i] = r.playDraw(first + uint64(i))
			<-underWay
		})
	}
	running.Wait()
	return matches
}

func (o Options) drawRange() (first, count uint64) {
	if o.Draws == 0 {
		return firstReportedDraw, reportedDraws
	}
	return o.FirstDraw, o.Draws
}

func random(r *runner, out *report.Writer) {
	first, count := r.drawRange()
	out.Printf("Draws %d to %d.\n\n", first, first+count-1)
	reportMatches(out, r.playDraws(first, count))
}

// reportMatches prints the distribution of the ratios, the worst draws and the checks. It sorts matches, which must not be empty.
func reportMatches(out *report.Writer, matches []match) {
	slices.SortStableFunc(matches, func(a, b match) int { return cmp.Compare(b.ratio(), a.ratio()) })
	n := len(matches)
	logs, losses, wins := 0.0, 0, 0
	for _, m := range matches {
		logs += math.Log(m.ratio())
		if m.ratio() > lossRatio {
			losses++
		} else if m.ratio() < 1/lossRatio {
			wins++
		}
	}
	mean, worst := math.Exp(logs/float64(n)), matches[0].ratio()
	at := func(percentile int) string { return fmt.Sprintf("%.3f", matches[(n-1)*(100-percentile)/100].ratio()) }
	t := &report.Table{Header: []string{"ratio: lowest", "p5", "p25", "median", "p75", "p95", "highest", "draws over 3 % ahead", "over 3 % behind"}}
	t.Add(at(0), at(5), at(25), at(50), at(75), at(95), at(100), wins, losses)
	out.Printf("%s\nThe worst draws:\n\n%s\n", t, matchTable(matches[:min(n, worstDrawsShown)]))
	out.Check(mean <= mostMeanRatio, "geometric mean of the ratios %.3f, promised %.2f at most", mean, mostMeanRatio)
	out.Check(losses*drawsPerLoss <= n, "%d of %d draws are above %.2f, promised one in %d at most", losses, n, lossRatio, drawsPerLoss)
	out.Check(worst <= mostWorstRatio, "highest ratio %.3f, promised %.2f at most", worst, mostWorstRatio)
	out.Goal(worst, lossRatio, "highest ratio %.3f; at most %.2f", worst, lossRatio)
}

func matchTable(matches []match) *report.Table {
	t := &report.Table{Header: []string{"draw", "ratio", "seeds", "best other rule", "mean last token, s: cost, other", "mean TTFT, s", "hit rate", "fleet", "traffic"}}
	for _, m := range matches {
		both := func(of metric) string { return m.ours.meanCell(of) + ", " + m.theirs.meanCell(of) }
		t.Add(m.draw, fmt.Sprintf("%.3f ± %.3f", m.ratio(), m.standardError()), len(m.ours), m.opponent, both(meanLastToken), both(meanTTFT), both(hitRate), m.fleet, m.traffic())
	}
	return t
}
