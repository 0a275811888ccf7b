package recording

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

// numbered returns the lines that a function generates for the numbers in [from, to).
func numbered(from, to int, line func(i int) string) string {
	var text strings.Builder
	for i := from; i < to; i++ {
		text.WriteString(line(i) + "\n")
	}
	return text.String()
}

func timedLine(start, firstToken, end float64) string {
	return fmt.Sprintf(`{"startTime":%.3f,"completionStartTime":%.3f,"endTime":%.3f,"prompt_tokens":700,"completion_tokens":100}`,
		midnight+start, midnight+firstToken, midnight+end)
}

func TestDuplicateLinesAreDroppedOnlyIfTheyAreCertain(t *testing.T) {
	row := func(i int) string { return fmt.Sprintf("%d,%d,10", midnight+i/2, 500+i) }
	withID := func(i int) string { return fmt.Sprintf("%s,r%d", row(i), i) }
	const idHeader = "timestamp,input_tokens,output_tokens,request_id\n"
	for name, c := range map[string]struct {
		text string
		want int
		says string
	}{
		"one id twice":          {idHeader + numbered(0, 50, withID) + withID(7) + "\n", 50, "1 line (52) is skipped: the same as an earlier line"},
		"one id for all":        {idHeader + numbered(0, 50, func(i int) string { return row(i) + ",mine" }), 50, ""},
		"an overlap without id": {tableHeader + numbered(0, 40, row) + numbered(20, 50, row), 50, "20 lines (42, 43, 44, ...) are skipped"},
		"a periodic table":      {tableHeader + numbered(0, 120, func(i int) string { return fmt.Sprintf("%d,%d,10", midnight+i/60*60, 500+i%20) }), 120, "80 requests have the same"},
		"pairs without id":      {tableHeader + numbered(0, 50, func(i int) string { return row(i / 2) }), 50, "25 requests have the same time and lengths"},
	} {
		t.Run(name, func(t *testing.T) {
			r := mustRead(t, c.text, Options{})
			if len(r.Lines) != c.want || r.FileRequests != c.want {
				t.Errorf("%d of %d requests, want %d", len(r.Lines), r.FileRequests, c.want)
			}
			wantWarnings(t, r, c.says)
		})
	}
}

func TestTimesInMinutesAreSpreadOverTheirMinute(t *testing.T) {
	r := mustRead(t, tableHeader+numbered(0, 360, func(i int) string { return fmt.Sprintf("2026-12-01 14:%02d,%d,50", i/120, 500+i) }), Options{})
	for i, l := range r.Lines {
		if off := l.Timestamp - int64(500*i); l.Input != 500+i || max(off, -off) > 10_000 {
			t.Fatalf("request %d has %d tokens, and comes at %d ms", i, l.Input, l.Timestamp)
		}
	}
	wantWarnings(t, r, "steps of 1m0s")
}

func TestBurstsWithExactTimesAreNotSpread(t *testing.T) {
	r := mustRead(t, numbered(0, 8, func(i int) string { at := []float64{0, 7.3}[i/4]; return timedLine(at, at+0.1, at+2+float64(i)) }), Options{})
	if r.Lines[3].Timestamp != 0 || r.Lines[7].Timestamp != 7300 {
		t.Errorf("the bursts end at %d and %d ms", r.Lines[3].Timestamp, r.Lines[7].Timestamp)
	}
}

func TestImpossibleResponseTimesAreDiscarded(t *testing.T) {
	for says, line := range map[string]func(i int) string{
		"too coarse":           func(i int) string { return timedLine(float64(i/20*60), float64(i/20*60), float64((i+1)/20*60)) },
		"which no engine does": func(i int) string { return timedLine(0.7*float64(i), 0.7*float64(i)+hour, 0.7*float64(i)+hour+2) },
	} {
		r := mustRead(t, numbered(0, 60, line), Options{})
		if slices.ContainsFunc(r.Lines, func(l *Line) bool { return l.Duration+l.TTFT > 0 }) {
			t.Errorf("%s: an answer has kept its times", says)
		}
		wantWarnings(t, r, says)
	}
}

func TestAssumedTimeUnitGetsAWarning(t *testing.T) {
	for name, c := range map[string]struct {
		text    string
		unit    time.Duration
		doubted bool
	}{
		"Mooncake":       {mooncakeFile, 0, false},
		"no ids":         {strings.ReplaceAll(mooncakeFile, "hash_ids", "other"), 0, true},
		"too fast":       {strings.NewReplacer(": 1500", ": 2", ": 4000", ": 4").Replace(mooncakeFile), 0, true},
		"a unit for one": {tableHeader + rows(midnight, 1.5, 5, 700, 10), time.Millisecond, true},
	} {
		r := mustRead(t, c.text, Options{TimeUnit: c.unit})
		if slices.Contains(r.Caveats, CaveatTimeUnit) != c.doubted {
			t.Errorf("%s: the caveats are %q", name, r.Caveats)
		}
		wantWarnings(t, r, "--time-unit")
	}
}

func TestFixedConcurrencyGetsAWarning(t *testing.T) {
	var free [8]float64
	closed := numbered(0, 400, func(i int) string {
		client := slices.Index(free[:], slices.Min(free[:]))
		start := free[client]
		free[client] += 1.013 + float64(i*7%10)/3
		return timedLine(start, start+0.1, free[client]-0.001)
	})
	wantWarnings(t, mustRead(t, closed, Options{}), "8 requests ran at once")
	open := numbered(0, 400, func(i int) string { at := 0.3 * float64(i); return timedLine(at, at+0.1, at+1+float64(i*i%31)/10) })
	if r := mustRead(t, open, Options{}); strings.Contains(fmt.Sprint(r.Warnings), "at once") {
		t.Errorf("without a limit: %q", r.Warnings)
	}
}

func TestTruncatedPromptsKeepTheRecordedHits(t *testing.T) {
	for says, kept := range map[string]string{
		"are truncated or missing":    strings.Repeat("a", 2048),
		"45 of 50 requests":           strings.Repeat("a", 9000) + "... (litellm_truncated skipped 9 chars)",
		"as if they were truncated: ": strings.Repeat("a", 4000),
	} {
		r := mustRead(t, numbered(0, 50, func(i int) string {
			text, tokens, cached := kept+strings.Repeat(fmt.Sprintf("%04d", i), min(len(kept)/3, 1200)), 8200, 8000
			if i%10 == 0 {
				text, tokens, cached = fmt.Sprint("question ", i), 4, 0
			}
			return fmt.Sprintf(`{"ts":%d,"prompt":%q,"usage":{"prompt_tokens":%d,"prompt_tokens_details":{"cached_tokens":%d}}}`, midnight+i, text, tokens, cached)
		}), Options{})
		if shared := sharedTokens(r.Lines[41], r.Lines[42]); shared < 7900 || !slices.Contains(r.Caveats, CaveatUpperBound) {
			t.Errorf("%s: %d tokens are shared, and the caveats are %q", says, shared, r.Caveats)
		}
		wantWarnings(t, r, says)
	}
}

func TestLongQueueTimesAreNotMistakenForAClockError(t *testing.T) {
	r := mustRead(t, numbered(0, 400, func(i int) string { return timedLine(0.7*float64(i), 5*float64(i)+1, 5*float64(i)+3) }), Options{})
	if last := r.Lines[399]; last.TTFT < 1_700_000 {
		t.Errorf("the last first token took %v ms", last.TTFT)
	}
}
