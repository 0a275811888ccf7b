package config

import (
	"strings"
	"testing"
	"time"

	"kvca/internal/document"
)

func TestTooLongDurationSaysHowABareNumberIsRead(t *testing.T) {
	for text, want := range map[string]bool{"80": true, "80s": false} {
		_, err := durationBetween(0, time.Minute)(text)
		if err == nil || strings.Contains(err.Error(), "counts seconds") != want {
			t.Errorf("%s: %v", text, err)
		}
	}
}

func TestFormattedSizesParseToTheSameValue(t *testing.T) {
	for _, n := range []int64{0, 1, 1023, 1024, 1536, 96 << 20, 3 << 30} {
		text := strings.TrimSuffix(FormatSize(n), " bytes")
		if got, err := document.Size(text); err != nil || got != n {
			t.Errorf("%d is shown as %q and read as %d, %v", n, text, got, err)
		}
	}
}

func TestAddresses(t *testing.T) {
	for _, text := range []string{":8080", "127.0.0.1:0", "[::1]:80", "gw.example:8080"} {
		if err := checkAddress(text); err != nil {
			t.Error(err)
		}
	}
	for _, text := range []string{"", "8080", "127.0.0.1", "127.0.0.1:http-alt", "::1:80", "127.0.0.1:65536"} {
		if checkAddress(text) == nil {
			t.Errorf("%q was taken", text)
		}
	}
}

func TestPrefixes(t *testing.T) {
	for text, want := range map[string]string{
		"10.1.2.3/8": "10.0.0.0/8", "10.1.2.3": "10.1.2.3/32", "fd00::1": "fd00::1/128", "::ffff:10.1.2.3": "10.1.2.3/32",
	} {
		if got, err := readPrefix(text); err != nil || got.String() != want {
			t.Errorf("%q: got %v, %v; want %s", text, got, err, want)
		}
	}
	if _, err := readPrefix("10.0.0.0/33"); err == nil {
		t.Error("/33 was taken")
	}
}

func TestNearestName(t *testing.T) {
	names := []string{"listen", "admin", "ttl", "drain_delay"}
	for word, want := range map[string]string{"lisen": "listen", "drain_dealy": "drain_delay", "ttls": "ttl", "gossip": ""} {
		if got := suggest(word, names); got != want {
			t.Errorf("%s: got %q, want %q", word, got, want)
		}
	}
}
