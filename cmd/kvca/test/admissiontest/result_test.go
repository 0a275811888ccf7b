package admissiontest

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
)

// result is a draw with the figures of its runs.
type result struct {
	draw
	noQueue, alone run
	// generous is the same as auto in draws without chats.
	auto, generous run
}

// playDraw calls playAuto for this version, and adds the baseline runs without auto. Those are
// cached in the file given by -baselines.
func playDraw(ctx context.Context, d draw, modes ...string) (r result, err error) {
	baselines := player{program: thisVersion.program, file: *keptFile}
	r, err = thisVersion.playAuto(ctx, d, modes...)
	if err == nil && !d.isVisit() {
		r.noQueue, err = baselines.play(ctx, d, noQueue)
	}
	if err == nil && (d.saturates(withChats) || d.isVisit()) {
		r.alone, err = baselines.play(ctx, d, chatsAlone)
	}
	return r, err
}

// playAuto runs a draw in the mode withAuto. It also runs a saturated draw with chats in the mode
// withGenerousGoal, if modes includes that.
func (p player) playAuto(ctx context.Context, d draw, modes ...string) (r result, err error) {
	r.draw = d
	r.auto, err = p.play(ctx, d, withAuto)
	r.generous = r.auto
	if err == nil && d.saturates(withChats) && slices.Contains(modes, withGenerousGoal) {
		r.generous, err = p.play(ctx, d, withGenerousGoal)
	}
	return r, err
}

// throughput is the relative throughput when the chats have a generous time_per_token, and
// pacedThroughput when they have none.
func (r result) throughput() float64 { return r.partOf(r.generous) }

func (r result) pacedThroughput() float64 { return r.partOf(r.auto) }

// partOf returns the batches' work in a run, relative to the run without a queue. It is capped at
// 1, so that an engine that collapses without a queue can't offset a loss in another draw.
func (r result) partOf(played run) float64 {
	const nothing = 0.001
	return min(max(played.Work, nothing*nothing)/max(r.noQueue.Work, nothing), 1)
}

// share returns the first team's percentage of the bottleneck resource that both teams use, and the
// percentage that its weight entitles it to.
func (r result) share() (got, want float64) {
	first := r.auto.Held[0][r.scarce()]
	second := r.auto.Held[1][r.scarce()]
	return 100 * first / (first + second), 100 * float64(r.batches[0].weight) / float64(r.batches[0].weight+r.batches[1].weight)
}

func (r result) isSlow() bool {
	return r.saturates(withChats) && r.throughput() < leastBatch || r.saturates(lone) && r.throughput() < leastLone
}

func (r result) isLate() bool {
	return r.saturates(withChats) && max(r.auto.FirstP90, r.generous.FirstP90) > r.alone.FirstP90+mostDelaySeconds
}

// tokenBound returns the limit on the chats' median time per token, in seconds.
func (r result) tokenBound() float64 { return max(mostSlowdown*r.alone.SecondsPerToken, quickSeconds) }

func (r result) crawls() bool {
	return r.saturates(withChats) && r.auto.SecondsPerToken > r.tokenBound()
}

// shareDistance is in percentage points. It is NaN if neither team holds anything.
func (r result) shareDistance() float64 {
	got, want := r.share()
	return math.Abs(got - want)
}

func (r result) isUnfair() bool {
	return r.saturates(twoTeams) && !(r.shareDistance() <= mostSharePoints)
}

// isOverfilled reports whether requests overflowed an engine's context. That is accepted if a batch
// has no max_tokens. Chats set max_tokens on every engine that can overflow.
func (r result) isOverfilled() bool {
	return r.auto.Overflowed+r.generous.Overflowed > 0 && !slices.ContainsFunc(r.batches, func(b batch) bool { return b.limit == noLimit })
}

// verdict has a word for each bound that the draw misses.
func (r result) verdict() string {
	var words []string
	for word, missed := range map[string]bool{
		"SLOW": r.isSlow(), "CRAWLS": r.crawls(), "LATE": r.isLate(), "UNFAIR": r.isUnfair(), "OVERFILLED": r.isOverfilled(),
		"WAITS": r.waitsNeedlessly(), "REFUSES": r.refuses(), "OVERSHOOTS": r.overshoots(),
	} {
		if missed {
			words = append(words, word)
		}
	}
	slices.Sort(words)
	return cmp.Or(strings.Join(words, ","), "ok")
}

func (r result) String() string {
	a := r.auto
	if r.isLight() {
		return fmt.Sprintf("%4d %-9s %s cpu=%.1fs | %v", r.seed, r.verdict(), r.describeLight(), a.cpu.Seconds(), r.draw)
	}
	if r.isVisit() {
		return fmt.Sprintf("%4d %-9s %s cpu=%.1fs | %v", r.seed, r.verdict(), r.describeVisit(), a.cpu.Seconds(), r.draw)
	}
	text := fmt.Sprintf("%4d %-9s throughput=%.2f (%.2f/%.2f)", r.seed, r.verdict(), r.pacedThroughput(), a.Work, r.noQueue.Work)
	switch r.scenario {
	case withChats:
		text += fmt.Sprintf(" first=%.2f/%.2fs of %d (p90 alone %.2f, no queue %.1f) token=%.0fms (alone %.0f)",
			a.FirstMedian, a.FirstP90, a.Chats, r.alone.FirstP90, r.noQueue.FirstP90, 1000*a.SecondsPerToken, 1000*r.alone.SecondsPerToken)
		text += fmt.Sprintf(" generous=%.2f/%.2fs", r.throughput(), r.generous.FirstP90)
	case twoTeams:
		got, want := r.share()
		text += fmt.Sprintf(" share=%.0f%% (want %.0f)", got, want)
	}
	for _, held := range a.Held {
		text += fmt.Sprintf(" held=%.0f/%.0f/%.0f%%", 100*held[memory], 100*held[slots], 100*held[prefill])
	}
	if a.Preempted > 0 {
		text += fmt.Sprint(" preempted=", a.Preempted)
	}
	if a.Overflowed+a.Failed > 0 {
		text += fmt.Sprintf(" overflowed=%d failed=%d (%.100s)", a.Overflowed, a.Failed, a.Failure)
	}
	return fmt.Sprintf("%s cpu=%.1fs | %v", text, a.cpu.Seconds(), r.draw)
}
