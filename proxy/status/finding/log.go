package finding

import (
	"log/slog"
	"maps"
	"time"
)

// Log writes each finding when it appears, and again every ten minutes while it lasts. One that
// comes and goes is written no more often. Each line is followed by one when the finding ends. The
// zero value is ready, for one goroutine.
type Log struct {
	written map[[3]string]time.Time // within logGap, by kind and place
	open    map[[3]string]bool      // written, and not ended since
}

// logGap is the least time between two lines about one finding.
const logGap = 10 * time.Minute

// Write logs the findings that are due.
func (l *Log) Write(to *slog.Logger, findings []Finding, now time.Time) {
	if l.written == nil {
		l.written = make(map[[3]string]time.Time)
	}
	open := make(map[[3]string]bool)
	maps.DeleteFunc(l.written, func(_ [3]string, at time.Time) bool { return now.Sub(at) >= logGap })
	for _, f := range findings {
		key := [3]string{f.Kind, f.Backend, f.Model}
		if len(f.Backends) > 0 {
			key[1] = "many" // the first of them may change
		}
		if _, written := l.written[key]; !written {
			l.written[key] = now
			to.Warn("finding", "kind", f.Kind, "problem", f.Problem, "cost", f.Cost, "advice", f.Advice)
			open[key] = true
		} else if l.open[key] {
			open[key] = true
		}
	}
	for key := range l.open {
		if !open[key] {
			to.Info("finding has ended", "kind", key[0], "backend", key[1], "model", key[2])
		}
	}
	l.open = open
}
