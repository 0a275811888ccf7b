package main

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math"
	"net"
	"net/http"
	"os"
	"os/signal"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"kvca/bench/sim/demo"
	"kvca/cmd/kvca/node"
	"kvca/cmd/kvca/test/simtest/longtest"
)

// smallDemo returns a demo on free ports, whose users have almost no think time.
func smallDemo() *demoSettings {
	d := &demoSettings{
		listen: "127.0.0.1:0", admin: "127.0.0.1:0", nodes: 3, backends: 8, sessions: 8, profile: "8b", speed: 10,
		script: demo.DefaultScript(demoModel, 1),
	}
	d.script.ThinkMillis = demo.Span{Min: 20, Max: 60}
	return d
}

// inFleet starts the demo's gateways, calls play, and stops them.
func inFleet(t *testing.T, d *demoSettings, play func(context.Context, *demoFleet)) {
	t.Helper()
	f, err := openFleet(d, io.Discard, io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	if err := f.run(t.Context(), func(ctx context.Context) { play(ctx, f) }); err != nil {
		t.Fatal(err)
	}
	for _, n := range f.nodes() {
		if held := gauge(t, n, "kvca_reservations_held"); held != 0 {
			t.Errorf("%s: %v reservations are left", n.Name(), held)
		}
	}
}

// enoughTurns is the number of turns that is enough to show which gateway does better.
const enoughTurns = 150

// routed returns roughly how many requests the gateway's nodes have routed.
func (g *demoGateway) routed() (n uint64) {
	for _, member := range g.nodes {
		n += uint64(sumCounter([]*node.Node{member}, "kvca_decisions_total", ""))
	}
	return n
}

func TestDemoShowsWhatTheCacheIsWorth(t *testing.T) {
	longtest.SkipIfShort(t)
	d := smallDemo()
	var out bytes.Buffer
	var rows []demo.Row
	inFleet(t, d, func(ctx context.Context, f *demoFleet) {
		ctx, end := context.WithTimeout(ctx, 3*waitLimit)
		defer end()
		go func() {
			defer end()
			few := func(g demoGateway) bool { return g.routed() < enoughTurns }
			for ctx.Err() == nil && slices.ContainsFunc(f.gateways, few) {
				time.Sleep(10 * time.Millisecond)
			}
		}()
		rows = playDemo(ctx, d, f, demo.NewScreen(&out, false))
	})
	cost, robin := &rows[0].Total, &rows[1].Total
	for _, r := range rows {
		if r.Total.Errors != 0 || r.Total.FollowUps < 10 {
			t.Errorf("%s: %d errors, first %v, %d follow-ups", r.Name, r.Total.Errors, r.Err, r.Total.FollowUps)
		}
	}
	if cost.KeptShare() <= robin.KeptShare() || cost.CachedShare() <= robin.CachedShare() {
		t.Errorf("kept %.2f against %.2f, cached %.2f against %.2f",
			cost.KeptShare(), robin.KeptShare(), cost.CachedShare(), robin.CachedShare())
	}
	for _, want := range []string{"kvca (cost)", "round-robin", "sim-7", "latency ms", "since the start", "of 3 nodes", "got no response"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("no %q in\n%s", want, &out)
		}
	}
}

func TestDemoSplitsRequestsAtEveryNode(t *testing.T) {
	longtest.SkipIfShort(t)
	d := smallDemo()
	d.split = true
	var out bytes.Buffer
	inFleet(t, d, func(ctx context.Context, f *demoFleet) {
		ctx, end := context.WithTimeout(ctx, 3*waitLimit)
		defer end()
		nodes := f.gateways[0].nodes
		noSplit := func(n *node.Node) bool { return sumCounter([]*node.Node{n}, "kvca_splits_total", "ok") == 0 }
		go func() {
			defer end()
			for ctx.Err() == nil && slices.ContainsFunc(nodes, noSplit) {
				time.Sleep(10 * time.Millisecond)
			}
		}()
		row := playDemo(ctx, d, f, demo.NewScreen(&out, false))[0]
		if row.Err != nil || row.Backends["sim-0"] > 0 || slices.ContainsFunc(nodes, noSplit) {
			t.Errorf("error %v; want no answer from sim-0, and splits at every node:\n%s", row.Err, &out)
		}
	})
	if !regexp.MustCompile(`split: [1-9]\d* prompts .* 0 failed\s+$`).Match(out.Bytes()) {
		t.Errorf("no count of splits at the end of\n%s", &out)
	}
}

func TestSimulatedPrefillNeedsADecodeEngine(t *testing.T) {
	for want, args := range map[string][]string{
		"--backends 2":       {"demo", "--split", "--backends", "1"},
		"--simulate-prefill": {"config", "check", "--simulate", "2", "--simulate-prefill", "2"},
	} {
		if _, errs, code := kvca(t, "", args...); code != 1 || !strings.Contains(errs, want) {
			t.Errorf("%q: code %d, errors %q", args, code, errs)
		}
	}
}

func TestDemoPrintsACurlLineThatWorks(t *testing.T) {
	longtest.SkipIfShort(t)
	d := smallDemo()
	inFleet(t, d, func(ctx context.Context, f *demoFleet) {
		var out bytes.Buffer
		printIntro(&out, d, f)
		line := regexp.MustCompile(`(?m)^  curl -si (\S+) -H 'Content-Type: (\S+)' -d '(.+)'$`).FindStringSubmatch(out.String())
		if line == nil {
			t.Fatalf("no such line in\n%s", &out)
		}
		transport := new(http.Transport)
		defer transport.CloseIdleConnections()
		answer, err := (&http.Client{Transport: transport}).Post(line[1], line[2], strings.NewReader(line[3]))
		if err != nil {
			t.Fatal(err)
		}
		defer answer.Body.Close()
		text, err := io.ReadAll(answer.Body)
		if err != nil || answer.StatusCode != http.StatusOK || !bytes.Contains(text, []byte(`"assistant"`)) || answer.Header.Get("X-KVCA-Backend") == "" {
			t.Errorf("status %s, error %v, headers %v, body %s", answer.Status, err, answer.Header, text)
		}
	})
}

// interrupter is a writer that interrupts the demo once the demo has printed how to try it.
type interrupter struct {
	text      bytes.Buffer
	interrupt func()
}

func (w *interrupter) Write(p []byte) (int, error) {
	if bytes.Contains(p, []byte("curl")) {
		w.interrupt()
	}
	return w.text.Write(p)
}

func TestDemoThatIsInterruptedEndsWithASummary(t *testing.T) {
	longtest.SkipIfShort(t)
	ctx, interrupt := context.WithCancel(bounded(t))
	out := interrupter{interrupt: interrupt}
	var errs bytes.Buffer
	err := newApp(strings.NewReader(""), &out, &errs).RunContext(ctx, []string{"kvca", "demo", "--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0", "--backends", "2", "--sessions", "2"})
	if err != nil || !strings.Contains(out.text.String(), "since the start") || errs.Len() > 0 {
		t.Errorf("error %v, errors %q, output\n%s", err, &errs, &out.text)
	}
}

func TestDemoTakesAnotherPortOnlyForDefaults(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	taken := l.Addr().String()
	var notes bytes.Buffer
	if got := freeAddress("listen", taken, &notes); got != "127.0.0.1:0" || !strings.Contains(notes.String(), taken) || !strings.Contains(notes.String(), "--listen") {
		t.Errorf("got %s, notes %q", got, &notes)
	}
	_, errs, code := kvca(t, "", "demo", "--duration", "1ms", "--admin", "127.0.0.1:0", "--listen", taken)
	if code != 1 || !strings.Contains(errs, taken) || !strings.Contains(errs, "--listen") {
		t.Errorf("code %d, errors %q", code, errs)
	}
}

func TestDemoReportsAllInvalidFlags(t *testing.T) {
	_, errs, code := kvca(t, "", "demo", "--nodes", "17", "--backends", "0", "--sessions", "5000", "--profile", "9b", "--speed", "NaN", "--duration", "-1s")
	for _, want := range []string{"--nodes: 17", "--backends: 0", "--sessions: 5000", "--profile", "8b, 32b or 70b", "--speed: NaN", "--duration: -1s"} {
		if code != 1 || !strings.Contains(errs, want) {
			t.Errorf("code %d, no %q in\n%s", code, want, errs)
		}
	}
}

// closing simulates a terminal that is closed once the demo has printed how to try it.
type closing struct{ closed bool }

func (w *closing) Write(p []byte) (int, error) {
	if w.closed {
		return 0, syscall.EIO
	}
	w.closed = bytes.Contains(p, []byte("curl"))
	return len(p), nil
}

// smallArgs runs the smallest possible demo.
var smallArgs = []string{"kvca", "demo", "--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0", "--nodes", "1", "--backends", "1", "--sessions", "1"}

func TestDemoEndsWhenItsOutputFails(t *testing.T) {
	longtest.SkipIfShort(t)
	err := newApp(strings.NewReader(""), new(closing), io.Discard).RunContext(bounded(t), smallArgs)
	if !errors.Is(err, syscall.EIO) {
		t.Errorf("error %v, want the error of the terminal", err)
	}
}

func TestDemoEndsWithItsTerminal(t *testing.T) {
	longtest.SkipIfShort(t)
	heard := make(chan os.Signal, 1)
	signal.Notify(heard, syscall.SIGHUP) // SIGHUP is ignored if the tests were started by nohup
	defer signal.Stop(heard)
	out := interrupter{interrupt: func() {
		if err := syscall.Kill(os.Getpid(), syscall.SIGHUP); err != nil {
			t.Error(err)
		}
	}}
	err := newApp(strings.NewReader(""), &out, io.Discard).RunContext(bounded(t), smallArgs)
	if err != nil || !strings.Contains(out.text.String(), "/\n  status    "+os.Args[0]+" status --admin http") {
		t.Errorf("error %v, output\n%s", err, &out.text)
	}
}

func TestDemoStartedByNohupOutlivesItsTerminal(t *testing.T) {
	signal.Ignore(syscall.SIGHUP)
	defer signal.Reset(syscall.SIGHUP)
	if s := hangup(); len(s) > 0 {
		t.Errorf("it ends with %v, which was to be ignored", s)
	}
}

// gauge returns the value of a node's gauge that has no labels.
func gauge(t *testing.T, n *node.Node, name string) float64 {
	t.Helper()
	families, err := n.Metrics().Gather()
	for _, f := range families {
		if f.GetName() == name {
			return f.GetMetric()[0].GetGauge().GetValue()
		}
	}
	t.Fatalf("no metric %s: %v", name, err)
	return 0
}

func TestQuantilesOverSeveralNodes(t *testing.T) {
	var series []*dto.Metric
	for range 2 {
		reg := prometheus.NewRegistry()
		h := prometheus.NewHistogram(prometheus.HistogramOpts{Name: "h_seconds", Buckets: []float64{1, 2, 4}})
		reg.MustRegister(h)
		for i := range 100 {
			h.Observe(float64(i) / 50) // 51 up to 1, 49 up to 2
		}
		h.Observe(100)
		families, _ := reg.Gather()
		series = append(series, families[0].GetMetric()...)
	}
	l := sumHistograms(series)
	for q, want := range map[float64]float64{0.25: 0.5, 0.5: 1, 0.9: 1.8, 1: 4} {
		if got := l.quantile(q); math.Abs(got-want) > 0.05 {
			t.Errorf("quantile %v is %v, want about %v", q, got, want)
		}
	}
	if l.count != 202 {
		t.Errorf("count %d", l.count)
	}
}

func TestDemoNodesAgreeOnTheirBackends(t *testing.T) {
	longtest.SkipIfShort(t)
	t.Parallel()
	d := demoSettings{listen: demoAny, admin: demoAny, backends: 2, precise: true}
	flags := d.nodeFlags(0, nil)
	flags["alias"] = []string{"best=sim"} // shows when the nodes have compared their settings
	first := run(t, flags)
	run(t, d.nodeFlags(1, []*node.Node{first.Node}))
	var differs string
	first.eventually(t, "compared with its peer", func() bool {
		differs = ""
		for _, m := range first.status(t).Members {
			differs += m.Differs
		}
		return strings.Contains(differs, "alias")
	})
	if want := "alias unset, here best=sim"; differs != want {
		t.Errorf("the nodes differ in %q, want only %q", differs, want)
	}
}
