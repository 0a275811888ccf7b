package combinations

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
)

// tally is what one run has exercised, or the sum of several.
type tally struct {
	// Calm and Rough count the requests of such seeds by what happened to them.
	Calm, Rough map[string]int
	// Judged counts the cases to which each check applied, and JudgingRuns the runs that had any
	// such case.
	Judged, JudgingRuns map[promise]int
	// Closest is the largest fraction of its limit that each checked figure has reached.
	Closest map[promise]float64
	// Excused counts failed requests by the reason.
	Excused map[string]int
}

func newTally() tally {
	return tally{
		Calm: map[string]int{}, Rough: map[string]int{}, Judged: map[promise]int{}, JudgingRuns: map[promise]int{},
		Closest: map[promise]float64{}, Excused: map[string]int{},
	}
}

// add adds the tally of one run.
func (t tally) add(other tally) {
	for p := range other.Judged {
		t.JudgingRuns[p]++
	}
	addCounts(t.Calm, other.Calm)
	addCounts(t.Rough, other.Rough)
	addCounts(t.Judged, other.Judged)
	addCounts(t.Excused, other.Excused)
	for p, part := range other.Closest {
		t.Closest[p] = max(t.Closest[p], part)
	}
}

func addCounts[K comparable](sum, counts map[K]int) {
	for key, n := range counts {
		sum[key] += n
	}
}

// idleChecks returns the checks that never applied.
func (t tally) idleChecks() []promise {
	return slices.DeleteFunc(slices.Clone(promises), func(p promise) bool { return t.Judged[p] > 0 })
}

func (t tally) String() string {
	var text strings.Builder
	fmt.Fprintf(&text, "requests of calm seeds: %s\nrequests of rough seeds: %s\n", listCounts(t.Calm), listCounts(t.Rough))
	fmt.Fprintln(&text, "cases that each check has judged:")
	for _, p := range promises {
		fmt.Fprintf(&text, "%9d in %4d runs  %s", t.Judged[p], t.JudgingRuns[p], p)
		if part, hasLimit := t.Closest[p]; hasLimit {
			fmt.Fprintf(&text, " (at most %.0f %% of its limit)", 100*part)
		}
		fmt.Fprintln(&text)
	}
	fmt.Fprintln(&text, "requests of rough seeds that each excuse has covered:")
	for _, reason := range slices.Sorted(maps.Keys(t.Excused)) {
		fmt.Fprintf(&text, "%9d  %s\n", t.Excused[reason], reason)
	}
	return text.String()
}

func listCounts(counts map[string]int) string {
	var list []string
	for _, key := range slices.Sorted(maps.Keys(counts)) {
		list = append(list, fmt.Sprintf("%s %d", key, counts[key]))
	}
	return strings.Join(list, ", ")
}

// countOutcomes adds the run's requests to its tally.
func (w *world) countOutcomes() {
	counts := w.tally.Rough
	if w.calm {
		counts = w.tally.Calm
	}
	for _, r := range w.requests {
		if len(r.lines) != 1 {
			continue
		}
		line := r.lines[0]
		for what, happened := range map[string]bool{
			"sent": true, "served": r.succeeded, "left": r.left(), "waited": line.Queued > freshWait, "retried": line.Attempts > 1,
			"well-formed and failed": r.refusals == nil && !r.succeeded && !r.left(),
			"split":                  line.Split != "", "by a fallback": r.succeeded && line.Model != w.realModel(r.model),
			fmt.Sprint("got ", line.Code): line.Code != "",
		} {
			if happened {
				counts[what]++
			}
		}
	}
}

func TestTallyReportsChecksThatNeverApplied(t *testing.T) {
	sum := newTally()
	for _, p := range promises {
		run := newTally()
		if p != promiseWeights {
			run.Judged[p] = 1
		}
		sum.add(run)
	}
	if idle := sum.idleChecks(); !slices.Equal(idle, []promise{promiseWeights}) {
		t.Errorf("idle checks: %q, want only %q", idle, promiseWeights)
	}
}
