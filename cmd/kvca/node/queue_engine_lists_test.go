package node

import (
	"fmt"
	"log/slog"
	"math"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/node/config"
	"kvca/cmd/kvca/test/nodetest"
	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
)

// queueLimit is a setting under which requests are queued, with a load that fills the queue.
type queueLimit struct {
	setting string
	// group is the name by which the nodes choose the scheduler.
	group string
	team  team
	// mostRunning is how many requests an engine may have at once.
	mostRunning int
	// leastCached is the share of all prompt tokens that engines must find in their caches.
	leastCached float64
	// watch is long enough for about ten responses per client.
	watch time.Duration
}

var queueLimits = map[string]queueLimit{
	"number": {
		setting: "max_active: 3", group: "sim", mostRunning: 3, watch: 30 * time.Second,
		team: team{clients: 36, prompt: tokenRange{100, 200}, answer: tokenRange{2, 6}},
	},
	"auto": { // an engine's KV cache holds five of these prompts, and it gets a few more while no other tenant waits
		setting: "max_active: auto", group: "sim\nauto", mostRunning: 10, watch: 60 * time.Second,
		team: team{clients: 48, prompt: tokenRange{5500, 6000}, answer: tokenRange{5, 10}},
	},
	"session-wait": { // a cache holds five of these sessions; all have the same size, because smaller ones would be admitted first
		setting: "session_wait: 4m", group: "\nsessions\nsim", mostRunning: 8, leastCached: 0.6, watch: 90 * time.Second,
		team: team{clients: 48, prompt: tokenRange{5200, 5200}, answer: tokenRange{2, 6}, followUps: 3, namesSessions: true},
	},
}

// countedEngine is an engine that counts its completions.
type countedEngine struct {
	*nodetest.Engine
	backend string // its entry in a node's file

	mu                          sync.Mutex
	served, running, maxRunning int
}

func (e *countedEngine) count(next *engine.Server) http.Handler {
	add := func(n int) {
		e.mu.Lock()
		defer e.mu.Unlock()
		e.running += n
		e.served += max(n, 0)
		e.maxRunning = max(e.maxRunning, e.running)
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/completions") {
			add(1)
			defer add(-1)
		}
		next.ServeHTTP(w, r)
	})
}

// takeCounts returns the counts since the last call.
func (e *countedEngine) takeCounts() (served, maxRunning int) {
	e.mu.Lock()
	defer e.mu.Unlock()
	served, maxRunning = e.served, e.maxRunning
	e.served, e.maxRunning = 0, 0
	return served, maxRunning
}

// unevenCluster has three nodes in front of four engines. The nodes' lists of engines may differ.
type unevenCluster struct {
	*loadedCluster
	limit   queueLimit
	engines []*countedEngine
	// scheduler and other are indexes of nodes.
	scheduler, other int
}

func startUnevenCluster(t *testing.T, v virtualCluster, limit queueLimit) *unevenCluster {
	limit.team.name = "batch"
	limit.team.keepsNode = true
	c := &unevenCluster{loadedCluster: &loadedCluster{virtualCluster: v, workload: workload{teams: []team{limit.team}}}, limit: limit}
	c.common = "queue_wait: 2m\nmax_index_bytes: 8MiB\nkeys_file: " + c.writeKeys(t) + "\n" + limit.setting + "\nbackend:\n"
	for i := range 4 {
		host, e := c.network.Host(fmt.Sprint("e", i)), new(countedEngine)
		var err error
		if e.Engine, err = nodetest.StartEngine(host, nodetest.EngineConfig{ServerConfig: engine.ServerConfig{Profile: slowProfile}, Wrap: e.count}); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(e.Close)
		e.backend = host.Name() + "=" + e.URL
		c.engines = append(c.engines, e)
	}
	for _, name := range []string{"a", "b", "c"} {
		c.nodes = append(c.nodes, c.startWith(t, name, c.backends(0, 1, 2, 3)))
	}
	time.Sleep(5 * time.Second)
	c.scheduler = slices.IndexFunc(c.nodes, func(n *configured) bool { return n.peers.queue.Scheduler(limit.group) == "" })
	c.other = (c.scheduler + 1) % len(c.nodes)
	return c
}

// backends returns the configuration lines that list the given engines.
func (c *unevenCluster) backends(engines ...int) (lines string) {
	for _, i := range engines {
		lines += "- " + c.engines[i].backend + "\n"
	}
	return lines
}

func (c *unevenCluster) startWith(t *testing.T, name, backends string) *configured {
	hosts := c.hostsOf(name)
	newNode := func(s *config.Settings, log *slog.Logger) (*Node, error) { return NewOn(hosts, s, log) }
	return runFileWith(t, c.file(name, c.common+backends), newNode, &http.Transport{DialContext: hosts.Dial})
}

func (c *unevenCluster) restartWith(t *testing.T, node int, backends string) {
	old := c.nodes[node]
	old.Stop()
	if err := simtest.Receive(t, old.Ended); err != nil {
		t.Fatal(err)
	}
	c.nodes[node] = c.startWith(t, old.Name(), backends)
}

func (c *unevenCluster) restartBesideDeadEngine(t *testing.T, node int) {
	c.engines[3].Close()
	c.restartWith(t, node, c.backends(0, 1, 2, 3))
	c.engines = c.engines[:3]
}

func (c *unevenCluster) listEngineThatIsOff(t *testing.T, node int) {
	off := fmt.Sprintf("- {id: off, url: \"http://%s\", models: [sim]}\n", c.network.Host("off").IP())
	c.restartWith(t, node, c.backends(0, 1, 2, 3)+off)
}

// listFurtherModel gives some nodes an additional engine, which is down and serves a second model.
// Those nodes then name the group of both models after the second one, which would make them choose
// a different scheduler.
func (c *unevenCluster) listFurtherModel(t *testing.T, nodes ...int) {
	model := "alpha"
	for c.nodes[c.scheduler].peers.queue.Scheduler(strings.Replace(c.limit.group, "sim", model, 1)) == "" {
		model += "x"
	}
	off := fmt.Sprintf("- {id: off, url: \"http://%s\", models: [sim, %s]}\n", c.network.Host("off").IP(), model)
	for _, node := range nodes {
		c.restartWith(t, node, c.backends(0, 1, 2, 3)+off)
	}
}

// engineFaults are the ways in which nodes can end up with different lists of engines.
var engineFaults = map[string]func(*testing.T, *unevenCluster){
	"none": func(*testing.T, *unevenCluster) {},
	"scheduler restarts beside a dead engine":   func(t *testing.T, c *unevenCluster) { c.restartBesideDeadEngine(t, c.scheduler) },
	"other restarts beside a dead engine":       func(t *testing.T, c *unevenCluster) { c.restartBesideDeadEngine(t, c.other) },
	"scheduler lists an engine that is off":     func(t *testing.T, c *unevenCluster) { c.listEngineThatIsOff(t, c.scheduler) },
	"other lists an engine that is off":         func(t *testing.T, c *unevenCluster) { c.listEngineThatIsOff(t, c.other) },
	"scheduler lacks an engine":                 func(t *testing.T, c *unevenCluster) { c.restartWith(t, c.scheduler, c.backends(1, 2, 3)) },
	"other lacks an engine":                     func(t *testing.T, c *unevenCluster) { c.restartWith(t, c.other, c.backends(1, 2, 3)) },
	"scheduler can't reach an engine":           func(_ *testing.T, c *unevenCluster) { c.cutOff(c.scheduler) },
	"other can't reach an engine":               func(_ *testing.T, c *unevenCluster) { c.cutOff(c.other) },
	"one node alone lists a model of an engine": func(t *testing.T, c *unevenCluster) { c.listFurtherModel(t, c.other) },
	"one node alone lacks a model of an engine": func(t *testing.T, c *unevenCluster) { c.listFurtherModel(t, c.other, c.scheduler) },
	"each node lacks another engine": func(t *testing.T, c *unevenCluster) {
		for node := range c.nodes {
			c.restartWith(t, node, c.backends(slices.Delete([]int{0, 1, 2, 3}, node, node+1)...))
		}
	},
}

func checkOneQueue(t *testing.T, limit, fault string) {
	t.Run(limit+"/"+fault, func(t *testing.T) {
		inVirtualCluster(t, func(t *testing.T, v virtualCluster) {
			c := startUnevenCluster(t, v, queueLimits[limit])
			engineFaults[fault](t, c)
			time.Sleep(5 * time.Second)
			defer c.startClients(t, 1, time.Second)(0)
			time.Sleep(c.limit.watch / 2)
			for _, e := range c.engines {
				e.takeCounts()
			}
			all := c.watch(c.limit.watch)
			all.expectNoFailure(t)
			if found := c.outsideQueue(t, c.other); found != "" {
				t.Errorf("status says %q", found)
			}
			c.expectEvenAnswers(t, all.answers())
			c.expectEnginesBusyWithinLimit(t, all.answers())
		})
	})
}

// outsideQueue returns the problem text of a node's outside_queue finding, or "".
func (c *unevenCluster) outsideQueue(t *testing.T, node int) string {
	for _, f := range (&operatedFleet{T: t}).statusOf(c.nodes[node]).Findings {
		if f.Kind == "outside_queue" {
			return f.Problem
		}
	}
	return ""
}

func (c *unevenCluster) expectEvenAnswers(t *testing.T, all replies) {
	mean := float64(len(all)) / float64(len(c.nodes))
	var byNode []int
	for i := range c.nodes {
		byNode = append(byNode, len(all.ofNode(i)))
	}
	t.Logf("answers by node: %v", byNode)
	if mean < 50 || slices.ContainsFunc(byNode, func(n int) bool { return math.Abs(float64(n)-mean) > 0.2*mean }) {
		t.Errorf("the nodes have %v answers, want many, and each within 20 %% of their mean; the scheduler is node %d", byNode, c.scheduler)
	}
}

func (c *unevenCluster) expectEnginesBusyWithinLimit(t *testing.T, all replies) {
	var served, running []int
	for _, e := range c.engines {
		n, most := e.takeCounts()
		served = append(served, n)
		running = append(running, most)
	}
	cached := 0.0
	for _, r := range all {
		cached += float64(r.Answer.Cached) / all.promptTokens()
	}
	t.Logf("requests by engine: %v, at once: %v, cached: %.2f", served, running, cached)
	if 4*slices.Min(served) < 3*slices.Max(served) {
		t.Errorf("the engines have served %v requests, want none 25 %% below another", served)
	}
	if slices.Max(running) > c.limit.mostRunning || cached < c.limit.leastCached {
		t.Errorf("the engines had %v requests at once, and %.2f of the prompts cached; want at most %d, and at least %.2f",
			running, cached, c.limit.mostRunning, c.limit.leastCached)
	}
}

func TestNodesWithDifferentEnginesShareOneQueue(t *testing.T) {
	checkOneQueue(t, "number", "each node lacks another engine")
}

func TestStudyNodesWithDifferentEnginesShareOneQueue(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	for limit := range queueLimits {
		for fault := range engineFaults {
			checkOneQueue(t, limit, fault)
		}
	}
}

func TestStatusNamesNodesOutsideTheQueueUntilTheyAreBack(t *testing.T) {
	inVirtualCluster(t, func(t *testing.T, v virtualCluster) {
		c := startUnevenCluster(t, v, queueLimits["session-wait"])
		scheduler := c.nodes[c.scheduler]
		reloadWith := func(setting string) {
			scheduler.write(t, c.file(scheduler.Name(), strings.Replace(c.common, c.limit.setting, setting, 1)+c.backends(0, 1, 2, 3)))
			if _, err := scheduler.reloader.reload(); err != nil {
				t.Fatal(err)
			}
		}
		reloadWith("session_wait: 0s")
		defer c.startClients(t, 1, time.Second)(0)
		time.Sleep(25 * time.Second)
		if got, want := c.outsideQueue(t, c.scheduler), "are outside the shared queue: the scheduler, "+scheduler.Name(); !strings.Contains(got, want) {
			t.Errorf("the scheduler's status says %q, want %q", got, want)
		}
		reloadWith(c.limit.setting)
		time.Sleep(20 * time.Second)
		if got := c.outsideQueue(t, c.scheduler); got != "" {
			t.Errorf("after the repair, status says %q", got)
		}
	})
}

func TestDrainingSchedulerStillOrdersQueuedSessions(t *testing.T) {
	inVirtualCluster(t, func(t *testing.T, v virtualCluster) {
		c := startUnevenCluster(t, v, queueLimits["session-wait"])
		c.nodes[c.scheduler].proxy.ReleaseWaiters()
		defer c.startClients(t, 1, time.Second)(0)
		time.Sleep(25 * time.Second)
		if got := c.outsideQueue(t, c.other); got != "" {
			t.Errorf("status says %q", got)
		}
		if got := c.nodes[c.other].router.PlaceCounts("sim"); got.LongestWait < time.Second {
			t.Errorf("the peers hold no turn: %+v", got)
		}
	})
}
