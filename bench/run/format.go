package main

import (
	"fmt"
	"strconv"
	"strings"
	"time"
)

func megabytes(bytes int64) string { return strconv.FormatFloat(float64(bytes)/1e6, 'f', 0, 64) }

func millis(d time.Duration) string { return fmt.Sprintf("%.1f", d.Seconds()*1e3) }

func secs(d time.Duration) string { return fmt.Sprintf("%.2f", d.Seconds()) }

// errorSummary returns the first and the last line of an error, which may hold a whole log.
func errorSummary(err error) string {
	lines := strings.Split(strings.TrimSpace(err.Error()), "\n")
	if len(lines) == 1 {
		return lines[0]
	}
	return lines[0] + ": " + lines[len(lines)-1]
}
