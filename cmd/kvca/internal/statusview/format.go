package statusview

import (
	"fmt"
	"strconv"
)

// unknown stands for a figure that no request has shown.
const unknown = "-"

// figure formats a value, which may be unknown, times a factor.
func figure(format string, value *float64, factor float64) string {
	if value == nil {
		return unknown
	}
	return fmt.Sprintf(format, *value*factor)
}

func percent(share *float64) string { return figure("%.0f%%", share, 100) }

// milliseconds formats a time, which may be unknown.
func milliseconds(ms *float64) string {
	switch {
	case ms == nil:
		return unknown
	case *ms < 100:
		return fmt.Sprintf("%.1f ms", *ms)
	case *ms < 1000:
		return fmt.Sprintf("%.0f ms", *ms)
	}
	return fmt.Sprintf("%.1f s", *ms/1000)
}

// shortCount formats a count in at most six characters, as 9999, 12.3k or 456.7M.
func shortCount(n int64) string {
	if n < 10_000 {
		return strconv.FormatInt(n, 10)
	}
	value := float64(n) / 1000
	for _, unit := range "kMGTP" {
		if value < 999.95 {
			return fmt.Sprintf("%.1f%c", value, unit)
		}
		value /= 1000
	}
	return fmt.Sprintf("%.1fE", value)
}

func mebibytes(n int64) float64 { return float64(n) / (1 << 20) }

func yesNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}
