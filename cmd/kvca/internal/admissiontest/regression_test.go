package admissiontest

import (
	"context"
	"flag"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"

	"kvca/cmd/kvca/internal/regression"
)

var releaseProgram = flag.String("release", "", "the path of this package's test binary, as the last release builds it")

const (
	// seedsPerRound have each kind of engine three times, and about 18 draws with chats beside a batch.
	seedsPerRound = 30
	// Below these times a client notices no difference: pacing aims at 25 ms, and a first token is promised within 0.5 s.
	quickTokenSeconds = 0.025
	quickFirstSeconds = 0.5
)

// comparedFigure is a figure that must not be worse than in the release.
type comparedFigure struct {
	name string
	isIn func(draw) bool
	of   func(result) float64
	// isGain says that more is better. Otherwise less is, down to least.
	isGain bool
	least  float64
}

var comparedFigures = []comparedFigure{
	{name: "a paced batch's throughput", isIn: hasBusyChats, of: autoWork, isGain: true},
	{name: "a batch's throughput beside a generous goal", isIn: hasBusyChats, of: func(r result) float64 { return r.generous.Work }, isGain: true},
	{name: "the chats' median token", isIn: hasBusyChats, of: func(r result) float64 { return r.auto.SecondsPerToken }, least: quickTokenSeconds},
	{name: "the p90 of the chats' first token", isIn: hasBusyChats, of: func(r result) float64 { return r.auto.FirstP90 }, least: quickFirstSeconds},
	{name: "a batch's throughput while chats come and go", isIn: draw.isVisit, of: autoWork, isGain: true},
	{name: "the slowest tokens of chats that join a batch", isIn: draw.isVisit, of: result.slowestSlice, least: quickTokenSeconds},
	{name: "the throughput of batches without chats", isIn: func(d draw) bool { return hasTeams(d) || d.saturates(lone) }, of: autoWork, isGain: true},
	{name: "the distance of two teams' shares from their weights", isIn: hasTeams, of: result.shareDistance, least: mostSharePoints},
	{name: "the mean answer under a light load", isIn: draw.isLight, of: func(r result) float64 { return r.auto.MeanAnswer }},
}

func hasBusyChats(d draw) bool  { return d.saturates(withChats) }
func hasTeams(d draw) bool      { return d.saturates(twoTeams) }
func autoWork(r result) float64 { return r.auto.Work }

// addTo adds a draw's values, if it has this figure.
func (c comparedFigure) addTo(figures *regression.Figures, both bothVersions) {
	switch {
	case !c.isIn(both.current.draw):
	case c.isGain:
		figures.AddGain(c.name, c.of(both.release), c.of(both.current))
	default:
		figures.AddCost(c.name, max(c.of(both.release), c.least), max(c.of(both.current), c.least))
	}
}

// bothVersions is a draw as the last release and this version have played it. It has only the runs with auto.
type bothVersions struct{ release, current result }

func TestRegressionOfAdmission(t *testing.T) {
	if *releaseProgram == "" {
		t.Skip("it needs the last release: make regressions runs it")
	}
	regression.Judge(t, func(round uint64, figures *regression.Figures) {
		draws := chooseDraws(seedsFrom(*firstSeed+round*seedsPerRound, seedsPerRound), false)
		draws = slices.DeleteFunc(draws, func(d draw) bool {
			return !slices.ContainsFunc(comparedFigures, func(c comparedFigure) bool { return c.isIn(d) && figures.NeedsSeeds(c.name) })
		})
		played, err := playBothVersions(t.Context(), draws)
		if err != nil {
			t.Fatal(err)
		}
		for _, both := range played {
			for _, c := range comparedFigures {
				c.addTo(figures, both)
			}
			if r := both.current; r.isOverfilled() || r.refuses() {
				t.Errorf("requests have failed in -draws %d: %s %s", r.seed, r.auto.Failure, r.generous.Failure)
			}
		}
	})
}

// playBothVersions keeps the release's figures in a file beside its program, so that a repeat plays only this version.
func playBothVersions(ctx context.Context, draws []draw) ([]bothVersions, error) {
	if err := checkReleaseKnows(ctx, draws); err != nil {
		return nil, err
	}
	release := player{program: *releaseProgram, file: *releaseProgram + ".figures"}
	played := make([]bothVersions, len(draws))
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(max(*workers, 1))
	for i, d := range draws {
		group.Go(func() (err error) {
			played[i].release, err = release.playAuto(ctx, d, withGenerousGoal)
			return err
		})
		group.Go(func() (err error) {
			played[i].current, err = thisVersion.playAuto(ctx, d, withGenerousGoal)
			return err
		})
	}
	return played, group.Wait()
}

// checkReleaseKnows returns an error if a seed is another draw in the release.
func checkReleaseKnows(ctx context.Context, draws []draw) error {
	ctx, cancel := context.WithTimeout(ctx, runTimeout)
	defer cancel()
	var seeds []string
	for _, d := range draws {
		seeds = append(seeds, fmt.Sprint(d.seed))
	}
	described, err := exec.CommandContext(ctx, *releaseProgram, "-test.run", childTest, "-describe", "-draws", strings.Join(seeds, ",")).CombinedOutput()
	if err != nil {
		return fmt.Errorf("describe the release's draws: %w\n%.2000s", err, described)
	}
	for _, d := range draws {
		if !strings.Contains(string(described), fmt.Sprintf("%d %v\n", d.seed, d)) {
			return fmt.Errorf("seed %d is another draw in the release: keep the draws of released seeds, and give new kinds a range of their own", d.seed)
		}
	}
	return nil
}
