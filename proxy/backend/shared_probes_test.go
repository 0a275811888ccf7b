package backend

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"kvca/proxy/backend/dialect"
	"kvca/proxy/backend/observation"
	"kvca/proxy/backend/upstream"
)

func TestProbesHardlyGrowWithTheNodes(t *testing.T) {
	for _, size := range []int{1, 16, 64} {
		inProbingCluster(t, size, nil, func(c *probingCluster) {
			c.wantRates(map[string]float64{"/metrics": 1.1, "/v1/models": 0.25, "": 11})
			c.wantGauge(1300 * time.Millisecond)
			c.wantVoids(0)
		})
	}
}

func TestNodesTakeTurnsAtTheirHealthChecks(t *testing.T) {
	inProbingCluster(t, 8, nil, func(c *probingCluster) {
		last, longest := time.Now(), time.Duration(0)
		c.engine.set(func() {
			c.engine.pages["/health"] = func() (int, string) {
				longest = max(longest, time.Since(last))
				last = time.Now()
				return 200, ""
			}
		})
		c.wantRates(map[string]float64{"/health": 4.2})
		c.engine.set(func() {
			if longest > 500*time.Millisecond {
				c.t.Errorf("no node has checked the engine for %v, want at most 0.5 s", longest)
			}
		})
	})
}

func TestNonStreamingRequestsAddFewProbes(t *testing.T) {
	for _, gap := range []time.Duration{3 * time.Second, 10 * time.Second, time.Minute} {
		inProbingCluster(t, 64, nil, func(c *probingCluster) {
			c.engine.set(func() { c.engine.pages["/v1/chat/completions"] = page(0, "") })
			ctx, cancel := context.WithCancel(c.t.Context())
			var clients sync.WaitGroup
			for _, n := range c.nodes {
				clients.Go(func() {
					for ctx.Err() == nil {
						clients.Go(func() { _, _ = post(ctx, n.Backend) })
						select {
						case <-ctx.Done():
						case <-time.After(gap):
						}
					}
				})
			}
			time.Sleep(5 * time.Second)
			rates := c.engine.rates()
			c.t.Logf("a request each %v at each node, a second: %v", gap, rates)
			if probes := rates[""] - rates["/v1/chat/completions"]; probes > 15 || rates["/v1/models"] > 0.25 {
				c.t.Errorf("%.1f probes a second, want at most 15, and no pings among them", probes)
			}
			cancel()
			clients.Wait()
		})
	}
}

func TestResponsesReplaceANodesOwnHealthChecks(t *testing.T) {
	inProbingCluster(t, 8, nil, func(c *probingCluster) {
		var clients sync.WaitGroup
		for _, n := range c.nodes {
			clients.Go(func() {
				for range 40 {
					_, _ = post(c.t.Context(), n.Backend)
					time.Sleep(time.Second)
				}
			})
		}
		c.wantRates(map[string]float64{"/health": 0.6})
		clients.Wait()
	})
}

func TestOneNodeReplacesAScraperThatIsLost(t *testing.T) {
	for name, lose := range map[string]func(*probingNode){
		"frozen":  func(n *probingNode) { n.frozen.Store(true); n.cutOff.Store(true) },
		"cut off": func(n *probingNode) { n.cutOff.Store(true) },
	} {
		t.Run(name, func(t *testing.T) {
			inProbingCluster(t, 16, nil, func(c *probingCluster) {
				lose(c.nodes[0])
				c.nodes = c.nodes[1:]
				c.engine.set(func() { clear(c.engine.hits) })
				c.wantGauge(1500 * time.Millisecond)
				c.engine.set(func() {
					if n := c.engine.hits["/metrics"]; n != 1 {
						c.t.Errorf("%d nodes have stepped in, want 1", n)
					}
				})
				c.wantRates(map[string]float64{"/metrics": 1.1, "/v1/models": 0.25})
				c.await("health", 0, c.nodes, isInService)
			})
		})
	}
}

func TestNodeFindsThatItAloneCannotReachAnEngine(t *testing.T) {
	const twoChecks = 4700 * time.Millisecond // two checks that time out
	for name, test := range map[string]struct {
		size     int
		asks     bool
		firstDue time.Duration
	}{
		"as one node would":          {8, false, 2300 * time.Millisecond},
		"with a request among 64":    {64, true, 2300 * time.Millisecond},
		"later without any among 64": {64, false, 10100 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			inProbingCluster(t, test.size, nil, func(c *probingCluster) {
				reaching, lone := c.nodes[:test.size/2], c.nodes[test.size/2:]
				ctx, cancel := context.WithCancel(c.t.Context())
				var clients sync.WaitGroup
				for _, n := range lone {
					n.cutOff.Store(true)
					if test.asks {
						clients.Go(func() { _, _ = post(ctx, n.Backend) })
					}
				}
				defer clients.Wait()
				defer cancel()
				c.await("the outage", test.firstDue+twoChecks, lone, isOutOfService)
				c.await("health", 0, reaching, isInService)
				lone[0].cutOff.Store(false)
				c.await("the return", 5*time.Second, lone[:1], isInService)
			})
		})
	}
}

func TestAllOf64NodesDetectAFailedEngineAsFastAsOne(t *testing.T) {
	for _, test := range []struct {
		status int
		limit  time.Duration
	}{{503, 5 * time.Second}, {0, 7300 * time.Millisecond}} {
		inProbingCluster(t, 64, nil, func(c *probingCluster) {
			for _, n := range c.nodes {
				n.ReportBegin() // a response excuses only the next failed check
			}
			time.Sleep(2500 * time.Millisecond)
			c.engine.set(func() { c.engine.pages["/health"] = page(test.status, "") })
			c.await("the outage", test.limit, c.nodes, isOutOfService)
		})
	}
}

func TestEngineThatSleepsOrLoadsIsProbedByOneNode(t *testing.T) {
	for name, change := range map[string]func(e *probedEngine){
		"asleep":  func(e *probedEngine) { e.further = "vllm:engine_sleep_state{sleep_state=\"awake\"} 0\n" },
		"loading": func(e *probedEngine) { e.pages["/health"] = page(503, "") },
	} {
		t.Run(name, func(t *testing.T) {
			inProbingCluster(t, 32, nil, func(c *probingCluster) {
				c.engine.set(func() { change(c.engine) })
				c.await("the outage", map[string]time.Duration{"asleep": 1300 * time.Millisecond, "loading": 5 * time.Second}[name], c.nodes, isOutOfService)
				time.Sleep(3 * time.Second)
				c.wantRates(map[string]float64{"/metrics": 1.1, "/v1/models": 1.1, "": 12})
				c.await("the outage", 0, c.nodes, isOutOfService)
				c.engine.set(func() {
					c.engine.further = ""
					c.engine.pages["/health"] = page(200, "")
				})
				c.await("the return", 5*time.Second, c.nodes, isInService) // as the manual promises
			})
		})
	}
}

func TestMetricsThatFailAreReadByOneNode(t *testing.T) {
	for _, status := range []int{500, 404, 0} {
		inProbingCluster(t, 16, nil, func(c *probingCluster) {
			for _, n := range c.nodes {
				n.slots.setActive("e", 1)
			}
			c.engine.set(func() { c.engine.pages["/metrics"] = page(status, "") })
			c.await("no gauges", 15*time.Second, c.nodes, func(n *probingNode) bool { return !n.load().Known })
			c.wantRates(map[string]float64{"/metrics": 1.1})
			c.await("health", 0, c.nodes, isInService)
			c.engine.set(func() { c.engine.pages["/metrics"] = c.engine.metrics })
			c.wantGauge(3500 * time.Millisecond)
		})
	}
}

func TestIdleEngineIsReadSoonWhenItHasWorkAgain(t *testing.T) {
	inProbingCluster(t, 16, func(e *probedEngine, _ int, _ *Config) { e.running = 0 }, func(c *probingCluster) {
		time.Sleep(20 * time.Second)
		c.wantRates(map[string]float64{"/metrics": 0.1})
		c.engine.set(func() { clear(c.engine.hits) })
		for _, n := range c.nodes {
			n.slots.setActive("e", 1)
		}
		c.wantGauge(2800 * time.Millisecond)
		c.engine.set(func() {
			if n := c.engine.hits["/metrics"]; n != 1 {
				c.t.Errorf("%d scrapes, want 1", n)
			}
		})
	})
}

func TestAllNodesFindARestartByTheirOwnScrape(t *testing.T) {
	for _, tellsStart := range []bool{false, true} {
		start := func(e *probedEngine) {
			e.began = time.Now()
			if tellsStart {
				e.further = fmt.Sprintf("process_start_time_seconds %d\n", e.began.Unix())
			}
		}
		inProbingCluster(t, 16, func(e *probedEngine, _ int, _ *Config) { start(e) }, func(c *probingCluster) {
			c.engine.set(func() { start(c.engine) })
			c.await("the restart", 1300*time.Millisecond, c.nodes, func(n *probingNode) bool { return n.slots.voided("e") > 0 })
			c.wantRates(map[string]float64{"/metrics": 1.1})
			c.wantVoids(1)
		})
	}
}

// tell gives the node the scrape s once a second, as if from a peer.
func (n *probingNode) tell(times int, s observation.Scrape) {
	o := observation.Observation{Kind: observation.Metrics, Address: n.addressHash(), Next: time.Second, Scrape: s}
	for range times {
		_ = n.pool.TakeObservation("e", PeerObservation{Body: o.Append(nil), Place: 1, Nodes: 2})
		time.Sleep(time.Second)
	}
}

func TestPeersScrapeCannotTriggerARestartSleepOrFailure(t *testing.T) {
	for name, s := range map[string]observation.Scrape{
		"overtaken":  {Status: 200, Load: dialect.Load{Known: true, Work: 1}},
		"asleep":     {Status: 200, Load: dialect.Load{Known: true, Work: 1e9, Counters: dialect.Counters{Generated: 1e9}, Asleep: true}},
		"failed":     {Status: 500},
		"no metrics": {Status: 404},
	} {
		t.Run(name, func(t *testing.T) {
			inProbingCluster(t, 1, nil, func(c *probingCluster) {
				n := c.nodes[0]
				n.tell(10, s)
				c.wantVoids(0)
				if !isInService(n) || n.load().Running != 3 || n.count.probeFailures.Load()+n.count.scrapeFailures.Load() > 0 {
					c.t.Errorf("the node is %v with the load %+v, or has counted a failure", n.facts.Standing(), n.load())
				}
			})
		})
	}
}

func TestPeerThatReachesAnotherAPIProcessCausesNoFalseRestart(t *testing.T) {
	inProbingCluster(t, 1, func(e *probedEngine, _ int, _ *Config) { e.further = "process_start_time_seconds 1000\n" }, func(c *probingCluster) {
		c.nodes[0].tell(5, observation.Scrape{Status: 200, Load: dialect.Load{Known: true, Running: 8, Start: 1002}})
		c.wantVoids(0)
		if got := c.nodes[0].load().Running; got != 8 {
			c.t.Errorf("%v requests run, want the peer's 8", got)
		}
	})
}

func TestBypassUsesTheSendersReservationsAndScrapesAreRateLimited(t *testing.T) {
	inProbingCluster(t, 1, func(e *probedEngine, _ int, _ *Config) { e.began = time.Now().Add(time.Hour) }, func(c *probingCluster) {
		n := c.nodes[0]
		s := observation.Scrape{Status: 200, Booked: 6, Load: dialect.Load{Known: true, Running: 8}}
		n.tell(3, s)
		if got := n.facts.Bypass(); got != 2 {
			c.t.Errorf("a bypass of %d, want 2", got)
		}
		for _, running := range []float64{9, 10} {
			s.Load.Running = running
			go n.tell(1, s)
			time.Sleep(100 * time.Millisecond)
		}
		if got := n.load().Running; got != 9 {
			c.t.Errorf("%v requests run, want the 9 of the first reading", got)
		}
		time.Sleep(time.Second)
	})
}

func TestRanksAndAdaptersReachAllNodes(t *testing.T) {
	inProbingCluster(t, 16, nil, func(c *probingCluster) {
		c.engine.set(func() {
			c.engine.adapters = []string{"sql"}
			c.engine.further = "vllm:num_requests_running{engine=\"1\"} 5\n" + `vllm:lora_requests_info{max_lora="2",running_lora_adapters="sql"} 1` + "\n"
		})
		c.await("ranks and adapters in use", 1300*time.Millisecond, c.nodes, func(n *probingNode) bool {
			return n.facts.Ranks() == 2 && slices.Equal(n.load().LoRA, []string{"sql"})
		})
		c.await("the adapter", modelsInterval*11/10+leastModelsGap, c.nodes, func(n *probingNode) bool { return slices.Contains(n.Reported().Models.Names(), "sql") })
		time.Sleep(10 * time.Second)
		c.wantRates(map[string]float64{"/metrics": 1.1, "/v1/models": 0.25})
		c.await("a recent list", 0, c.nodes, func(n *probingNode) bool { return time.Since(n.Reported().Inventory().ListedAt) < 7*time.Second })
		c.engine.set(func() { c.engine.adapters = nil })
		c.await("the unload", 6100*time.Millisecond, c.nodes, func(n *probingNode) bool { return len(n.Reported().Inventory().Unloaded) == 1 })
	})
}

func TestOllamasLoadedModelsReachAllNodes(t *testing.T) {
	loaded := []string{`{"name":"a:latest"}`}
	ollama := func(e *probedEngine, _ int, _ *Config) {
		e.pages = map[string]func() (int, string){
			"/v1/models": page(200, `{"data":[{"id":"a:latest","owned_by":"library"},{"id":"b:latest","owned_by":"library"}]}`),
			"/api/ps": func() (int, string) {
				slices.Reverse(loaded)
				return 200, `{"models":[` + strings.Join(loaded, ",") + `]}`
			},
		}
	}
	hasLoaded := func(names int) func(*probingNode) bool {
		return func(n *probingNode) bool {
			return len(n.Reported().Properties.Capacity.Loaded.Value) == names
		}
	}
	inProbingCluster(t, 16, ollama, func(c *probingCluster) {
		c.engine.set(func() { loaded = append(loaded, `{"name":"b:latest"}`) })
		c.await("the second model", 6600*time.Millisecond, c.nodes, hasLoaded(2))
		// Each node reads the changed model list, and several scrape the metrics a second time.
		time.Sleep(noMetricsRetry + 10*time.Second)
		c.wantRates(map[string]float64{"/api/ps": 0.25, "/metrics": 0.1})
		if err := c.nodes[15].pool.Change(Config{ID: "e", URL: "http://e:80", Models: []string{"a"}}); err != nil {
			c.t.Fatal(err)
		}
		c.await("a name that one node has been given", 6600*time.Millisecond, c.nodes[15:], hasLoaded(3))
	})
}

func TestClusterLetsLlamaCppSleep(t *testing.T) {
	llama := func(e *probedEngine, _ int, _ *Config) {
		e.pages["/v1/models"] = page(200, `{"data":[{"id":"m","owned_by":"llamacpp"}]}`)
		e.pages["/props"] = page(200, `{"total_slots":2,"is_sleeping":false}`)
		e.pages["/metrics"] = page(200, "llamacpp:requests_processing 0\n")
	}
	inProbingCluster(t, 16, llama, func(c *probingCluster) {
		c.wantRates(map[string]float64{"/props": 0.25, "/metrics": 0})
	})
}

func TestEachURLOfABackendHasItsOwnScraper(t *testing.T) {
	twoURLs := func(_ *probedEngine, node int, c *Config) { c.URL = fmt.Sprintf("http://e%d:80", node%2) }
	inProbingCluster(t, 8, twoURLs, func(c *probingCluster) {
		if rate := c.engine.rates()["/metrics"]; rate < 1.7 || rate > 2.2 {
			c.t.Errorf("%.2f scrapes a second, want 2", rate)
		}
	})
}

func TestNodeFindsThatOnlyItsKeyIsRefused(t *testing.T) {
	keys := func(_ *probedEngine, node int, c *Config) { c.APIKey = []string{"new", "old"}[node/48] }
	inProbingCluster(t, 64, keys, func(c *probingCluster) {
		reason := func(n *probingNode) string {
			n.mu.Lock()
			defer n.mu.Unlock()
			return n.cond.Reason()
		}
		c.wantRates(map[string]float64{"/metrics": 1.1, "/v1/models": 0.5})
		c.engine.set(func() { c.engine.key = "new" })
		c.await("the refusal", 6100*time.Millisecond, c.nodes[48:], func(n *probingNode) bool { return reason(n) == "key_refused" })
		c.await("no refusal", 0, c.nodes[:48], func(n *probingNode) bool { return reason(n) == "" })
	})
}

func TestSuspectedHangAndMissingModelNeedTheNodesOwnProbes(t *testing.T) {
	inProbingCluster(t, 1, nil, func(c *probingCluster) {
		n := c.nodes[0]
		ahead := observation.Scrape{Status: 200, Load: dialect.Load{Known: true, Work: 1e9, Counters: dialect.Counters{Generated: 1e9}}}
		n.inbox.suspected.Store(true) // like Suspect, before the watcher has woken up
		c.engine.set(func() { clear(c.engine.hits) })
		for range 4 {
			go n.tell(1, ahead)
			time.Sleep(350 * time.Millisecond)
		}
		c.engine.set(func() {
			if c.engine.hits["/metrics"] == 0 {
				c.t.Error("a peer's reading has replaced the node's own")
			}
		})
	})
	inProbingCluster(t, 16, nil, func(c *probingCluster) {
		n := c.nodes[15]
		for range 12 {
			n.ReportMissingModel("m")
			c.await("its own list", 1200*time.Millisecond, c.nodes[15:], func(n *probingNode) bool { return len(n.Reported().Models.Names()) == 1 })
		}
	})
}

func TestAllNodesFindTheEndOfAPause(t *testing.T) {
	inProbingCluster(t, 64, nil, func(c *probingCluster) {
		c.engine.set(func() { c.engine.pages["/is_paused"] = page(200, `{"is_paused":true}`) })
		for _, n := range c.nodes {
			n.SuspectPause()
		}
		c.await("the pause", time.Second, c.nodes, isOutOfService)
		time.Sleep(10 * time.Second)
		c.engine.set(func() { c.engine.pages["/is_paused"] = page(200, `{"is_paused":false}`) })
		c.await("its end", 3*time.Second, c.nodes, isInService)
	})
}

func TestPeersGoodChecksDoNotOverrideANodesOwnSignsOfFailure(t *testing.T) {
	for name, doubt := range map[string]func(*probingNode){
		"a hint":           func(n *probingNode) { n.pool.Probe("e") },
		"a failed request": func(n *probingNode) { n.ReportEnd(upstream.BadStatus, Origin{Prompt: 1}, nil) },
	} {
		t.Run(name, func(t *testing.T) {
			inProbingCluster(t, 64, nil, func(c *probingCluster) {
				for _, n := range c.nodes[32:] {
					n.cutOff.Store(true)
					doubt(n)
				}
				c.await("the outage", 7*time.Second, c.nodes[32:], isOutOfService)
			})
		})
	}
}

func TestRequestOnABrokenNetworkPathFailsDespitePeersGoodChecks(t *testing.T) {
	inProbingCluster(t, 2, nil, func(c *probingCluster) {
		n := c.nodes[1]
		n.cutOff.Store(true)
		ctx, cancel := context.WithTimeout(c.t.Context(), 50*time.Second)
		defer cancel()
		if _, err := post(ctx, n.Backend); !errors.Is(err, upstream.ErrLost) {
			c.t.Errorf("got %v, want %v", err, upstream.ErrLost)
		}
	})
}

func TestHungSchedulerIsCheckedOnEachScrapeFromAPeer(t *testing.T) {
	inProbingCluster(t, 64, nil, func(c *probingCluster) {
		c.engine.set(func() {
			c.engine.pages["/metrics"] = page(c.engine.metrics())
			c.engine.pages["/v1/completions"] = page(0, "")
		})
		time.Sleep(2 * time.Second)
		for _, n := range c.nodes {
			n.pool.Suspect("e")
		}
		c.await("the hang", 6500*time.Millisecond, c.nodes, isOutOfService)
	})
}

func TestOutdatedTestRequestDoesNotDelayHangDetection(t *testing.T) {
	inProbingCluster(t, 3, nil, func(c *probingCluster) {
		c.engine.set(func() {
			c.engine.pages["/metrics"] = page(c.engine.metrics())
			c.engine.pages["/v1/completions"] = page(0, "")
		})
		for range 2 {
			time.Sleep(2 * time.Second)
			for _, n := range c.nodes {
				n.pool.Get("e").client.MarkProgress() // as when a client leaves, and the engine frees its cache
				n.pool.Suspect("e")
			}
		}
		c.await("the hang", 6500*time.Millisecond, c.nodes, isOutOfService)
	})
}
