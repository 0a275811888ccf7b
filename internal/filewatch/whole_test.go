package filewatch

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"kvca/internal/memfiles"
	"kvca/internal/timing"

	"kvca/cmd/kvca/test/simtest"
)

// rewriteInHalves writes a file in place until ctx ends. It pauses after the first half for a part
// of each period.
func rewriteInHalves(ctx context.Context, path string, period, pause time.Duration, hasHeader bool) {
	for i := 0; ctx.Err() == nil; i++ {
		header := ""
		if hasHeader {
			header = fmt.Sprintln("# write", i)
		}
		memfiles.Write(path, header+"first\n")
		timing.Sleep(ctx, pause)
		memfiles.Write(path, header+"first\nsecond\n")
		timing.Sleep(ctx, period-pause)
	}
}

func TestFrequentlyRewrittenFileIsReadAndNeverPartially(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []struct {
		period, pause time.Duration
		hasHeader     bool
	}{
		{1000 * ms, 0, false},
		{1000 * ms, 600 * ms, false},
		{2000 * ms, 1500 * ms, false},
		{130 * ms, 60 * ms, false},
		{7 * ms, 3 * ms, false},
		{1000 * ms, 0, true},
		{1000 * ms, 500 * ms, true},
	} {
		simtest.Test(t, func(t *testing.T) {
			const path = "/in-memory/rewritten"
			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			go rewriteInHalves(ctx, path, c.period, c.pause, c.hasHeader)
			reads := 0
			for range 20 {
				time.Sleep(Interval + 71*ms + time.Microsecond)
				if whole, ok := ReadWhole(ctx, Interval, 100, path); ok && strings.HasSuffix(string(whole.Contents[0]), "second\n") {
					reads++
				} else if ok {
					t.Errorf("%+v: read %q", c, whole.Contents[0])
				}
			}
			if reads < 10 {
				t.Errorf("%+v: %d of 20 tries have read the file", c, reads)
			}
		})
	}
}

func TestFileThatLooksTruncatedMustBeStableForLonger(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		const path = "/in-memory/changed"
		for content, want := range map[string]time.Duration{"other\n": SettleTime, "first\n": SettleTime + cutShortQuiet} {
			memfiles.Write(path, content)
			began := time.Now()
			if whole, ok := ReadChanged(t.Context(), path, 100, []byte("first\nsecond\n")); !ok || string(whole.Contents[0]) != content || time.Since(began) != want {
				t.Errorf("read %q after %v, want %q after %v", whole.Contents, time.Since(began), content, want)
			}
		}
	})
}
