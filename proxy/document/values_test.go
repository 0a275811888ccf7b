package document

import (
	"strings"
	"testing"
	"time"
)

func TestBools(t *testing.T) {
	for text, want := range map[string]bool{"true": true, "True": true, "TRUE": true, "yes": true, "on": true, "1": true, "false": false, "No": false, "off": false, "0": false} {
		if got, err := Bool(text); err != nil || got != want {
			t.Errorf("%q: got %v, %v; want %v", text, got, err, want)
		}
	}
	for _, text := range []string{"", "maybe", "2", "truee"} {
		if _, err := Bool(text); err == nil || !strings.Contains(err.Error(), "want true or false") {
			t.Errorf("%q: %v", text, err)
		}
	}
}

func TestSizes(t *testing.T) {
	for text, want := range map[string]int64{
		"0": 0, "4096": 4096, "1KiB": 1 << 10, "96MiB": 96 << 20, "2 GiB": 2 << 30, "8589934591GiB": 8589934591 << 30,
		"1Gi": 1 << 30, "1G": 1e9, "1GB": 1e9, "96mib": 96 << 20, "500k": 5e5, "512 bytes": 512, "1.5GiB": 3 << 29, "0.5Mi": 1 << 19,
	} {
		if got, err := Size(text); err != nil || got != want {
			t.Errorf("%q: got %d, %v; want %d", text, got, err, want)
		}
	}
	for _, text := range []string{"", "MiB", "-1", "1.5", "1.5 bytes", "1KiBMiB", "96MBit", "8589934592GiB", "9223372036854775808", "1e30G", "0x10", "1,024", "NaN", "-0.5G", "1 000"} {
		if got, err := Size(text); err == nil {
			t.Errorf("%q was taken as %d", text, got)
		} else if !strings.Contains(err.Error(), "want bytes") {
			t.Errorf("%q: %v does not say what would be right", text, err)
		}
	}
}

func TestDurations(t *testing.T) {
	for text, want := range map[string]time.Duration{
		"0": 0, "500ms": 500 * time.Millisecond, "1m30s": 90 * time.Second, "30": 30 * time.Second, "0.5": 500 * time.Millisecond,
		"1d": 24 * time.Hour, "5 min": 5 * time.Minute, "10 minutes": 10 * time.Minute, "1 m": time.Minute, "20 ms": 20 * time.Millisecond, "2 Days": 48 * time.Hour,
	} {
		if got, err := Duration(text); err != nil || got != want {
			t.Errorf("%q: got %v, %v; want %v", text, got, err, want)
		}
	}
	for _, text := range []string{"", "s", "soon", "1:30", "1e300d", "NaN", "Inf", "1 month", "1M", "1,5s"} {
		if d, err := Duration(text); err == nil || !strings.Contains(err.Error(), "want one such as") {
			t.Errorf("%q: %v, %v", text, d, err)
		}
	}
}

func TestWholeNumbersAsProgramsWriteThem(t *testing.T) {
	for text, want := range map[string]int{"1200": 1200, "1200.0": 1200, "1e+06": 1000000, "1.2E3": 1200, "1.000": 0, "1.5": 0, "1e-1": 0, "1e99": 0, "1,000": 0, ".0": 0} {
		if got, err := Int(text); got != want || (err == nil) != (want != 0) {
			t.Errorf("%q: %d, %v; want %d", text, got, err, want)
		}
	}
}
