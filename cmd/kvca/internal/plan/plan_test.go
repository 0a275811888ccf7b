package plan

import (
	"bytes"
	"context"
	"math"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"kvca/bench/engine"
	"kvca/bench/sim"
	"kvca/cmd/kvca/internal/recording"
)

// recordOn makes up questions about 100 documents, and times them on four engines of a profile.
func recordOn(t *testing.T, profile engine.Profile) (*recording.Recording, sim.Config) {
	const gap = 125 // ms
	r := &recording.Recording{Model: "m", Fleet: recording.Fleet{Engines: 4, Policy: "cost", GPUTokens: profile.KVTokens}}
	random := rand.New(rand.NewPCG(1, 2))
	for i := range uint64(400) {
		document := random.Uint64N(100)
		units := 10 + document/2
		r.Lines = append(r.Lines, &recording.Line{
			ID: i + 1, Timestamp: int64(gap * i), Input: int(128 * (units + 1)), Output: 20, Units: []recording.Run{{1 + 100*document, units}, {1e6 + i, 1}},
		})
	}
	workload, _ := Trace(r.Lines, 1)
	cfg := sim.Config{Policy: "cost", Backends: 4, Profile: profile, Seed: 7, OnAnswer: func(a sim.Answer) {
		l := r.Lines[a.Arrived.Milliseconds()/gap]
		l.Cached, l.TTFT, l.Duration = a.CachedTokens, 1000*a.TTFT.Seconds(), 1000*a.Duration.Seconds()
	}}
	if _, err := sim.Run(t.Context(), cfg, workload); err != nil {
		t.Fatal(err)
	}
	return r, cfg
}

func mustPlan(t *testing.T, r *recording.Recording, target time.Duration) (*Plan, string) {
	p, err := New(t.Context(), r, engine.Profile32B, target)
	if err != nil {
		t.Fatal(err)
	}
	var text strings.Builder
	p.WriteText(&text)
	return p, text.String()
}

func TestAPlanPredictsWhatWasNotRecorded(t *testing.T) {
	for _, profile := range []engine.Profile{engine.Profile8B, engine.Profile70B} {
		r, truth := recordOn(t, profile)
		p, text := mustPlan(t, r, time.Second)
		kvca, roundRobin := p.Setups[0], p.Setups[1]
		workload, _ := Trace(r.Lines, 1)
		truth.Policy = "round-robin"
		want := (&simulator{ctx: t.Context()}).run(truth, workload).figures()
		if p.Match != "good" || p.Traffic < 1 || kvca.Needed > roundRobin.Needed || math.Abs(roundRobin.Today.TTFTMean/want.TTFTMean-1) > 0.15 {
			t.Errorf("%s: round-robin gives %+v, and the plan %+v:\n%s", profile.Name, want, roundRobin.Today, text)
		}
		for _, point := range kvca.Curve {
			if (point.TTFTP90 <= 1) != (point.Engines >= kvca.Needed) {
				t.Errorf("%d engines are needed, but %+v", kvca.Needed, point)
			}
		}
	}
}

func TestAPlanSaysWhatItCannotTell(t *testing.T) {
	r, _ := recordOn(t, engine.Profile8B)
	r.Fleet.GPUTokens = 0
	for _, l := range r.Lines[300:] { // a stall that no load explains
		l.TTFT, l.Duration = l.TTFT+5000, l.Duration+5000
	}
	p, text := mustPlan(t, r, time.Millisecond)
	for _, words := range []string{"the match is poor", "can't be reached: 32 engines", "cache size is fitted", "misses the target"} {
		if !strings.Contains(text, words) || math.Abs(p.Simulated.HitRate-p.Recorded.HitRate) > 0.03 {
			t.Errorf("want %q, and the recorded hit rate:\n%s", words, text)
		}
	}
}

func TestAModelsNameStaysTextInABrowser(t *testing.T) {
	if _, err := exec.LookPath("chromium"); err != nil {
		t.Skip("no Chromium is installed")
	}
	name := `</title><img src=x onerror="document.write(1)">`
	p := &Plan{Model: name, Notes: []string{name}, Target: 1, Setups: []Setup{{Curve: []Point{{1, Figures{TTFTP90: 2}}}}}}
	var page bytes.Buffer
	path := filepath.Join(t.TempDir(), "plan.html")
	if p.WriteHTML(&page) != nil || os.WriteFile(path, page.Bytes(), 0o600) != nil {
		t.Fatal("the page was not written")
	}
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	dom, err := exec.CommandContext(ctx, "chromium", "--headless", "--no-sandbox", "--disable-gpu", "--disable-background-networking",
		"--host-resolver-rules=MAP * ~NOTFOUND", "--dump-dom", "file://"+path).Output()
	if err != nil || bytes.Contains(dom, []byte("<img")) || bytes.Count(dom, []byte("&lt;img src=x")) != 3 || !bytes.Contains(dom, []byte("<circle")) {
		t.Errorf("error %v, and the document:\n%s", err, dom)
	}
}
