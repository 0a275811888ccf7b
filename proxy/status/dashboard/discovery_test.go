package dashboard

import (
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/state"
)

func TestDiscoverySourcesAreShownWithTheirErrors(t *testing.T) {
	longtest.SkipIfShort(t)
	longtest.SkipIfRaced(t)
	b := openFake(t, newFake(t, 3, 0, func(f *fakeNode) {
		f.extra = object{"ready": false, "not_ready": "it has no backend, while gw-2 has 3", "discovery": []state.SourceStatus{
			{Source: "k8s://vllm-engine:8000", State: state.SourceMissing, Error: "no <b>service</b>", LastAnswer: time.Now()},
			{Source: "dns://gpus:8000", State: state.SourceUnreachable, Backends: 17, BorrowedFrom: "gw-2", Models: []string{"llama"}},
		}}
	}), desktop)
	b.awaitLive()
	for id, texts := range map[string][]string{
		"discovery": {"k8s://vllm-engine:8000", "no <b>service</b>", "17", "never", "the list of gw-2", "llama"},
		"backends":  {"No discovery source below"},
		"attention": {"while gw-2 has 3", "k8s://vllm-engine:8000: no <b>service</b>"},
	} {
		got := b.text(`document.getElementById('` + id + `').innerText`)
		for _, want := range texts {
			if !strings.Contains(got, want) {
				t.Errorf("#%s lacks %q: %s", id, want, got)
			}
		}
	}
	b.shot("discovery", true)
	b.expectNoBrowserErrors()
}
