package probesync_test

import (
	"context"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"os/signal"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"kvca/cmd/kvca/node"
	"kvca/cmd/kvca/node/config"
	"kvca/cmd/kvca/test/nodetest"
	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/state/ring"
)

func TestMain(m *testing.M) {
	signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP) // the first call must be outside the synctest bubble
	m.Run()
}

// engine is a fake vLLM that is busy with other clients' requests. Each engine has its own model.
type engine struct {
	id              string
	host            *simtest.Host
	url             string
	server          *http.Server
	hung            atomic.Bool // its scheduler computes nothing, and its API still answers
	scrapes, probes atomic.Int64
}

func (e *engine) start(t *testing.T) {
	e.host.Restart()
	started := time.Now()
	var tokens atomic.Int64
	e.server = &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		e.probes.Add(1)
		switch r.URL.Path {
		case "/health":
		case "/v1/models":
			fmt.Fprintf(w, `{"data":[{"id":%q,"owned_by":"vllm"}]}`, e.id)
		case "/metrics":
			e.scrapes.Add(1)
			if !e.hung.Load() {
				tokens.Store(time.Since(started).Milliseconds())
			}
			fmt.Fprintf(w, "vllm:num_requests_running 3\nvllm:generation_tokens_total %d\nprocess_start_time_seconds %d\n", tokens.Load(), started.Unix())
		case "/v1/completions":
			_, _ = io.Copy(io.Discard, r.Body)
			if e.hung.Load() {
				<-r.Context().Done()
			}
		default:
			http.NotFound(w, r)
		}
	})}
	var err error
	if e.url, err = nodetest.Serve(e.host, 0, e.server); err != nil {
		t.Error(err)
	}
}

func (e *engine) kill() {
	e.host.Kill()
	e.server.Close()
}

// world has complete nodes in front of engines that the first node owns.
type world struct {
	t       *testing.T
	nodes   []*simtest.Host
	engines []*engine
	client  *http.Client

	mu     sync.Mutex
	logged map[logLine]time.Time // when each line was first logged
}

type logLine struct{ node, message, backend string }

// nodeLog records a node's warnings.
type nodeLog struct {
	*world
	node string
}

func (nodeLog) Enabled(_ context.Context, level slog.Level) bool { return level >= slog.LevelWarn }
func (l nodeLog) WithAttrs([]slog.Attr) slog.Handler             { return l }
func (l nodeLog) WithGroup(string) slog.Handler                  { return l }

func (l nodeLog) Handle(_ context.Context, r slog.Record) error {
	line := logLine{node: l.node, message: r.Message}
	for attr := range r.Attrs {
		if attr.Key == "backend" {
			line.backend = attr.Value.String()
		}
	}
	if strings.Contains(r.Message, "unreadable frame") {
		l.t.Errorf("%s: %s", l.node, r.Message)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.logged[line].IsZero() {
		l.logged[line] = time.Now()
	}
	return nil
}

// inWorld runs a test in virtual time. If shares is false, each node makes all probes itself.
func inWorld(t *testing.T, nodes, engines int, shares bool, test func(w *world)) {
	simtest.Test(t, func(t *testing.T) {
		network := simtest.NewNetwork(1)
		network.SetStreams(time.Millisecond, 0)
		w := &world{t: t, client: &http.Client{Transport: nodetest.NewTransport(network.Host("client"))}, logged: map[logLine]time.Time{}}
		var names []string
		for i := range nodes {
			names = append(names, fmt.Sprint("gw-", i))
			w.nodes = append(w.nodes, network.Host(names[i]))
		}
		var backends []map[string]string
		for i, owners := 0, ring.New(names); len(backends) < engines; i++ {
			if id := fmt.Sprint("gpu-", i); owners.Owner(ring.Key(id)) == names[0] {
				e := &engine{id: id, host: network.Host(id)}
				e.start(t)
				w.engines = append(w.engines, e)
				backends = append(backends, map[string]string{"id": id, "url": e.url})
			}
		}
		ctx, stop := context.WithCancel(t.Context())
		var running sync.WaitGroup
		defer func() {
			stop()
			network.Close()
			running.Wait()
			time.Sleep(time.Minute) // for memberlist's timers
		}()
		for _, host := range w.nodes {
			n := w.openNode(host, backends, shares)
			running.Go(func() { _ = n.Run(ctx) })   // Run may fail because the network is closed
			time.Sleep(123456789 * time.Nanosecond) // so that the nodes' timers differ
		}
		time.Sleep(8 * time.Second)
		test(w)
	})
}

func (w *world) openNode(host *simtest.Host, backends []map[string]string, shares bool) *node.Node {
	file := nodetest.NewConfig(host, w.nodes[0])
	file["backend"] = backends
	file["max_index_bytes"] = "32MiB"
	file["lost_after"] = "12s"
	path := nodetest.WriteFile(host.Name()+".yaml", file)
	n, err := nodetest.Open(node.NewOn, host, path, slog.New(nodeLog{w, host.Name()}), func(s *config.Settings) {
		if !shares {
			s.Pool.OnObservation = func(string, []byte) {}
		}
	})
	if err != nil {
		w.t.Fatal(err)
	}
	return n
}

var clusterSize = flag.Int("nodes", 4, "the nodes of TestClusterScrapesAsOftenAsOneNode")

func TestClusterScrapesAsOftenAsOneNode(t *testing.T) {
	inWorld(t, *clusterSize, 1, true, func(w *world) {
		const seconds = 16
		e := w.engines[0]
		e.scrapes.Store(0)
		e.probes.Store(0)
		time.Sleep(seconds * time.Second)
		scrapes, probes := float64(e.scrapes.Load())/seconds, float64(e.probes.Load())/seconds
		w.t.Logf("%d nodes: %.2f scrapes and %.1f probes a second", *clusterSize, scrapes, probes)
		if scrapes < 0.8 || scrapes > 1.2 || probes > 15 {
			w.t.Error("want about 1 scrape and at most 15 probes")
		}
	})
}

// fault is what happens to an engine, and the warning by which a node shows that it has noticed.
type fault struct {
	name, message string
	cause         func(w *world, e *engine)
	// longest is the longest detection time of eight nodes that each make all probes themselves,
	// measured over 1,200 failures.
	longest time.Duration
}

var faults = []fault{
	{"killed", "backend unhealthy", func(_ *world, e *engine) { e.kill() }, 620 * time.Millisecond},
	{"restarted", "backend restarted", func(w *world, e *engine) { e.kill(); e.start(w.t) }, 1200 * time.Millisecond},
	{"frozen", "backend unhealthy", func(_ *world, e *engine) { e.host.Pause() }, 13070 * time.Millisecond},
	{"hung scheduler", "backend unhealthy", (*world).hangScheduler, 16030 * time.Millisecond},
}

// hangScheduler leaves one request of the last node waiting in the engine.
func (w *world) hangScheduler(e *engine) {
	e.hung.Store(true)
	url := "http://" + w.nodes[len(w.nodes)-1].IP().String() + nodetest.ClientPort + "/v1/completions"
	go func() {
		if resp, err := w.client.Post(url, "application/json", strings.NewReader(`{"prompt":"Hello","model":"`+e.id+`"}`)); err == nil {
			resp.Body.Close()
		}
	}()
}

// timeToNotice lets each engine fail at a different moment within two seconds. It returns how long
// it took until all nodes had noticed: the mean over the engines, and the longest. A frozen owner
// stops as the first engine fails, and need not notice.
func timeToNotice(t *testing.T, f fault, nodes int, shares, freezesOwner bool) (mean, worst time.Duration) {
	const engines = 24
	inWorld(t, nodes, engines, shares, func(w *world) {
		watching := w.nodes
		if freezesOwner {
			w.nodes[0].Pause()
			watching = w.nodes[1:]
		}
		var failedAt []time.Time
		for _, e := range w.engines {
			failedAt = append(failedAt, time.Now())
			f.cause(w, e)
			time.Sleep(2 * time.Second / engines)
		}
		time.Sleep(f.longest + 2*time.Second)
		w.mu.Lock()
		defer w.mu.Unlock()
		var times []time.Duration
		for i, e := range w.engines {
			var last time.Duration
			for _, n := range watching {
				at := w.logged[logLine{n.Name(), f.message, e.id}]
				if at.Before(failedAt[i]) {
					w.t.Errorf("%s has not noticed the failure of %s", n.Name(), e.id)
				}
				last = max(last, at.Sub(failedAt[i]))
			}
			times = append(times, last)
			mean += last / engines
		}
		worst = slices.Max(times)
	})
	return mean, worst
}

// The means are compared within one run, but the worst times are not. Each probe of a frozen engine waits 2 s for its timeout, and the
// timers' jitter decides how many of them come before the second health check. So the worst of 24 engines is about 11 s in one run and
// 13 s in the next, with or without shared probes.
func TestStudyOfTimesToNoticeAFailure(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	const allowed = 500 * time.Millisecond
	for _, f := range faults {
		for _, freezesOwner := range []bool{false, true} {
			ownMean, ownWorst := timeToNotice(t, f, 8, false, freezesOwner)
			mean, worst := timeToNotice(t, f, 8, true, freezesOwner)
			t.Logf("%s, owner frozen %t: mean %.2f s, worst %.2f s; each node for itself: %.2f s, %.2f s",
				f.name, freezesOwner, mean.Seconds(), worst.Seconds(), ownMean.Seconds(), ownWorst.Seconds())
			if mean > ownMean+allowed {
				t.Errorf("%s: want a mean of at most %v", f.name, ownMean+allowed)
			}
			if worst > f.longest+allowed {
				t.Errorf("%s: want a worst time of at most %v", f.name, f.longest+allowed)
			}
		}
	}
}
