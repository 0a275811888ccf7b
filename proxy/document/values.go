package document

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"
)

// Bool parses YAML's boolean spellings in any case, and 1 and 0.
func Bool(text string) (bool, error) {
	switch strings.ToLower(text) {
	case "true", "yes", "on", "1":
		return true, nil
	case "false", "no", "off", "0":
		return false, nil
	}
	return false, fmt.Errorf("%.40q: want true or false", text)
}

// Int reads a whole number, also in the forms that spreadsheets and Helm write: 1200.0 and
// 1e+06. It refuses 1.000, which means a thousand in many countries.
func Int(text string) (int, error) {
	n, err := strconv.Atoi(strings.TrimSuffix(text, ".0"))
	if f, bad := strconv.ParseFloat(text, 64); bad == nil && strings.ContainsAny(text, "eE") && f == math.Trunc(f) && math.Abs(f) <= math.MaxInt32 {
		return int(f), nil
	}
	return n, err
}

// durations are the units beyond those of time.ParseDuration.
var durations = map[string]time.Duration{
	"": time.Second, "sec": time.Second, "second": time.Second, "seconds": time.Second,
	"min": time.Minute, "minute": time.Minute, "minutes": time.Minute,
	"hour": time.Hour, "hours": time.Hour, "d": 24 * time.Hour, "day": 24 * time.Hour, "days": 24 * time.Hour,
}

// Duration reads a duration in Go's notation, a number of seconds, or a number with a unit
// that systemd or nginx has, such as 5 min or 1d.
func Duration(text string) (time.Duration, error) {
	if d, err := time.ParseDuration(text); err == nil {
		return d, nil
	}
	number, unit := cutUnit(text)
	of, known := durations[strings.ToLower(unit)]
	if !known {
		if d, err := time.ParseDuration(number + unit); err == nil { // 10 ms
			return d, nil
		}
	}
	n, err := strconv.ParseFloat(number, 64)
	if err != nil || !known || !(math.Abs(n)*float64(of) < math.MaxInt64) {
		return 0, fmt.Errorf("%.40q is not a duration: want one such as 500ms, 60s, 10m or 1d, or a number of seconds", text)
	}
	return time.Duration(n * float64(of)), nil
}

// IsBareNumber reports whether a text is a number without a unit, which Duration takes for seconds.
func IsBareNumber(text string) bool {
	_, err := strconv.ParseFloat(strings.TrimSpace(text), 64)
	return err == nil
}

// sizes are the size units. As in Kubernetes, those with an i are powers of 1,024.
var sizes = map[string]int64{
	"": 1, "b": 1, "byte": 1, "bytes": 1,
	"k": 1e3, "m": 1e6, "g": 1e9, "t": 1e12, "kb": 1e3, "mb": 1e6, "gb": 1e9, "tb": 1e12,
	"ki": 1 << 10, "mi": 1 << 20, "gi": 1 << 30, "ti": 1 << 40, "kib": 1 << 10, "mib": 1 << 20, "gib": 1 << 30, "tib": 1 << 40,
}

// Size reads a number of bytes: plain, or with a unit such as Mi, MiB, M or MB in any letter
// case.
func Size(text string) (int64, error) {
	number, unit := cutUnit(text)
	of := sizes[strings.ToLower(unit)]
	n, err := strconv.ParseInt(number, 10, 64)
	if f, broken := strconv.ParseFloat(number, 64); err != nil && broken == nil && of > 1 && f*float64(of) < math.MaxInt64 {
		n, of, err = int64(f*float64(of)), 1, nil // 1.5GiB
	}
	if err != nil || of == 0 || n < 0 || n > math.MaxInt64/of {
		return 0, fmt.Errorf("%.40q is not a size: want bytes, or a number of KiB, MiB or GiB such as 96MiB", text)
	}
	return n * of, nil
}

// cutUnit splits a number from its trailing letters.
func cutUnit(text string) (number, unit string) {
	number = strings.TrimRightFunc(text, func(r rune) bool { return r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' })
	return strings.TrimSpace(number), text[len(number):]
}
