package testbed

import (
	"errors"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"testing"

	"kvca/bench/sim/load"
)

func TestEveryNameHasARecipe(t *testing.T) {
	for _, n := range GatewayNames() {
		if recipes[n] == nil {
			t.Errorf("%s can't be started", n)
		}
	}
	if _, err := ChooseGateways("kvca,unheard"); err == nil {
		t.Error("an unknown gateway was accepted")
	}
}

func TestMissingPeerIsNotInstalled(t *testing.T) {
	e := &Env{Venvs: t.TempDir(), Kvca: "/nowhere/kvca"}
	for _, n := range []string{"kvca", "smg", "sglang-router", "vllm-router"} {
		if _, err := recipes[n](e, 1, 2); !errors.Is(err, ErrNotInstalled) {
			t.Errorf("%s: %v, want not installed", n, err)
		}
	}
}

func TestKvcaCommandLine(t *testing.T) {
	e := &Env{Kvca: os.Args[0], Backends: []string{"http://a", "http://b"}, KvcaFlags: []string{"--ttl", "1m"}}
	args, err := kvcaPolicy("two-phase")(e, 1, 2)
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{
		"--listen 127.0.0.1:1", "--admin 127.0.0.1:2", "--backend fake-1=http://b", "--ttl 1m", "--policy two-phase",
	} {
		if !strings.Contains(strings.Join(args, " "), want) {
			t.Errorf("%v lacks %s", args, want)
		}
	}
	if slices.Contains(args, "plain") {
		t.Errorf("%v", args)
	}
}

func TestLoadNamesWhatIsLeft(t *testing.T) {
	s := &Status{}
	if s.Load() != "" {
		t.Errorf("empty status has load %q", s.Load())
	}
	s.Reservations.Held = 2
	s.BlockMap.Tentative = 1
	if got := s.Load(); got != "2 reservations held; 1 tentative locations" {
		t.Errorf("load %q", got)
	}
}

func TestMetricsAreSummedByLabel(t *testing.T) {
	const text = `# TYPE link_bytes_total counter
link_bytes_total{direction="out",peer="b"} 5
link_bytes_total{direction="out",peer="c"} 7
link_bytes_total{direction="in",peer="b"} 100
# TYPE call_seconds histogram
call_seconds_bucket{le="0.001"} 90
call_seconds_bucket{le="0.002"} 99
call_seconds_bucket{le="+Inf"} 100
call_seconds_sum 1
call_seconds_count 100
`
	nodes := pretend(t, text, text)
	for query, want := range map[string]float64{
		"link_bytes_total": 224, "link_bytes_total direction out": 24, "link_bytes_total direction out peer b": 10,
		"call_seconds_count": 200, "call_seconds_bucket le 0.001": 180, "unknown": 0,
	} {
		words := strings.Fields(query)
		if got, err := SumMetric(t.Context(), nodes, words[0], words[1:]...); got != want || err != nil {
			t.Errorf("%s: %v, %v, want %v", query, got, err, want)
		}
	}
}

func TestHandlesAreCounted(t *testing.T) {
	for text, want := range map[string]int{"goroutine profile: total 23": 23, "<html>": 0} {
		n := pretend(t, text)[0]
		n.Child = &Child{PID: os.Getpid()}
		if h, err := n.Handles(t.Context()); h.Goroutines != want || h.Descriptors < 3 || (err != nil) != (want == 0) {
			t.Errorf("%s: %+v, %v", text, h, err)
		}
	}
}

func TestSpreadsEvenly(t *testing.T) {
	f, err := load.StartFakes(load.DefaultFakeConfig())
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	p, err := NewPlainProxy(f.URLs())
	if err != nil {
		t.Fatal(err)
	}
	for range 8 {
		w := httptest.NewRecorder()
		p.ServeHTTP(w, httptest.NewRequest("POST", "/v1/chat/completions", strings.NewReader("{}")))
		if w.Code != 200 {
			t.Fatalf("status %d", w.Code)
		}
	}
	for i, b := range f.Stats().Backends {
		if b.Requests != 2 {
			t.Errorf("backend %d served %d of 8, want 2", i, b.Requests)
		}
	}
}
