package study

import (
	"math"
	"strings"
	"testing"

	"kvca/bench/report"
)

var recordedTraces = Options{
	Seeds: 1, Conversations: "../trace/testdata/mooncake_conversation.jsonl.gz", Agents: "../trace/testdata/agent_sessions.jsonl.gz",
}

func TestReleaseWasMeasuredOnTheTracesInTestdata(t *testing.T) {
	for workload, path := range map[string]string{"conversation": recordedTraces.Conversations, "agent": recordedTraces.Agents} {
		if sum, err := fileSum(path); err != nil || sum != releaseTraces[workload] {
			t.Errorf("%s has the sum %s, error %v: measure releaseFigures again", path, sum, err)
		}
		for _, profile := range releaseProfiles {
			if released(place{workload, profile}).mean(meanTTFT) == 0 {
				t.Errorf("no figures for %s on %s", workload, profile)
			}
		}
	}
}

func TestReleaseIsSkippedForOtherTracesOrSeeds(t *testing.T) {
	otherTraces := excerpts
	otherTraces.Seeds = releaseSeeds
	for _, o := range []Options{otherTraces, recordedTraces} {
		var out report.Writer
		release(newRunner(t.Context(), o), &out)
		if out.Broken || strings.Count(out.String(), "Skipped") != 2 {
			t.Errorf("%+v:\n%s", o, &out)
		}
	}
}

func TestReleaseChecksBothTimes(t *testing.T) {
	for _, c := range []struct {
		lastToken, ttft float64 // as multiples of the release's
		missed          bool
	}{{0.955, 1.045, false}, {0.965, 1, true}, {0.9, 1.055, true}} {
		var out report.Writer
		compareWithRelease(&out, "agent", func(p place) sample {
			s := released(p)
			for _, r := range s {
				r.AnswerS *= c.lastToken
				r.TTFT.Mean *= c.ttft
			}
			return s
		})
		if missesGoal(&out) != c.missed {
			t.Errorf("%+v:\n%s", c, &out)
		}
	}
}

func TestRelativeMeanWeighsProfilesAlike(t *testing.T) {
	got := relativeMean([]sample{times(0.8, 1), times(100, 12)}, []sample{times(1, 1), times(100, 10)})
	if last, ttft := got.mean(meanLastToken), got.mean(meanTTFT); math.Abs(last-0.9) > 1e-9 || math.Abs(ttft-1.1) > 1e-9 {
		t.Errorf("last token %v and TTFT %v, want 0.9 and 1.1", last, ttft)
	}
}
