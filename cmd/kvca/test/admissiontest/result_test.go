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

// playDraw is playAuto with this version, and adds the runs without auto. The file of -baselines keeps those.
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

// playAuto plays withAuto in any case, and chats also withGenerousGoal if that is among the modes.
func (p player) playAuto(ctx context.Context, d draw, modes ...string) (r result, err error) {
	r.draw = d
	r.auto, err = p.play(ctx, d, withAuto)
	r.generous = r.auto
	if err == nil && d.saturates(withChats) && slices.Contains(modes, withGenerousGoal) {
		r.generous, err = p.play(ctx, d, withGenerousGoal)
	}
	return r, err
}

// throughput is that under a generous goal, and pacedThroughput that without a setting.
func (r result) throughput() float64 { return r.partOf(r.generous) }

func (r result) pacedThroughput() float64 { return r.partOf(r.auto) }

// partOf is the batches' work against that without a queue. It is at most 1, so that an engine which collapses without a
// queue makes up for no other draw.
func (r result) partOf(played run) float64 {
	const nothing = 0.001
	return min(max(played.Work, nothing*nothing)/max(r.noQueue.Work, nothing), 1)
}

// share returns the first team's percentage of what both hold of the scarce resource, and the percentage of its weight.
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

// tokenBound is the most seconds that the chats' median token may take.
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

// isOverfilled excuses a batch without max_tokens. Chats have it on every engine that can overflow.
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
