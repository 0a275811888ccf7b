package admissiontest

import (
	"fmt"
	"math"
	"os"
	"slices"
	"strings"
	"text/tabwriter"
)

// The bounds that auto must keep.
const (
	// Throughput against no queue: the geometric mean and the worst of the batches beside chats with a generous goal, and the
	// worst lone tenant.
	leastBatchMean = 0.88
	leastBatch     = 0.6
	leastLone      = 0.9
	// The same mean without a goal, on two engines or more.
	leastPacedDense   = 0.80
	leastPacedExperts = 0.70
	// Among as few draws as fixedSeeds, each of those means is of about two, and may be lower by fewDrawsAllowance.
	// The common mean of fixedSeeds must reach leastPacedOfFew.
	fewDrawsAllowance = 0.04
	leastPacedOfFew   = 0.78
	// The chats' median token may take mostSlowdown times as long as alone, or quickSeconds. It may take longer in one of
	// drawsPerCrawl draws that have tokens.
	mostSlowdown  = 2.5
	quickSeconds  = 0.032
	drawsPerCrawl = 20
	// That bound holds for each slice of a visit too, except in one of drawsPerOvershoot draws.
	drawsPerOvershoot = 20
	// The p90 of the chats' first token may exceed theirs alone by mostDelaySeconds, and by more in one of drawsPerLate draws.
	mostDelaySeconds = 2
	drawsPerLate     = 20
	// A team's share may be mostSharePoints from its weight's, and further in one of drawsPerUnfair draws.
	mostSharePoints = 10
	drawsPerUnfair  = 10
	// In a light draw the mean answer may take mostLightSlowdown times as long as without a queue, and longer in one of drawsPerWait.
	mostLightSlowdown = 1.05
	drawsPerWait      = 20
)

// results are judged together.
type results []result

func (rs results) where(keep func(result) bool) results {
	return slices.DeleteFunc(slices.Clone(rs), func(r result) bool { return !keep(r) })
}

func (rs results) of(scenario string) results {
	return rs.where(func(r result) bool { return r.saturates(scenario) })
}

func (rs results) onSeveralEngines() results {
	return rs.where(func(r result) bool { return r.fleet.engines > 1 })
}

func (rs results) withExperts(want bool) results {
	return rs.where(func(r result) bool { return (r.fleet.Profile.Experts > 0) == want })
}

func (rs results) withTokens() results {
	return rs.where(func(r result) bool { return r.fleet.kind != embedder })
}

// throughput returns the geometric mean, which is NaN without a draw, and the least.
func (rs results) throughput(of func(result) float64) (mean, worst float64) {
	logs := 0.0
	worst = 1
	for _, r := range rs {
		logs += math.Log(of(r))
		worst = min(worst, of(r))
	}
	return math.Exp(logs / float64(len(rs))), worst
}

// brokenBounds has a sentence for each.
func (rs results) brokenBounds() (broken []string) {
	check := func(what string, missed results, allowed int) {
		if len(missed) > allowed {
			broken = append(broken, fmt.Sprintf("%s in %d draws, want at most %d: -draws %s", what, len(missed), allowed, missed.seeds()))
		}
	}
	checkMean := func(whose string, some results, of func(result) float64, least float64) {
		if mean, _ := some.throughput(of); mean < least {
			broken = append(broken, fmt.Sprintf("the mean throughput of %s is %.3f, want at least %g", whose, mean, least))
		}
	}
	chats := rs.of(withChats)
	allowance := 0.0
	if len(rs) <= len(fixedSeeds) {
		allowance = fewDrawsAllowance
	}
	if len(rs) == len(fixedSeeds) {
		checkMean("all paced batches", chats.onSeveralEngines(), result.pacedThroughput, leastPacedOfFew)
	}
	checkMean("the batches", chats, result.throughput, leastBatchMean)
	checkMean("the paced batches on dense models", chats.onSeveralEngines().withExperts(false), result.pacedThroughput, leastPacedDense-allowance)
	checkMean("the paced batches with experts", chats.onSeveralEngines().withExperts(true), result.pacedThroughput, leastPacedExperts-allowance)
	check("the chats crawl", chats.where(result.crawls), len(chats.withTokens())/drawsPerCrawl)
	check("the pacer overshoots", rs.where(result.overshoots), len(rs.where(result.isVisit))/drawsPerOvershoot)
	check("the batch is slow", chats.where(result.isSlow), 0)
	check("the chats are late", chats.where(result.isLate), len(chats)/drawsPerLate)
	check("the shares miss the weights", rs.where(result.isUnfair), len(rs.of(twoTeams))/drawsPerUnfair)
	check("the lone tenant is slow", rs.of(lone).where(result.isSlow), 0)
	check("an engine was overfilled", rs.where(result.isOverfilled), 0)
	check("a light load is refused", rs.where(result.refuses), 0)
	check("a light load waits", rs.where(result.waitsNeedlessly), len(rs.where(result.isLight))/drawsPerWait)
	return broken
}

func (rs results) seeds() string {
	var seeds []string
	for _, r := range rs {
		seeds = append(seeds, fmt.Sprint(r.seed))
	}
	return strings.Join(seeds, ",")
}

func (rs results) printTable() {
	table := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "\nENGINE\tPACED MEAN/WORST\tCRAWLING CHATS\tGENEROUS MEAN/WORST\tLATE CHATS\tUNFAIR SHARES\tTEAMS MEAN/WORST\tLONE MEAN/WORST\tOVERFILLED\tLIGHT MEAN/WORST\tLIGHT WAITS\tVISITS MEAN/WORST\tOVERSHOOTS")
	for _, kind := range engineKinds {
		if some := rs.where(func(r result) bool { return r.fleet.kind == kind }); len(some) > 0 {
			fmt.Fprintln(table, kind+"\t"+some.row())
		}
	}
	fmt.Fprintln(table, "no-experts\t"+rs.withExperts(false).row())
	fmt.Fprintln(table, "experts\t"+rs.withExperts(true).row())
	fmt.Fprintln(table, "all\t"+rs.row())
	table.Flush()
}

func (rs results) row() string {
	chats := rs.of(withChats)
	teams := rs.of(twoTeams)
	light := rs.where(result.isLight)
	visits := rs.where(result.isVisit)
	return strings.Join([]string{
		chats.onSeveralEngines().throughputCell(result.pacedThroughput), chats.withTokens().countCell(result.crawls),
		chats.throughputCell(result.throughput), chats.countCell(result.isLate), teams.countCell(result.isUnfair), teams.throughputCell(result.throughput),
		rs.of(lone).throughputCell(result.throughput), rs.countCell(result.isOverfilled),
		light.throughputCell(result.answerSpeed), light.countCell(result.waitsNeedlessly),
		visits.throughputCell(result.visitThroughput), visits.countCell(result.overshoots),
	}, "\t")
}

func (rs results) throughputCell(of func(result) float64) string {
	if len(rs) == 0 {
		return "-"
	}
	mean, worst := rs.throughput(of)
	return fmt.Sprintf("%.2f/%.2f", mean, worst)
}

func (rs results) countCell(missed func(result) bool) string {
	if len(rs) == 0 {
		return "-"
	}
	return fmt.Sprintf("%d of %d", len(rs.where(missed)), len(rs))
}
