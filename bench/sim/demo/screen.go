package demo

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"
)

// Screen shows one picture (a frame of text) after another. It is safe for concurrent use.
type Screen struct {
	// Lost, if set, is called with the first write error, which means that the terminal or the
	// reader of a pipe is gone. It must be set before the first picture.
	Lost func(error)

	mu    sync.Mutex
	out   io.Writer
	live  bool
	lines int // the height of the picture above the cursor
	lost  bool
}

// Terminal controls. Long lines are truncated, not wrapped, while the picture is drawn, because its
// height in lines must be known to draw the next one over it.
const (
	noWrap    = "\x1b[?7l"
	wrap      = "\x1b[?7h"
	eraseDown = "\r\x1b[J"
	cursorUp  = "\x1b[%dA"
)

// NewScreen returns a screen that writes to out. If live is set, out is a terminal, and each
// picture replaces the previous one.
func NewScreen(out io.Writer, live bool) *Screen { return &Screen{out: out, live: live} }

// Draw shows a picture. Each of its lines must end with a newline.
func (s *Screen) Draw(picture string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.live {
		s.put(picture + "\n")
		return
	}
	// Use a single write, so that the terminal never shows half a picture.
	s.put(s.erase() + noWrap + picture + wrap)
	s.lines = strings.Count(picture, "\n")
}

// Write replaces the picture with text, and the next picture is drawn below it. A missing final
// newline is added.
func (s *Screen) Write(text []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	end := ""
	if !bytes.HasSuffix(text, []byte("\n")) {
		end = "\n"
	}
	return len(text), s.put(s.erase() + string(text) + end)
}

// put writes text, and reports the first error to Lost. The caller holds mu.
func (s *Screen) put(text string) error {
	_, err := io.WriteString(s.out, text)
	if err != nil && !s.lost {
		s.lost = true
		if s.Lost != nil {
			s.Lost(err)
		}
	}
	return err
}

// erase returns the control sequence that removes the picture, so that the next one starts where it
// was. The caller holds mu.
func (s *Screen) erase() string {
	if s.lines == 0 {
		return ""
	}
	up := fmt.Sprintf(cursorUp, s.lines)
	s.lines = 0
	return up + eraseDown
}

// Live reports whether each picture replaces the previous one.
func (s *Screen) Live() bool { return s.live }

// Row is one gateway of a table.
type Row struct {
	Name string
	*Snapshot
}

const header = "" +
	"                     follow-ups  tokens  latency ms      TTFT ms\n" +
	"               req/s       kept  cached  mean   p90   mean   p90 requests errors\n"

// Table formats the results of several gateways, in lines of at most 80 columns.
func Table(rows []Row) string {
	if len(rows) == 0 {
		return ""
	}
	var b strings.Builder
	b.WriteString(header)
	fmt.Fprintf(&b, "last %.0f s\n", rows[0].RecentSpan.Seconds())
	for _, r := range rows {
		line(&b, r.Name, &r.Recent, r.RecentSpan)
	}
	fmt.Fprintf(&b, "since the start, %.0f s\n", rows[0].Elapsed.Seconds())
	for _, r := range rows {
		line(&b, r.Name, &r.Total, r.Elapsed)
	}
	shares(&b, rows[0])
	return b.String()
}

func line(b *strings.Builder, name string, c *Counts, span time.Duration) {
	perSecond := float64(c.Requests) / max(span.Seconds(), 1e-3)
	fmt.Fprintf(b, "  %-11s %6.1f %10s %7s %s %s  %s %s %8d %6d\n", name, perSecond,
		percent(c.KeptShare(), c.FollowUps), percent(c.CachedShare(), c.Prompt),
		millis(c.MeanAnswerTime(), c.Requests), millis(c.P90AnswerTime(), c.Requests),
		millis(c.MeanTTFT(), c.Requests), millis(c.P90TTFT(), c.Requests), c.Requests, c.Errors)
}

// percent formats a share, or returns a dash if its denominator is 0.
func percent(share float64, of int64) string {
	if of == 0 {
		return "-"
	}
	return fmt.Sprintf("%.1f %%", 100*share)
}

func millis(d time.Duration, of int64) string {
	if of == 0 {
		return "    -"
	}
	return fmt.Sprintf("%5.0f", float64(d)/float64(time.Millisecond))
}

// perLine is how many backends' shares fit on a line.
const perLine = 8

// shares shows how the requests of one gateway are spread over its backends.
func shares(b *strings.Builder, r Row) {
	if len(r.Backends) == 0 {
		return
	}
	fmt.Fprintf(b, "requests per backend, %s, in %%\n", r.Name)
	ids := slices.SortedFunc(maps.Keys(r.Backends), func(a, b string) int {
		return cmp.Or(cmp.Compare(len(a), len(b)), cmp.Compare(a, b)) // sim-2 before sim-10
	})
	for part := range slices.Chunk(ids, perLine) {
		for _, id := range part {
			fmt.Fprintf(b, "  %s %2.0f", id, 100*share(r.Backends[id], r.Total.Requests))
		}
		b.WriteByte('\n')
	}
}
