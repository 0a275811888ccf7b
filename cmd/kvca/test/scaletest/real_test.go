package scaletest

import (
	"flag"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"strconv"
	"testing"
	"time"

	"kvca/bench/lab/testbed"
	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/test/nodetest"
	"kvca/cmd/kvca/test/simtest"
)

var binaryFile = flag.String("kvca", "", "the path of the real binary")

func TestScaleRealSchedulerCostsTheSameOnManyEngines(t *testing.T) {
	skipUnlessLarge(t)
	microseconds := func(engines int) float64 {
		s := slowedDown(chatsBesideAgents(1, engines), time.Duration(engines/fewEngines))
		s.Binary = *binaryFile
		f := play(t, s)[0]
		answers := f.Loads[agents].Answers + f.Loads[chats].Answers
		took := f.Busy * realPhase.Seconds() / answers * 1e6
		fmt.Printf("%9s %.0f answers a second, each scheduled in %.0f µs\n", "", answers/realPhase.Seconds(), took)
		return took
	}
	few := microseconds(fewEngines)
	many := microseconds(8 * fewEngines)
	printGoal(many/few, 2, "scheduling a request takes %.1f times as long on eight times the engines; at most 2", many/few)
}

// realPhase is how long a real node is measured.
const realPhase = 30 * time.Second

// slowedDown slows engines and clients down by factor, so that a fleet that is factor times larger
// has the same request rate.
func slowedDown(s scenario, factor time.Duration) scenario {
	s.Slowness = factor
	s.Ramp *= factor
	s.Phases = []phase{{Duration: 10 * time.Second * factor}, {Name: "steady", Duration: realPhase}}
	for i := range s.Loads {
		s.Loads[i].Rate /= float64(factor)
		s.Loads[i].Pause *= factor
	}
	return s
}

// newRealWorld runs one real node and the engines on loopback. The caller must kill the node.
func newRealWorld(t *testing.T, s scenario) (*world, *testbed.Child) {
	w := &world{scenario: s, client: &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 16384}}}
	var backends []map[string]string
	for i := range s.Engines {
		e := &nodetest.Engine{Server: engine.NewServer(s.engineConfig(i))}
		e.Start(t.Context())
		w.engines = append(w.engines, e)
		backends = append(backends, map[string]string{"id": strconv.Itoa(i), "url": httptest.NewServer(w.countProbes(e.Server)).URL})
	}
	ports := must(testbed.FreePorts(2))
	g := &gateway{clients: fmt.Sprint("127.0.0.1:", ports[0]), admin: fmt.Sprint("127.0.0.1:", ports[1])}
	w.gateways = []*gateway{g}
	write := func(name, text string) string { return simtest.WriteFile(t, name, text) }
	file := s.sharedConfig(backends, write)
	file["listen"], file["admin"], file["gossip"] = g.clients, g.admin, "off"
	spec := testbed.ChildSpec{Name: "kvca", Dir: t.TempDir(), Args: []string{s.Binary, "serve", "--config", write("kvca.yaml", file.YAML())}}
	child := must(testbed.StartChild(t.Context(), spec))
	time.Sleep(settleTime)
	w.began = time.Now()
	if *profileFile != "" {
		time.AfterFunc(s.Phases[0].Duration, func() {
			os.WriteFile(*profileFile, []byte(w.admin(g, fmt.Sprint("/debug/pprof/profile?seconds=", realPhase.Seconds()-1))), 0o644)
		})
	}
	return w, child
}
