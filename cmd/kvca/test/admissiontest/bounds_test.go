package admissiontest

import (
	"fmt"
	"math"
	"os"
	"slices"
	"strings"
	"text/tabwriter"

	"kvca/bench/lab/report"
)

// The goals for --max-active auto.
const (
	// Minimum throughput, relative to a run without a queue. The first two are the geometric mean
	// and the worst case for batches that run with chats whose time_per_token is generous. The
	// third is the worst case for a single tenant.
	leastBatchMean = 0.88
	leastBatch     = 0.6
	leastLone      = 0.9
	// The same mean if the chats have no time_per_token, on two or more engines.
	leastPacedDense   = 0.80
	leastPacedExperts = 0.70
	// The chats' median time per token may be mostSlowdown times what it is without the batch, or
	// quickSeconds. One in drawsPerCrawl draws with generated tokens may exceed that.
	mostSlowdown  = 2.5
	quickSeconds  = 0.032
	drawsPerCrawl = 20
	// The same bound holds for each time slice after chats join a running batch, except in one of
	// drawsPerOvershoot draws.
	drawsPerOvershoot = 20
	// The batch may add mostDelaySeconds to the chats' p90 time to first token. One in drawsPerLate
	// draws may exceed that.
	mostDelaySeconds = 2
	drawsPerLate     = 20
	// A team's share may differ by mostSharePoints percentage points from what its weight entitles
	// it to. One in drawsPerUnfair draws may exceed that.
	mostSharePoints = 10
	drawsPerUnfair  = 10
	// Under light load, the mean latency may be mostLightSlowdown times what it is without a queue.
	// One in drawsPerWait draws may exceed that.
	mostLightSlowdown = 1.05
	drawsPerWait      = 20
)

// results are the results of several draws, which are evaluated together.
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

// throughput returns the geometric mean and the minimum over the draws. The mean is NaN if there
// are no draws.
func (rs results) throughput(of func(result) float64) (mean, worst float64) {
	logs := 0.0
	worst = 1
	for _, r := range rs {
		logs += math.Log(of(r))
		worst = min(worst, of(r))
	}
	return math.Exp(logs / float64(len(rs))), worst
}

// reportBounds prints each goal that applies to these draws, and checks that no request has failed.
func (rs results) reportBounds(out *report.Writer) {
	mean := func(whose string, some results, of func(result) float64, least float64) {
		if mean, _ := some.throughput(of); len(some) > 0 {
			out.GoalAtLeast(mean, least, "the mean throughput of %s is %.3f; at least %g", whose, mean, least)
		}
	}
	// within reports the goal that at most one in drawsPerMiss draws misses a bound.
	within := func(what string, some results, misses func(result) bool, drawsPerMiss int) {
		if len(some) == 0 {
			return
		}
		missed := some.where(misses)
		kept := len(some) - len(missed)
		least := len(some) - len(some)/drawsPerMiss
		out.GoalAtLeast(float64(kept), float64(least), "%s in %d of %d draws; at least %d%s", what, kept, len(some), least, missed.seeds())
	}
	const never = math.MaxInt
	chats := rs.of(withChats)
	mean("batches beside a generous goal", chats, result.throughput, leastBatchMean)
	mean("paced batches on dense models", chats.onSeveralEngines().withExperts(false), result.pacedThroughput, leastPacedDense)
	mean("paced batches with experts", chats.onSeveralEngines().withExperts(true), result.pacedThroughput, leastPacedExperts)
	within("the chats' tokens are quick", chats.withTokens(), result.crawls, drawsPerCrawl)
	within("they are quick when chats join a batch", rs.where(result.isVisit), result.overshoots, drawsPerOvershoot)
	within("the chats' first tokens are quick", chats, result.isLate, drawsPerLate)
	within("a batch is not slow", chats, result.isSlow, never)
	within("a lone tenant is not slow", rs.of(lone), result.isSlow, never)
	within("the shares follow the weights", rs.of(twoTeams), result.isUnfair, drawsPerUnfair)
	within("a light load hardly waits", rs.where(result.isLight), result.waitsNeedlessly, drawsPerWait)
	overfilled := rs.where(result.isOverfilled)
	out.Check(len(overfilled) == 0, "requests fail in an overfilled engine in %d draws%s", len(overfilled), overfilled.seeds())
	refused := rs.where(result.refuses)
	out.Check(len(refused) == 0, "the queue refuses a light load in %d draws%s", len(refused), refused.seeds())
}

// seeds returns a suffix for a message, with the -draws flag that reruns these draws.
func (rs results) seeds() string {
	if len(rs) == 0 {
		return ""
	}
	var seeds []string
	for _, r := range rs {
		seeds = append(seeds, fmt.Sprint(r.seed))
	}
	return " (see -draws " + strings.Join(seeds, ",") + ")"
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
