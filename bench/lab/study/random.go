package study

import (
	"cmp"
	"fmt"
	"math"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"time"

	"kvca/bench/lab/report"
	"kvca/bench/sim"
	"kvca/bench/sim/rival"
	"kvca/bench/sim/trace"
)

const randomIntro = `Traffic and fleets that nobody chose. A draw has one to three applications (chats, agents, questions about documents, or
samples of a batch), 2 to 12 engines, a kind of cache, one or three nodes, and a load of 2 to 40 running requests for each engine.
Every other draw has the timing of a random mixture of experts, and a quarter of those decode with drafts.
One application of agents in four has long contexts, and one of chats in four pauses for minutes.
An application's "5 × 2000 + 300 tokens" are five shared prefixes of 2,000 tokens, and 300 of a session's own.

Eight other rules play a draw with one seed, two of them with KV events, unless the engines have slots and so publish none. The best
of them and the default policy, which has no events, then play it with 2 to 12 further seeds, until the standard error is 1.5 %.
A draw that is over 3 % behind gets at least eight. The ratio is that of their mean times to the last token. No rule was tuned on the reported draws.`

// The draws that the report shows. No rule or constant may be chosen by them.
const firstReportedDraw, reportedDraws = 60_001, 200

// lossRatio is the ratio above which a draw counts as lost.
const lossRatio = 1.03

// ratioGoals are what is promised of the ratios.
type ratioGoals struct {
	mean         float64 // the most for their geometric mean
	drawsPerLoss int     // one in so many may be lost
}

var randomGoals = ratioGoals{mean: 0.96, drawsPerLoss: 20}

// mostWorstRatio is the goal for the highest ratio.
const mostWorstRatio = 1.10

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
func (r *runner) playDraw(d drawnSetup) match {
	m := match{drawnSetup: r.findLoad(d)}
	opponents := randomOpponents
	if m.Slots > 0 {
		opponents = slices.DeleteFunc(slices.Clone(opponents), hasEvents)
	}
	m.opponent = r.runEach(m.with(oneSeed), opponents).best(meanLastToken, func(string) bool { return true })
	for seed := uint64(2); !m.isSettled(); seed++ {
		m.ours = append(m.ours, r.runSeed(m.setup, seed))
		m.theirs = append(m.theirs, r.runSeed(m.with(withPolicy(m.opponent)), seed))
	}
	return m
}

// Near a fleet's capacity, one seed's ratio may be off by a quarter either way. Such a draw gets more seeds.
const (
	leastMatchSeeds, mostMatchSeeds = 2, 12
	leastSeedsOfLoss                = 8
	settledError                    = 0.015
)

// isSettled reports whether the ratio's standard error is small, or the match has had all its seeds. Two seeds may agree by chance, so
// they don't decide a loss.
func (m match) isSettled() bool {
	if n := len(m.ours); n < leastMatchSeeds || n >= mostMatchSeeds || n < leastSeedsOfLoss && m.ratio() > lossRatio {
		return n >= mostMatchSeeds
	}
	return m.standardError() <= settledError
}

func (m match) standardError() float64 {
	return promise{metric: meanLastToken}.seedAllowance(m.theirs, m.ours) / m.theirs.mean(meanLastToken)
}

// playDraws plays a few draws at a time, so that their traces stay in the runner's cache.
func (r *runner) playDraws(draw func(number uint64) drawnSetup, first, count uint64) []match {
	underWay := make(chan struct{}, runtime.GOMAXPROCS(0))
	return sideBySide(r, int(count), func(i int) match {
		underWay <- struct{}{}
		defer func() { <-underWay }()
		return r.playDraw(draw(first + uint64(i)))
	})
}

// drawRange returns the draws that the options ask for, or else the reported ones.
func (o Options) drawRange(firstReported, reported uint64) (first, count uint64) {
	if o.Draws == 0 {
		return firstReported, reported
	}
	return o.FirstDraw, o.Draws
}

func random(r *runner, out *report.Writer) {
	first, count := r.drawRange(firstReportedDraw, reportedDraws)
	out.Printf("Draws %d to %d.\n\n", first, first+count-1)
	reportMatches(out, r.playDraws(drawSetup, first, count), randomGoals)
}

// reportMatches prints the distribution of the ratios, the worst draws and the checks. It sorts matches, which must not be empty.
func reportMatches(out *report.Writer, matches []match, goals ratioGoals) {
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
	out.Goal(mean, goals.mean, "geometric mean of the ratios %.3f; at most %.2f", mean, goals.mean)
	out.Goal(float64(losses*goals.drawsPerLoss), float64(n), "%d of %d draws are above %.2f; at most one in %d", losses, n, lossRatio, goals.drawsPerLoss)
	out.Goal(worst, mostWorstRatio, "highest ratio %.3f; at most %.2f", worst, mostWorstRatio)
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

const (
	randomWorkload = "random"
	// namedAgentsWorkload is the same, but all its agents name their sessions. To KVCA, offering tools says as much.
	namedAgentsWorkload = "random-named"
	// randomDuration is for how long its sessions begin.
	randomDuration = 5 * time.Minute
)

func randomTrace(k traceKey) *trace.Trace {
	applications := trace.DrawApplications(k.draw)
	for i, a := range applications {
		applications[i].Named = a.Named || a.Kind == "agents" && k.workload == namedAgentsWorkload
	}
	return trace.Applications(trace.ApplicationOptions{
		Name: randomWorkload, Seed: k.draw<<8 + k.seed, Applications: applications,
		AnswerTokensPerS: k.answerTokensPerS, Duration: randomDuration,
	})
}

// variant is one way in which a fleet may differ from the plain one, and its chance.
type variant struct {
	name   string
	chance float64
	apply  func(*setup)
}

// A fleet gets one variant at most from each list. The first is the list for the caches.
var variants = [][]variant{
	{
		{"a CPU tier", 0.12, cpuTier(3)},
		{"linear attention", 0.08, layout(sim.LinearAttention)},
		{"sliding windows", 0.04, layout(sim.SlidingWindow)},
		{"8 slots", 0.04, func(s *setup) { s.Slots = 8 }},
		{"a CPU tier that fills", 0.08, cpuTier(1.25)},
	},
	{{"3 nodes", 0.15, func(s *setup) { s.Nodes, s.Delay, s.Sharing = 3, time.Millisecond, rival.MapAndLoads }}},
	{{"unstreamed", 0.15, func(s *setup) { s.Unstreamed = true }}},
	{{"no cached tokens", 0.15, noCachedTokens}},
}

// drawnSetup is traffic and a fleet that depend on the number of a draw alone.
type drawnSetup struct {
	setup
	// running is how many requests an engine should run on average.
	running float64
	// fleet describes the engines in a few words.
	fleet string
}

// drawSetup returns a draw at a low load. Those with odd numbers have the timing of a mixture of experts.
func drawSetup(number uint64) drawnSetup { return drawWithCaches(number, variants[0]) }

// drawWithCaches is drawSetup with other variants of the caches.
func drawWithCaches(number uint64, caches []variant) drawnSetup {
	chance := rand.New(rand.NewPCG(number, 0))
	d := drawnSetup{setup: scenario{randomWorkload, []string{"8b", "32b", "70b"}[chance.IntN(3)]}.play(1, 0)}
	d.draw = number
	d.Backends = []int{2, 3, 4, 6, 8, 12}[chance.IntN(6)]
	d.answerTokensPerS = 100 * float64(d.Backends)
	d.running = 2 * math.Pow(20, chance.Float64())
	if number%2 == 1 {
		d.Profile = d.Profile.WithRandomExperts(rand.New(rand.NewPCG(number, 1)))
	}
	d.fleet = fmt.Sprintf("%d × %s", d.Backends, d.Profile.Name)
	if d.Profile.Drafts > 0 {
		d.fleet += ", drafts"
	}
	for _, list := range append([][]variant{caches}, variants[1:]...) {
		lot := chance.Float64()
		for _, v := range list {
			if lot -= v.chance; lot < 0 {
				v.apply(&d.setup)
				d.fleet += ", " + v.name
				break
			}
		}
	}
	if d.Slots > 0 {
		d.running = min(d.running, float64(d.Slots)/2)
	}
	return d
}

// traffic describes the applications.
func (d drawnSetup) traffic() string {
	var list []string
	for _, a := range trace.DrawApplications(d.draw) {
		list = append(list, a.String())
	}
	return strings.Join(list, "; ")
}

// Limits of the search for a draw's load.
const (
	maxLoadSteps    = 6
	maxDrawRequests = 5000
	maxQueuedTTFT   = 20 // seconds, at the 90th percentile
)

// findLoad raises the draw's traffic until its engines run about as many requests as drawn, and lowers it while
// they can't keep up. A rival's rule routes meanwhile, so the load does not depend on the policy under test.
func (r *runner) findLoad(d drawnSetup) drawnSetup {
	ceiling := 40 * d.answerTokensPerS
	for range maxLoadSteps {
		got := r.runSeed(d.with(withPolicy("dynamo-prefill-4")), 1)
		running := float64(got.Requests) * got.AnswerS / max(got.VirtualS, randomDuration.Seconds()) / float64(d.Backends)
		switch {
		case running > 2*d.running || !d.Unstreamed && got.TTFT.P90 > maxQueuedTTFT:
			ceiling = d.answerTokensPerS
			d.answerTokensPerS /= 2
		case running > 0.7*d.running || got.Requests > maxDrawRequests || d.answerTokensPerS > 0.6*ceiling:
			return d
		default: // requests take longer as they get more
			d.answerTokensPerS = math.Round(min(d.answerTokensPerS*min(math.Pow(d.running/running, 0.7), 4), 0.7*ceiling))
		}
	}
	return d
}

const autoIntro = `Is --max-active auto safe to leave on for a single tenant? The draws of the section "random" run with one seed,
with it and without a queue. The ratio is that of their mean times to the last token. A request is overdue if it waits in the queue
for longer than the default --queue-wait: the product would refuse it. A draw is below capacity if the p99 of its first tokens is within
that time without a queue. Waits in overload are longer than that default, so those rows have --queue-wait 10m.`

const defaultQueueWait = 30 * time.Second

// autoMatch is a setup with auto and without a queue.
type autoMatch struct {
	name          string
	setup         setup
	with, without sample
}

func (r *runner) playAuto(name string, s setup, queueWait time.Duration) autoMatch {
	queued := s.with(autoMaxActive)
	queued.QueueWait = queueWait
	return autoMatch{name, s, r.run(queued), r.run(s)}
}

func (m autoMatch) ratio() float64 { return m.with.mean(meanLastToken) / m.without.mean(meanLastToken) }

func autoAlone(r *runner, out *report.Writer) {
	var draws, overloads []autoMatch
	first, count := r.drawRange(firstReportedDraw, reportedDraws)
	for number := first; number < first+count; number++ {
		d := r.findLoad(drawSetup(number))
		draws = append(draws, r.playAuto(fmt.Sprintf("draw %d: %s", number, d.fleet), d.with(oneSeed), defaultQueueWait))
	}
	for _, s := range []setup{conversations.at(1.1), conversations.at(1.3), busyAgents(24).with(limit(3000)), busyAgents(40).with(limit(3000)), scenario{"tenants-200", "70b"}.at(1.5)} {
		overloads = append(overloads, r.playAuto(s.String(), s, 10*time.Minute))
	}
	slices.SortStableFunc(draws, func(a, b autoMatch) int { return cmp.Compare(b.ratio(), a.ratio()) })
	out.Printf("The worst of %d draws:\n\n%s\nIn overload:\n\n%s\n", count, autoTable(draws[:min(len(draws), worstDrawsShown)]), autoTable(overloads))
	r.reportOverdue(out, draws)
	out.Goal(meanRatio(draws), 1.01, "geometric mean of the draws' ratios %.3f; at most 1.01", meanRatio(draws))
	out.Goal(meanRatio(overloads), 0.9, "geometric mean in overload %.3f; at most 0.90", meanRatio(overloads))
}

// reportOverdue lists the draws in which the product would refuse requests.
func (r *runner) reportOverdue(out *report.Writer, draws []autoMatch) {
	t := &report.Table{Header: []string{"traffic", "overdue", "p99 TTFT of streams without a queue, s"}}
	belowCapacity := 0
	for _, m := range draws {
		result := m.with[0]
		if result.Overdue == 0 {
			continue
		}
		m.setup.Unstreamed = false // or a long answer would look like a long wait
		streams := r.run(m.setup)
		if streams.mean(p99TTFT) <= defaultQueueWait.Seconds() {
			belowCapacity++
		}
		t.Add(m.name, fmt.Sprintf("%d of %d", result.Overdue, result.Requests), streams.meanCell(p99TTFT))
	}
	out.Printf("The draws with overdue requests:\n\n%s\n", t)
	out.Check(belowCapacity == 0, "%d draws below capacity have overdue requests, promised none", belowCapacity)
}

func meanRatio(matches []autoMatch) float64 {
	logs := 0.0
	for _, m := range matches {
		logs += math.Log(m.ratio())
	}
	return math.Exp(logs / float64(len(matches)))
}

func autoTable(matches []autoMatch) *report.Table {
	t := &report.Table{Header: []string{"traffic", "ratio", "mean last token, s: auto, no queue", "mean TTFT, s", "p99 TTFT, s", "hit rate"}}
	for _, m := range matches {
		both := func(of metric) string { return m.with.meanCell(of) + ", " + m.without.meanCell(of) }
		t.Add(m.name, fmt.Sprintf("%.3f", m.ratio()), both(meanLastToken), both(meanTTFT), both(p99TTFT), both(hitRate))
	}
	return t
}
