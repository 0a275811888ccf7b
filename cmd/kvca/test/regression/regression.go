// Package regression decides whether this version is worse than the last release. It is for tests
// only.
//
// Both versions run the same seeds and are compared in pairs, so the variation between seeds
// cancels out. Say a batch's throughput is 0.93 times the release's, as the geometric mean of 18
// seeds, with a standard error of 0.01. That is a regression: the loss is over 5 %, and over three
// standard errors. With a standard error of 0.03 it could be chance, so Judge runs more seeds.
//
// make regressions runs the tests that use this package.
package regression

import (
	"fmt"
	"math"
	"slices"
	"testing"

	"kvca/bench/lab/report"
)

const (
	// leastLoss is the relative loss above which a figure can count as a regression.
	leastLoss = 0.05
	// leastErrors is the number of standard errors that the loss must also exceed.
	leastErrors = 3
	// leastSeeds is the number of seeds needed to fail before the last round. With fewer seeds, the
	// standard error is itself uncertain.
	leastSeeds = 16
	// maxRounds bounds the rounds of seeds that Judge runs.
	maxRounds = 4
)

// knownLosses has the figures that this version makes worse on purpose, by name. The value is the
// share by which the figure may be worse than in the last release. Give each entry its reason, and
// empty the list with each release.
var knownLosses = map[string]float64{}

// Figures collects the measurements of both versions. The zero value is empty. It is not safe for
// concurrent use.
type Figures struct{ all []*figure }

// AddCost adds one seed's values of a figure that should be low, such as a time. Both must be above
// 0.
func (fs *Figures) AddCost(name string, release, current float64) { fs.add(name, +1, current/release) }

// AddGain is AddCost for a figure that should be high, such as a throughput.
func (fs *Figures) AddGain(name string, release, current float64) { fs.add(name, -1, current/release) }

// NeedsSeeds reports whether the named figure has no seed yet, or is still inconclusive. A round
// may skip the runs that no such figure needs.
func (fs *Figures) NeedsSeeds(name string) bool {
	i := fs.index(name)
	return i < 0 || fs.all[i].needsSeeds()
}

func (fs *Figures) index(name string) int {
	return slices.IndexFunc(fs.all, func(f *figure) bool { return f.name == name })
}

// isSettled reports whether all figures are conclusive, or one has clearly regressed.
func (fs *Figures) isSettled() bool {
	return !slices.ContainsFunc(fs.all, (*figure).needsSeeds) || slices.ContainsFunc(fs.all, (*figure).hasClearlyRegressed)
}

func (fs *Figures) add(name string, worse, ratio float64) {
	i := fs.index(name)
	if i < 0 {
		i = len(fs.all)
		fs.all = append(fs.all, &figure{name: name, worse: worse})
	}
	fs.all[i].logs = append(fs.all[i].logs, math.Log(ratio))
}

// Judge calls playRound with the numbers 0 to 3, until each figure is conclusive or one has
// regressed. Each round must add the figures of further seeds. It prints a table, and fails the
// test for each regression, or if there is no figure.
func Judge(t testing.TB, playRound func(round uint64, figures *Figures)) {
	t.Helper()
	var fs Figures
	for round := range uint64(maxRounds) {
		playRound(round, &fs)
		if t.Failed() || fs.isSettled() {
			break
		}
	}
	if len(fs.all) == 0 {
		t.Error("no figure was compared")
	}
	table := report.Table{Header: []string{"figure", "seeds", "against the release", "verdict"}}
	for _, f := range fs.all {
		table.Add(f.name, len(f.logs), f, f.verdict())
		if f.hasRegressed() {
			t.Errorf("regression of %s: %v times the release's, want no loss over %.0f %%", f.name, f, 100*f.allowedLoss())
		}
	}
	t.Logf("\n%s", &table)
}

// figure is one measure on several seeds.
type figure struct {
	name  string
	worse float64   // +1 if a higher value is worse, and else -1
	logs  []float64 // the log of each seed's ratio to the release's value
}

// ratio returns the geometric mean of the seeds' ratios, and its standard error. That error is NaN
// for a single seed.
func (f *figure) ratio() (mean, standardError float64) {
	n := float64(len(f.logs))
	var logMean, squares float64
	for _, l := range f.logs {
		logMean += l / n
	}
	for _, l := range f.logs {
		squares += (l - logMean) * (l - logMean)
	}
	mean = math.Exp(logMean)
	return mean, mean * math.Sqrt(squares/(n*(n-1)))
}

// loss returns the fraction by which the mean is worse than the release's. It is negative for a
// gain.
func (f *figure) loss() float64 {
	mean, _ := f.ratio()
	return f.worse * (mean - 1)
}

func (f *figure) allowedLoss() float64 { return max(leastLoss, knownLosses[f.name]) }

// isWithinBound is false for a figure that is NaN.
func (f *figure) isWithinBound() bool { return f.loss() <= f.allowedLoss() }

func (f *figure) hasRegressed() bool {
	_, standardError := f.ratio()
	couldBeChance := f.loss() <= leastErrors*standardError
	return !f.isWithinBound() && !couldBeChance
}

func (f *figure) hasClearlyRegressed() bool { return len(f.logs) >= leastSeeds && f.hasRegressed() }

func (f *figure) needsSeeds() bool { return !f.isWithinBound() && !f.hasClearlyRegressed() }

func (f *figure) verdict() string {
	switch {
	case f.hasRegressed():
		return "REGRESSION"
	case !f.isWithinBound():
		return "could be chance"
	case f.loss() > leastLoss:
		return "known loss"
	}
	return "ok"
}

func (f *figure) String() string {
	mean, standardError := f.ratio()
	return fmt.Sprintf("%.3f ± %.3f", mean, standardError)
}
