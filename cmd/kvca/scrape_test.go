package main

import (
	"net/http"
	"strconv"
	"strings"
	"testing"
)

// samples are values by series, such as kvca_link_up{peer="gw-1"}.
type samples map[string]float64

// scrape returns a node's metrics and up, as Prometheus records them.
func (r *running) scrape(t *testing.T) samples {
	t.Helper()
	text, err := adminClient{base: r.AdminURL()}.call(t.Context(), http.MethodGet, "/metrics", nil)
	if err != nil {
		return samples{"up": 0}
	}
	all := samples{"up": 1}
	for line := range strings.Lines(string(text)) {
		if at := strings.LastIndexByte(line, ' '); strings.HasPrefix(line, "kvca_") {
			if all[line[:at]], err = strconv.ParseFloat(strings.TrimSpace(line[at:]), 64); err != nil {
				t.Fatal(err)
			}
		}
	}
	return all
}

// repeatUntil calls act until a series that begins with prefix is above 0.
func (r *running) repeatUntil(t *testing.T, prefix string, act func()) {
	t.Helper()
	r.eventually(t, "counting "+prefix, func() bool {
		act()
		for series, value := range r.scrape(t) {
			if value > 0 && strings.HasPrefix(series, prefix) {
				return true
			}
		}
		return false
	})
}
