package trace

import (
	"math"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"kvca/cmd/kvca/test/simtest/longtest"
)

func TestStatsCountsWhatAnEndlessCacheWouldHit(t *testing.T) {
	got := Stats(read(t, Options{},
		`{"timestamp": 0, "input_length": 1024, "output_length": 10, "hash_ids": [0, 7]}`,
		`{"timestamp": 3000, "input_length": 1000, "output_length": 20, "hash_ids": [0, 8]}`,
		`{"timestamp": 6000, "input_length": 1100, "output_length": 30, "hash_ids": [0, 7, 9]}`))
	got.Span = got.Span.Truncate(3 * time.Second)
	want := Summary{
		Sessions: 3, Requests: 3, FollowUps: 1, Span: 6 * time.Second,
		Prompt: Sizes{Mean: 3124.0 / 3, P50: 1024, P90: 1024, Max: 1100}, Output: Sizes{Mean: 20, P50: 20, P90: 20, Max: 30},
		Reuse: (512.0 + 1024) / 3124, Units: 8 + 3,
	}
	if got != want {
		t.Errorf("got  %+v\nwant %+v", got, want)
	}
	if got := Stats(&Trace{}); got != (Summary{}) {
		t.Errorf("of nothing: %+v", got)
	}
}

// The expected figures were computed independently from the files, with the reuse in blocks of 512
// and 64 tokens instead of our units of 128. The agent sessions here are 365 of the 710 that have
// 49,334 requests, mean 122k, median 104k, and .963 reuse.
func TestStudyPublishedTracesComeOutAsTheyWereMeasured(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	got := Stats(open(t, "testdata/mooncake_conversation.jsonl.gz", Options{}))
	t.Logf("%+v", got)
	near(t, "Mooncake", got, Summary{
		Sessions: 12_031, Requests: 12_031, FollowUps: 4658, Span: 3539 * time.Second,
		Prompt: Sizes{Mean: 12_035, P50: 6909, P90: 27_367, Max: 126_195}, Output: Sizes{Mean: 343, P50: 350, P90: 597, Max: 2000},
		Reuse: .374, Units: 93_600_000 / UnitTokens,
	})
	got = Stats(open(t, "testdata/agent_sessions.jsonl.gz", Options{MaxTokens: maxLength}))
	t.Logf("%+v", got)
	near(t, "agents", got, Summary{
		Sessions: 365, Requests: 25_350, FollowUps: 25_350 - 407,
		Prompt: Sizes{Mean: 117_939, P50: 102_303, P90: 219_874, Max: 868_539}, Output: Sizes{Mean: 445, P50: 216, P90: 902, Max: 15_390},
		Reuse: .963, Units: 221_000_000 / 710 * 365 / UnitTokens,
	})
}

// near compares counts exactly. It allows 4 % for means, reuse and units, which are rounded or were
// measured with other block sizes.
func near(t *testing.T, name string, got, want Summary) {
	t.Helper()
	for _, c := range []struct {
		what      string
		got, want float64
	}{
		{"mean prompt", got.Prompt.Mean, want.Prompt.Mean},
		{"mean output", got.Output.Mean, want.Output.Mean},
		{"reuse", got.Reuse, want.Reuse},
		{"units", float64(got.Units), float64(want.Units)},
	} {
		if math.Abs(c.got/c.want-1) > .04 {
			t.Errorf("%s: %s %v, want %v", name, c.what, c.got, c.want)
		}
	}
	got.Prompt.Mean, got.Output.Mean, got.Reuse, got.Units = want.Prompt.Mean, want.Output.Mean, want.Reuse, want.Units
	if (got.Span - want.Span).Abs() < time.Second {
		got.Span = want.Span
	}
	if got != want {
		t.Errorf("%s:\n got %+v\nwant %+v", name, got, want)
	}
}

type piece struct {
	content uint64
	tokens  int
}

var pieces = rapid.SliceOfN(rapid.Custom(func(t *rapid.T) piece {
	return piece{rapid.Uint64Range(0, 3).Draw(t, "content"), rapid.IntRange(1, 400).Draw(t, "tokens")}
}), 0, 12)

func written(p []piece) *text {
	var t text
	for _, p := range p {
		t.message(p.content, p.tokens)
	}
	return &t
}

// commonTokens returns the length of two texts' common prefix: all equal pieces, plus the shorter
// length of the first unequal pair if it has the same content.
func commonTokens(a, b []piece) int {
	n := 0
	for i := range min(len(a), len(b)) {
		if a[i].content == b[i].content {
			n += min(a[i].tokens, b[i].tokens)
		}
		if a[i] != b[i] {
			break
		}
	}
	return n
}

func TestTextsShareNamesExactlyForTheirCommonPrefix(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		start := pieces.Draw(t, "start")
		a := append(slices.Clone(start), pieces.Draw(t, "a")...)
		b := append(slices.Clone(start), pieces.Draw(t, "b")...)
		ta, tb := written(a), written(b)
		if len(ta.names) != ta.tokens/UnitTokens {
			t.Fatalf("%d names for %d tokens", len(ta.names), ta.tokens)
		}
		n := common(ta.names, tb.names)
		if want := commonTokens(a, b) / UnitTokens; n != want {
			t.Fatalf("%d units in common, want %d", n, want)
		}
		for i := n; i < min(len(ta.names), len(tb.names)); i++ {
			if ta.names[i] == tb.names[i] {
				t.Fatalf("unit %d has one name after others that differ", i)
			}
		}
		if (ta.name == tb.name) != slices.Equal(a, b) {
			t.Fatalf("%v is named %x, %v is named %x", a, ta.name, b, tb.name)
		}
	})
}

func TestMarkAtTheEndOfAUnitHasItsName(t *testing.T) {
	text := written([]piece{{1, 100}, {2, 28}, {3, 5}})
	if text.marks[1] != (Mark{Name: text.names[0], Tokens: 128}) || text.marks[0].Tokens != 100 || text.marks[2].Tokens != 133 {
		t.Errorf("marks %v, names %v", text.marks, text.names)
	}
}
