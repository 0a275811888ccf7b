package recording

import (
	"errors"
	"fmt"
	"math"
	"time"
)

// Moment is a time in a file: a date, or a time after the file's first request. The zero value is none.
type Moment struct {
	text   string
	millis float64
	isDate bool
}

// ParseMoment reads a duration such as 11h30m, or a date and time, which is in UTC unless it has a zone.
// An empty text is no moment.
func ParseMoment(text string) (Moment, error) {
	if text == "" {
		return Moment{}, nil
	}
	if after, err := time.ParseDuration(text); err == nil && after >= 0 {
		return Moment{text: text, millis: float64(after.Milliseconds())}, nil
	}
	minuteEnd := min(len(text), len("2026-01-31T11:30"))
	withSeconds := text[:minuteEnd] + ":00" + text[minuteEnd:]
	for _, date := range []string{text, withSeconds, text + " 00:00:00"} {
		if ms, _, err := parseDate(date); err == nil {
			return Moment{text: text, millis: ms, isDate: true}, nil
		}
	}
	return Moment{}, fmt.Errorf("%.40q: want a time after the file's first request, such as 11h30m, or a date and time, such as 2026-01-31T11:30", text)
}

// in returns the moment in ms on the clock of a file whose first request came at start, or else none.
func (m Moment) in(start, none float64) (float64, error) {
	switch {
	case m.text == "":
		return none, nil
	case !m.isDate:
		return start + m.millis, nil
	case !isDate(start):
		return 0, errors.New("it has no dates: want --from and --to as times after its first request, such as 11h30m")
	}
	return m.millis, nil
}

// isDate reports whether a file's time, in ms, counts from 1970.
func isDate(ms float64) bool { return epochUnit(ms) == time.Millisecond }

// formatMoments writes the whole seconds that enclose two times of a file, as ParseMoment reads them.
func formatMoments(start, first, last float64) (from, to string) {
	format := func(second float64) string { return time.Unix(int64(second), 0).UTC().Format("2006-01-02T15:04:05") }
	if !isDate(start) {
		first -= start
		last -= start
		format = func(second float64) string { return Millis(1000 * second).String() }
	}
	return format(math.Floor(first / 1000)), format(math.Floor(last/1000) + 1)
}

// Period says when some of the recording's lines arrived, in the form that ParseMoment reads. Dates are in UTC,
// or as the file has them if it names no zone.
func (r *Recording) Period(lines []*Line) (from, to string) {
	return formatMoments(r.fileStart, r.start+float64(lines[0].Timestamp), r.start+float64(lines[len(lines)-1].Timestamp))
}
