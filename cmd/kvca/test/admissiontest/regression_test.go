package admissiontest

import (
	"context"
	"flag"
	"slices"
	"testing"

	"golang.org/x/sync/errgroup"

	"kvca/cmd/kvca/test/regression"
)

var releaseTree = flag.String("release", "", "the absolute path of a folder with the source of the last release")

const (
	// seedsPerRound covers each kind of engine three times, and gives about 29 draws with chats and
	// a batch.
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
	// isGain is true if higher is better. Otherwise lower is better, and values below least count
	// as least.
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

// addTo adds a draw's values to figures, if this figure applies to the draw.
func (c comparedFigure) addTo(figures *regression.Figures, both bothVersions) {
	switch {
	case !c.isIn(both.current.draw):
	case c.isGain:
		figures.AddGain(c.name, c.of(both.release), c.of(both.current))
	default:
		figures.AddCost(c.name, max(c.of(both.release), c.least), max(c.of(both.current), c.least))
	}
}

// bothVersions has the results of one draw with the last release and with this version. It has only
// the runs with auto.
type bothVersions struct{ release, current result }

func TestRegressionOfAdmission(t *testing.T) {
	if *releaseTree == "" {
		t.Skip("it needs the last release: make regressions runs it")
	}
	release, err := buildRelease(t.Context(), *releaseTree, t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	regression.Judge(t, func(round uint64, figures *regression.Figures) {
		draws := chooseDraws(seedsFrom(*firstSeed+round*seedsPerRound, seedsPerRound), false)
		draws = slices.DeleteFunc(draws, func(d draw) bool {
			return !slices.ContainsFunc(comparedFigures, func(c comparedFigure) bool { return c.isIn(d) && figures.NeedsSeeds(c.name) })
		})
		played, err := playBothVersions(t.Context(), release, draws)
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

func playBothVersions(ctx context.Context, release player, draws []draw) ([]bothVersions, error) {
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
