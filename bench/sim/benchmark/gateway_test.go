// Half an hour of simulated traffic would only be slow under the race detector.

//go:build !race

package benchmark

import (
	"flag"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/node"
	"kvca/cmd/kvca/test/nodetest"
	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
)

var fullCaches = flag.Bool("full-caches", false, "give the engines of the tests On70B all of their caches, in place of a quarter")

// site has simulated engines and whole nodes on a network in memory. They end with their test.
type site struct {
	t        *testing.T
	network  *simtest.Network
	backends []string
}

func (s *site) startEngine(profile engine.Profile) {
	host := s.network.Host(fmt.Sprint("gpu-", len(s.backends)))
	e, err := nodetest.StartEngine(host, nodetest.EngineConfig{ServerConfig: engine.ServerConfig{Model: "m", Profile: profile}})
	must(s.t, err)
	s.t.Cleanup(e.Close)
	s.backends = append(s.backends, e.URL)
}

func (s *site) startNode(name string, settings []Setting) (*node.Node, Endpoint) {
	host := s.network.Host(name)
	file := nodetest.NewConfig(host)
	file["backend"] = s.backends
	for _, setting := range settings {
		file[strings.ReplaceAll(setting.Name, "-", "_")] = setting.Value
	}
	n, err := nodetest.Open(node.NewOn, host, nodetest.WriteFile(s.t.Name()+name+".yaml", file), nil, nil)
	must(s.t, err)
	client := &http.Client{Transport: nodetest.NewTransport(host)}
	simtest.StartGateway(s.t, n, client)
	must(s.t, n.WaitReady(s.t.Context(), 1))
	return n, Endpoint{Name: name, URLs: []string{n.ClientURL()}, HTTP: client}
}

// runOn70B compares KVCA with least-request on two engines.
func runOn70B(t *testing.T, l Load, duration time.Duration) *Report {
	s := site{t: t, network: simtest.NewNetwork(1)}
	profile := engine.Profile70B
	if !*fullCaches {
		profile.KVTokens /= 4
	}
	s.startEngine(profile)
	s.startEngine(profile)
	n, ours := s.startNode("kvca", SettingsFor(l.Workload))
	_, theirs := s.startNode("least-request", []Setting{{"policy", "least-request"}})
	b := Benchmark{Model: "m", Load: l, Duration: duration, Sides: [2]Endpoint{ours, theirs}, Log: t.Output()}
	for _, one := range n.Pool().Backends() {
		b.Engines = append(b.Engines, EngineOf(one, b.Model))
	}
	began := time.Now()
	r, err := b.Run(t.Context())
	must(t, err)
	t.Logf("after %v: %s", time.Since(began).Round(time.Second), r.Text())
	if time.Since(began).Seconds() > r.Duration || len(r.RoundRatios) < minRounds {
		t.Errorf("want %d rounds within %v s", minRounds, r.Duration)
	}
	return r
}

func TestStudyFewAgentsRunThroughWholeNodesOn70B(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	simtest.Test(t, func(t *testing.T) {
		r := runOn70B(t, Load{Workload: "agents", Sessions: 3}, 4*time.Minute)
		if r.Verdict == worse || r.Sides[0].Failed+r.Sides[1].Failed > 0 {
			t.Error("want no loss, and no failure")
		}
	})
}

func TestStudyTooManyAgentsGetTheVerdictBetterWithin30MinutesOn70B(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	simtest.Test(t, func(t *testing.T) {
		began := time.Now()
		r := runOn70B(t, Load{Workload: tooManyAgents}, 0)
		if r.Verdict != better || r.Change.Mean > -0.5 || time.Since(began) > 30*time.Minute || len(r.RoundRatios) > 6 || r.Sides[0].Failed+r.Sides[1].Failed > 0 {
			t.Error("want half the time per answer, an early end, and no failure")
		}
	})
}

func TestStudyChatsGoBeforeTheBatchOn70B(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	simtest.Test(t, func(t *testing.T) {
		r := runOn70B(t, Load{Workload: chatsAndBatch}, 10*time.Minute)
		ours, theirs := r.Sides[0], r.Sides[1]
		if *ours.TTFT.P90 > *theirs.TTFT.P90/2 || r.Verdict != better || ours.failedShare()+theirs.failedShare() > 0 {
			t.Error("want the chats' first tokens in half the time, and no failure")
		}
	})
}
