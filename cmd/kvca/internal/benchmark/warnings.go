package benchmark

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"kvca/proxy/backend"
)

const (
	// countTolerance is by what share the engines' tokens may differ from those of the answers.
	countTolerance = 0.05
	// toleratedLag is how late one timer in ten may fire.
	toleratedLag = 10 * time.Millisecond
	// leastBytesPerToken bounds the tokens of a request that got no answer.
	leastBytesPerToken = 3
)

type warningList []string

func (l *warningList) add(applies bool, format string, args ...any) {
	if applies {
		*l = append(*l, fmt.Sprintf(format, args...))
	}
}

// warnings lists what may have bent the result. It is never nil.
func (b *Benchmark) warnings(r *Report, w *workload, rounds []round) []string {
	list := warningList{}
	list.add(r.Outage != "", "The run ended early, because %s", r.Outage)
	list.add(r.Interrupted, "The run was interrupted after %s.", showRounds(len(r.RoundRatios)))
	if r.Outage == "" && !r.Interrupted {
		warnOfDuration(&list, rounds, seconds(r.Duration))
	}
	rounds = comparableRounds(rounds)
	list.add(len(b.Engines) == 1 && b.Engines[0].Ranks < 2, "With one engine, a balancer has nothing to choose. List each engine with --backend.")
	for side, e := range b.Sides {
		seen := sumWithBatch(rounds, side)
		b.warnOfClients(&list, e.Name, seen)
		b.warnOfCounts(&list, e.Name, seen, countsOf(rounds, side))
	}
	warnOfLag(&list, sumOf(rounds, 0), sumOf(rounds, 1))
	if countsOf(rounds, 0).lacksGenerated || countsOf(rounds, 1).lacksGenerated {
		busy := slices.ContainsFunc(rounds[0][0].before, func(r backend.Reading) bool { return r.Requests > 0 })
		list.add(busy, "Engines had foreign traffic before the first round. Take them out of production for the run.")
		list.add(!busy, "An engine has no counters of tokens, or lost them in the run. "+
			"Other clients, or a balancer with more or fewer engines than are listed, would go unnoticed.")
	}
	return append(list, w.warnings...)
}

// warnOfDuration says if the rounds took longer than planned.
func warnOfDuration(list *warningList, rounds []round, duration time.Duration) {
	whole := len(rounds)
	if last := rounds[whole-1]; !last.isComplete() {
		whole--
		for _, t := range last {
			open := t.unfinished + t.batch.unfinished
			list.add(open > 0, "The duration ended in round %d, which is not judged. Through %s, %d requests were unfinished, and the slowest had taken %v.",
				t.round+1, t.side, open, max(t.slowest, t.batch.slowest).Round(time.Second))
		}
	}
	enough := withSpareTime(duration * plannedRounds / time.Duration(max(whole, 1)))
	list.add(whole < minRounds, "The load took longer than the check suggested, so the run completed only %s. "+
		"Use fewer --sessions, or give this load's sessions and lengths with %s.", showRounds(whole), durationFlag(min(enough, MaxDuration)))
}

func (b *Benchmark) warnOfClients(list *warningList, side string, s *sums) {
	if most := s.errors.commonest(); most.n > 0 {
		list.add(true, "Through %s, %d requests failed, %d of them with: %s", side, s.failed-s.unfinished, most.n, b.errorText(most.example))
	}
	list.add(float64(s.output) < 0.9*float64(s.askedOutput), "Through %s, answers had %d of the %d tokens that were asked for, since ignore_eos had no effect. "+
		"The sides' answers may differ in length.", side, s.output, s.askedOutput)
}

func warnOfLag(list *warningList, ours, theirs *sums) {
	lag := max(ours.lag.Quantile(0.9), theirs.lag.Quantile(0.9))
	list.add(lag > toleratedLag, "The benchmark lacked CPU, and one in ten of its timers was over %v late. "+
		"Run it on an idle machine, or with fewer --sessions.", lag.Round(time.Millisecond))
}

// warnOfCounts compares the tokens that the engines counted with those of a side's answers.
func (b *Benchmark) warnOfCounts(list *warningList, side string, s *sums, c engineCounts) {
	if c.lacksGenerated || s.output == 0 {
		return
	}
	excess := c.total.Generated/float64(s.output+s.lostOutput) - 1
	if !c.lacksPrompt {
		excess = max(excess, c.total.Prompt/float64(max(s.prompt+s.lostBodyBytes/leastBytesPerToken, 1))-1)
	}
	list.add(excess > countTolerance, "In the rounds of %s the engines had foreign traffic, and counted %.0f %% more tokens than this side's requests had. "+
		"Take them out of production for the run.", side, 100*excess)
	use := engineUseOf(s, c)
	list.add(use.reachesOthers(), "%s reaches other engines: the listed ones did not write %.0f %% of its answers' tokens. "+
		"List all of its engines with --backend.", side, 100*use.unlistedShare)
	var unused []string
	for _, i := range use.unused {
		unused = append(unused, b.Engines[i].Name)
	}
	list.add(len(unused) > 0, "%s sent nothing to %s. A balancer may lack those engines, or choose by the client's address.", side, strings.Join(unused, ", "))
}
