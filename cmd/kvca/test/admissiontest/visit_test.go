package admissiontest

import (
	"fmt"
	"math"
	"slices"
	"testing"

	"kvca/cmd/kvca/test/simtest/longtest"
)

const (
	// firstVisit plus a seed gives a draw in which chats join a running batch of long prompts,
	// stop, and return. Each of the two periods with chats is called a visit.
	firstVisit = 13_000_000_000
	// visitSeconds is how long each visit lasts.
	visitSeconds = 30
	// A visit is evaluated in slices of sliceSeconds. The first slice is ignored, because it
	// includes the batch's prompts that were already running.
	sliceSeconds = 5
	// leastVisitRate is the minimum number of chats per second, so that each slice has several.
	leastVisitRate = 1.5
)

// fixedVisits are cheap draws, on one node and on three.
var fixedVisits = []uint64{firstVisit + 30, firstVisit + 24}

// hasVisit reports whether a seed has a variant with visits. An embedding engine generates no
// tokens, and the four slots of llama.cpp allow too few chats.
func hasVisit(seed uint64) bool {
	kind := engineKinds[seed%uint64(len(engineKinds))]
	return kind != embedder && kind != llamaCpp
}

// visitDraw returns a draw with visits, on the seed's kind of engine. The gap between the visits
// may be shorter or longer than the time for which pacing continues without chats.
func visitDraw(seed uint64) draw {
	d := newDice(seed, 0)
	if !hasVisit(seed) {
		panic(fmt.Sprint("the engine of seed ", seed, " has no draw with visits"))
	}
	kind := engineKinds[seed%uint64(len(engineKinds))]
	speed := drawSpeed(d, kind)
	if d.IntN(2) == 1 {
		speed = speed.WithRandomExperts(d.Rand)
	}
	w := draw{seed: seed, scenario: withChats, nodes: oneOf(d, 1, 1, 2, 3, 3, 5)}
	from := float64(d.between(4, 20))
	away := float64(d.between(8, 30))
	w.warm = from
	w.end = from + away + 2*visitSeconds
	for budget := cpuSeconds; ; budget *= 1.02 {
		w.fleet = drawFleet(d, kind, speed)
		w.drawTraffic(d, classify)
		if w.batches[0].prompt >= 2000 && w.chats.rate >= leastVisitRate && w.estimateCPU() <= budget {
			break
		}
	}
	w.chats.from = from
	w.chats.returnAt = from + visitSeconds + away
	w.drawSilences(d)
	return w
}

func (w draw) isVisit() bool { return w.chats.returnAt > 0 }

// measureSlices sets the median time per token of the chats that were sent in each slice of both visits. The caller holds world.mu.
func (w *world) measureSlices(f *figures) {
	for _, begin := range []float64{w.chats.from, w.chats.returnAt} {
		for from := begin + sliceSeconds; from < begin+visitSeconds; from += sliceSeconds {
			var paces []float64
			for _, x := range w.exchanges {
				switch {
				case x.tenant != chatTenant || x.beginsLate || x.sent < from || x.sent >= from+sliceSeconds:
				case x.tokens < 2:
					paces = append(paces, neverSeconds)
				default:
					paces = append(paces, x.secondsPerToken())
				}
			}
			f.Slices = append(f.Slices, quantile(paces, 0.5))
		}
	}
}

func (r result) slowestSlice() float64 { return slices.Max(r.auto.Slices) }

func (r result) overshoots() bool { return r.isVisit() && r.slowestSlice() > r.tokenBound() }

// visitThroughput returns the batch's work as a fraction of a saturated fleet's, according to
// estimateFull.
func (r result) visitThroughput() float64 { return r.auto.Work }

func (r result) describeVisit() string {
	var ms []float64
	for _, seconds := range r.auto.Slices {
		ms = append(ms, math.Round(1000*seconds))
	}
	return fmt.Sprintf("slices=%v%vms (alone %.0f, bound %.0f) work=%.2f",
		ms[:len(ms)/2], ms[len(ms)/2:], 1000*r.alone.SecondsPerToken, 1000*r.tokenBound(), r.visitThroughput())
}

func TestStudyChatsThatJoinARunningBatchAreQuickFromTheSixthSecond(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	for _, r := range playDraws(t, chooseDraws(fixedVisits, false)) {
		if r.overshoots() || r.visitThroughput() < 0.45 {
			t.Errorf("-draws %d: want each slice within the bound, and 0.45 of the fleet for the batch: %s", r.seed, r.describeVisit())
		}
	}
}
