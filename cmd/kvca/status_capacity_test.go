package main

import (
	"strings"
	"testing"

	"kvca/proxy"
)

func TestStatusShowsCapacityWithOrigins(t *testing.T) {
	var s proxy.Status
	err := readAnswer([]byte(`{"backends":[{"id":"a","capacity":{"kind":{"value":"slots","from":"engine"},
		"slots":{"value":2,"from":"configured"},"loaded_models":{"value":["m\u001b"],"from":"engine"}}}]}`), &s)
	if err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	if err := writeStatus(&out, &s); err != nil {
		t.Fatal(err)
	}
	text := strings.Join(strings.Fields(out.String()), " ")
	if !strings.Contains(text, "a slots (engine) - 2 (configured) - - m") || strings.Contains(text, "\x1b") {
		t.Errorf("status is %q", text)
	}
}
