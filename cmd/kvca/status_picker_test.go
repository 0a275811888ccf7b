package main

import (
	"strings"
	"testing"

	"kvca/proxy"
)

func TestStatusShowsWhyThePickerRefusesStreams(t *testing.T) {
	var out strings.Builder
	err := writeStatus(&out, &proxy.Status{PickerRefusals: []proxy.PickerRefusal{{Reason: "no_path", Streams: 5, From: "10.0.0.1:4711", Message: "want :path"}}})
	if want := "as no_path: 5, the latest from 10.0.0.1:4711: want :path"; err != nil || !strings.Contains(out.String(), want) {
		t.Errorf("error %v; want %q in:\n%s", err, want, &out)
	}
}
