package admissiontest

import (
	"context"
	"flag"
	"fmt"
	"math"
	"os/exec"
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

// bothVersions is a draw as the last release and this version have played it. It has only the runs with auto.
type bothVersions struct{ release, current result }

func TestRegressionOfAdmission(t *testing.T) {
	if *releaseProgram == "" {
		t.Skip("it needs the last release: make regressions runs it")
	}
	regression.Judge(t, func(round uint64, figures *regression.Figures) {
		draws := chooseDraws(seedsFrom(*firstSeed+round*seedsPerRound, seedsPerRound), false)
		played, err := playBothVersions(t.Context(), draws)
		if err != nil {
			t.Fatal(err)
		}
		for _, both := range played {
			both.addTo(figures)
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

func (b bothVersions) addTo(figures *regression.Figures) {
	gain := func(name string, of func(result) float64) { figures.AddGain(name, of(b.release), of(b.current)) }
	cost := func(name string, least float64, of func(result) float64) {
		figures.AddCost(name, max(of(b.release), least), max(of(b.current), least))
	}
	work := func(r result) float64 { return r.auto.Work }
	switch d := b.current.draw; {
	case d.isLight():
		cost("the mean answer under a light load", 0, func(r result) float64 { return r.auto.MeanAnswer })
	case d.isVisit():
		gain("a batch's throughput while chats come and go", work)
		cost("the slowest tokens of chats that join a batch", quickTokenSeconds, result.slowestSlice)
	case d.scenario == withChats:
		gain("a paced batch's throughput", work)
		gain("a batch's throughput beside a generous goal", func(r result) float64 { return r.generous.Work })
		cost("the chats' median token", quickTokenSeconds, func(r result) float64 { return r.auto.SecondsPerToken })
		cost("the p90 of the chats' first token", quickFirstSeconds, func(r result) float64 { return r.auto.FirstP90 })
	case d.scenario == twoTeams:
		cost("the distance of two teams' shares from their weights", mostSharePoints, func(r result) float64 {
			got, want := r.share()
			return math.Abs(got - want)
		})
		fallthrough
	default:
		gain("the throughput of batches without chats", work)
	}
}
