package node

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"kvca/bench/sim/engine"
)

func (f *operatedFleet) setPodNotReady(n *configured, on bool) {
	f.must(n.pool.SetPodNotReady("pod", on))
	time.Sleep(5 * time.Second)
}

func TestPodThatIsNotReadyIsAFaultOnAllNodesAndGetsNoRequest(t *testing.T) {
	inOperatedFleet(t, func(f *operatedFleet) {
		f.addEngines(engine.Profile8B, "busy")
		source := f.start("backend: [{id: pod, url: $busy}]")
		f.start("")
		f.setPodNotReady(source, true)
		f.start("")
		f.command(source, http.MethodPost, "/backends/pod/undrain", "")
		const chat = `{"model":"sim","max_tokens":1,"messages":[{"role":"user","content":"hello"}]}`
		for _, n := range f.nodes {
			s := f.statusOf(n)
			f.expectWords(s.Summary.Text, "Fault", "with a pod that is not ready: pod")
			if b := s.Backends[0]; b.Health != "unhealthy" || b.Reason != "pod_not_ready" || len(b.Peers) != 2 || b.Peers[source.Name()] == "draining" {
				f.Errorf("%s has %+v, and its peers %v", n.Name(), b.Status, b.Peers)
			}
		}
		for _, n := range f.nodes {
			if status, text := f.postTo(n.ClientURL()+"/v1/chat/completions", chat); status != 503 || !strings.Contains(text, "as not ready") {
				f.Errorf("%s responds with %d %s", n.Name(), status, text)
			}
		}
		// A node of release 0.14.0 avoids a peer's backend only if the peer reports it as draining.
		if sent := (&poolAdapter{pool: source.pool}).Backends()[0]; sent.Health != healthDraining {
			f.Errorf("peers are told %+v", sent)
		}
		f.setPodNotReady(source, false)
		for _, n := range f.nodes {
			if status, text := f.postTo(n.ClientURL()+"/v1/chat/completions", chat); status != 200 {
				f.Errorf("with a ready pod, %s responds with %d %s", n.Name(), status, text)
			}
		}
	})
}
