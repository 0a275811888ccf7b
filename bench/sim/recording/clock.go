package recording

import (
	"errors"
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// clock turns the times of one file into milliseconds. Times from dates count from 1970.
type clock struct {
	// given is the user's unit for numeric times, and usual is the format's default unit; 0 for
	// none. Unix timestamps need neither.
	given, usual time.Duration

	form  string  // the first time's form, in words; all other times must have the same form
	first float64 // ms
	// fraction is the number of the first line whose time is not a whole number of the usual unit,
	// or 0.
	fraction int
	// sinceEpoch is the unit in which the times would be Unix timestamps, if that is not the given
	// unit.
	sinceEpoch time.Duration
}

// maxSpanMillis bounds the distance of a time from the file's first one: three years.
const maxSpanMillis = 1e11

// Unix timestamps are recognized if they lie between 2001 and 2096.
const firstEpochSecond, lastEpochSecond = 1e9, 4e9

// dateLayouts are the accepted date formats, after the "T" has been replaced with a space. Each may
// have fractional seconds.
var dateLayouts = []string{time.DateTime, time.DateTime + "Z07:00", time.DateTime + "Z0700", time.DateTime + "Z07", time.DateTime + " Z07:00", time.DateTime + " Z0700", time.DateTime + " UTC"}

// toMinutes is the format of a date and time whose seconds a spreadsheet has dropped.
const toMinutes = "2006-01-02 15:04"

// decimalComma matches a number whose comma can't separate thousands.
var decimalComma = regexp.MustCompile(`^(\d+,(\d{1,2}|\d{4,})|(0|\d{4,}),\d{3})$`)

// checkGivenUnit warns if the times contradict the user's unit.
func (c *clock) checkGivenUnit(r *Recording) {
	r.warn(c.sinceEpoch != 0, "the times look like %s since 1970, which is not the unit of --time-unit: leave that flag out if they are", unitName(c.sinceEpoch))
	r.caveat(c.sinceEpoch != 0, CaveatTimeUnit)
}

func unitName(unit time.Duration) string { return strings.TrimPrefix(unit.String(), "1") }

// millis parses a time from the line with that number.
func (c *clock) millis(value string, number int) (float64, error) {
	ms, form, err := c.parse(strings.TrimSpace(value), number)
	if err != nil {
		return 0, fmt.Errorf("the time %.40q %w", value, err)
	}
	if c.form == "" {
		c.form = form
		c.first = ms
	}
	switch {
	case form != c.form:
		return 0, fmt.Errorf("the time %.40q is unlike the first one: want %s in all lines", value, c.form)
	case !(math.Abs(ms-c.first) <= maxSpanMillis):
		return 0, fmt.Errorf("the time %.40q is years away from the first one: want one unit and one start in all lines", value)
	}
	return ms, nil
}

func (c *clock) parse(value string, number int) (ms float64, form string, err error) {
	if strings.Contains(value, ",") && decimalComma.MatchString(value) {
		value = strings.Replace(value, ",", ".", 1)
	}
	n, err := strconv.ParseFloat(value, 64)
	if err != nil {
		return parseDate(value)
	}
	unit, form := c.given, "times in "
	if epoch := epochUnit(n); unit == 0 && epoch != 0 {
		unit, form = epoch, "times since 1970 in "
	}
	if epoch := epochUnit(n); c.form == "" && c.given != 0 && epoch != c.given {
		c.sinceEpoch = epoch
	}
	if unit == 0 {
		unit = c.usual
		if c.fraction == 0 && n != math.Trunc(n) {
			c.fraction = number
		}
	}
	switch {
	case unit == 0:
		return 0, "", errors.New("may be in any unit: want --time-unit s or --time-unit ms")
	case !(n >= 0) || math.IsInf(n, 0):
		return 0, "", errors.New("is out of range: want 0 or more")
	}
	return n * float64(unit) / float64(time.Millisecond), form + unitName(unit), nil
}

// epochUnit returns the unit in which a number is a plausible Unix timestamp, or 0 if there is
// none.
func epochUnit(n float64) time.Duration {
	for _, unit := range []time.Duration{time.Second, time.Millisecond, time.Microsecond, time.Nanosecond} {
		if seconds := n * unit.Seconds(); seconds >= firstEpochSecond && seconds < lastEpochSecond {
			return unit
		}
	}
	return 0
}

func parseDate(value string) (ms float64, form string, err error) {
	const day = len(time.DateOnly)
	if len(value) > day {
		value = strings.ReplaceAll(value[:day], "/", "-") + strings.Replace(value[day:day+1], "T", " ", 1) + value[day+1:]
	}
	if len(value) == len(toMinutes) && strings.Count(value, ":") == 1 {
		value += ":00"
	}
	form = "dates without a time zone"
	for _, layout := range dateLayouts {
		if t, err := time.Parse(layout, value); err == nil {
			return float64(t.UnixMicro()) / 1000, form, nil
		}
		form = "dates with a time zone"
	}
	if strings.Contains(value, ",") && !strings.Contains(value, ":") {
		return 0, "", errors.New("has a comma that may be a decimal point or separate thousands: want a point, or no separator")
	}
	return 0, "", errors.New("can't be read: want a number, or a date and time such as 2026-01-31 09:30:00.250")
}

// Moment is a time in a file: a date, or a time after the file's first request. The zero value
// means unset.
type Moment struct {
	text   string
	millis float64
	isDate bool
}

// ParseMoment reads a duration such as 11h30m, or a date and time, which is in UTC unless it has a
// zone. An empty text gives the zero value.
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

// in returns the moment in ms on the clock of a file whose first request came at start. It returns
// none if the moment is unset.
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

// formatMoments formats two times of a file, rounded outward to whole seconds, in the syntax of
// ParseMoment.
func formatMoments(start, first, last float64) (from, to string) {
	format := func(second float64) string { return time.Unix(int64(second), 0).UTC().Format("2006-01-02T15:04:05") }
	if !isDate(start) {
		first -= start
		last -= start
		format = func(second float64) string { return Millis(1000 * second).String() }
	}
	return format(math.Floor(first / 1000)), format(math.Floor(last/1000) + 1)
}
