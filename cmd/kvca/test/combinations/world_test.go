package combinations

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"sync"
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/test/nodetest"
	"kvca/cmd/kvca/test/simtest"
)

// world runs a scenario and records its history.
type world struct {
	*scenario
	t       *testing.T
	network *simtest.Network
	fabric  *engine.Fabric
	client  *http.Client
	began   time.Time
	fleet   []*engineHost
	servers sync.WaitGroup
	salts   sync.Map // maps each cache salt that engines received to its tenant, and each tenant to its salt

	// mu guards what follows, the scenario's settings, and the records that these lists point to.
	mu        sync.Mutex
	gateways  []*gateway // one for each start of a node, the latest last
	requests  []*request // by number
	incidents []*incident
	aborts    []span // the abort commands that succeeded
	usage     usageReading
	// allSettings has each version of the settings.
	allSettings []map[string]any

	// tallyMu guards these. It may be taken under mu.
	tallyMu  sync.Mutex
	tally    tally
	failures map[promise]int
}

// span is a period, measured from the start of the run.
type span struct{ from, to time.Duration }

func (s span) overlaps(o span) bool { return s.from <= o.to && o.from <= s.to }
func (s span) String() string       { return fmt.Sprintf("%.3f to %.3f s", s.from.Seconds(), s.to.Seconds()) }

// widened returns s extended by before at its start and by after at its end.
func (s span) widened(before, after time.Duration) span { return span{s.from - before, s.to + after} }

// forever is the end time of a span that has not ended yet.
const forever = 1000 * time.Hour

// incident is something that keeps an engine or a node from serving.
type incident struct {
	what, host string
	span
}

func (i *incident) String() string { return fmt.Sprintf("%s %s from %v", i.host, i.what, i.span) }

func newWorld(t *testing.T, s *scenario) *world {
	s.stateRoot = t.TempDir()
	w := &world{
		scenario: s, t: t, network: simtest.NewNetwork(s.seed), began: time.Now(),
		fabric: engine.NewFabric(engine.FabricConfig{Protocol: s.protocol}), tally: newTally(), failures: map[promise]int{},
	}
	w.network.SetStreams(s.networkDelay, s.networkDelay/2)
	w.network.SetSource(simtest.MomentSource(s.seed))
	dial := func(ctx context.Context, _, address string) (net.Conn, error) {
		return w.network.Host("client").Dial(ctx, address)
	}
	w.client = &http.Client{Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true, DisableCompression: true}}
	return w
}

// startGap staggers the nodes' starts, so that their timers are not due at the same time. Go would
// fire such timers in random order.
const startGap = 1234567 * time.Nanosecond

// play runs the activities to their end, and then runs all checks.
func (w *world) play() {
	for _, spec := range w.engines {
		e := &engineHost{engineSpec: spec, w: w, host: w.network.Host(spec.id), removed: spec.addedLater}
		e.start()
		e.startProxy()
		w.fleet = append(w.fleet, e)
	}
	w.writeFiles()
	for i := range w.nodes {
		time.Sleep(startGap)
		w.startGateway(i)
	}
	w.awaitReady()
	w.reloadFirstKeys()
	checkBodyBudget := w.watchBodyBudget()
	time.Sleep(spreadTime) // let all nodes learn each other's backends
	var running sync.WaitGroup
	for _, a := range w.activities {
		running.Go(func() { a.run(w, newDice(a.seed, "")) })
	}
	running.Wait()
	w.checkSummary()
	w.readUsage()
	w.checkCacheSizes()
	w.checkRest()
	w.checkFreshRequests()
	w.checkRest()
	checkBodyBudget()
	w.readMetrics()
	w.stopGateways()
	w.checkHistory()
}

func (w *world) close() {
	w.stopGateways()
	for _, e := range w.fleet {
		e.kill()
		e.stopProxy()
	}
	w.network.Close()
	w.servers.Wait()
	time.Sleep(time.Hour) // a goroutine that is left after this fails the test
}

func (w *world) now() time.Duration { return time.Since(w.began) }

func (w *world) must(err error) {
	if err != nil {
		panic(err)
	}
}

// during records an incident for as long as f runs.
func (w *world) during(what, host string, f func()) {
	i := &incident{what, host, span{w.now(), forever}}
	w.locked(func() { w.incidents = append(w.incidents, i) })
	f()
	w.locked(func() { i.to = w.now() })
}

func (w *world) locked(f func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f()
}

// folder is the directory of the nodes' files, which exist only in memory.
var folder = nodetest.Path("") + "/"

func (w *world) address(host string) string { return w.network.Host(host).IP().String() }
