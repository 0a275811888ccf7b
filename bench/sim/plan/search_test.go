package plan

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"kvca/bench/sim"
	"kvca/cmd/kvca/test/simtest/longtest"
)

func TestSearchFindsTheSmallestSufficientFleet(t *testing.T) {
	longtest.SkipIfShort(t)
	p, w := sizeKVCA(t, agents(t))
	s := &simulator{ctx: t.Context(), progress: new(Progress)}
	whole := Setup{config: p.Setups[0].config}
	for _, guess := range []int{1, 2, p.Setups[0].Needed, w.most} {
		u := Setup{config: whole.config}
		got := u.fewest(guess, w.targets, s, w)
		if !w.targets.metBy(whole.on(got, s, w)) || w.targets.metBy(whole.on(got-1, s, w)) || len(u.runs()) > 10 {
			t.Errorf("from %d engines the search finds %d in %d runs", guess, got, len(u.runs()))
		}
	}
}

func TestRunStopsEarlyOnlyIfTheFullRunWouldMissATarget(t *testing.T) {
	stopped := 0
	for seed := range uint64(300) {
		r := rand.New(rand.NewPCG(seed, 0))
		all := make([]sim.Answer, 20+r.IntN(300))
		slowShare, slowUntil := 0.3*r.Float64(), r.IntN(2*len(all))
		for i := range all {
			a := sim.Answer{Arrived: time.Duration(i) * time.Second, TTFT: time.Second / 2, OutputTokens: 1 + r.IntN(3)}
			if r.Float64() < slowShare || i < slowUntil/10 {
				a.TTFT *= time.Duration(3 + r.IntN(100))
			}
			a.Duration = a.TTFT + time.Duration(r.Float64()*(1+slowShare)*float64(time.Second))
			all[i] = a
		}
		slices.SortFunc(all, func(a, b sim.Answer) int { return int(a.Arrived + a.Duration - b.Arrived - b.Duration) })
		late := lateAnswers{ttft: 1, tpot: 1, requests: len(all)}
		if slices.ContainsFunc(all, late.add) {
			stopped++
			if f := afterWarmUp(all).figures(); f.TTFTP90 <= 1 && f.TPOTP90 <= 1 {
				t.Errorf("seed %d: stopped a run with %+v", seed, f)
			}
		}
	}
	if stopped < 50 {
		t.Errorf("only %d runs stopped", stopped)
	}
}

func TestKVCAsFleetIsReportedBeforeOtherSetupsAreSized(t *testing.T) {
	longtest.SkipIfShort(t)
	progress := new(Progress)
	var told string
	var sized int64
	o := Options{TTFT: time.Second, OnFleet: func(sentence string) { told, sized = sentence, progress.SetupsDone.Load() }}
	p, err := New(t.Context(), agents(t), o, progress)
	if err != nil || sized != 1 || !strings.Contains(told, engines(p.Setups[0].Needed)) {
		t.Errorf("told %q after %d set-ups; error %v", told, sized, err)
	}
}
