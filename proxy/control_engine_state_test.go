//go:build !race

package proxy

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/backend/dialect"
	"kvca/proxy/status/finding"
)

// statefulEngine accepts adapters and weight updates as vLLM or SGLang does, and loses them when it
// restarts.
type statefulEngine struct {
	*virtualEngine
	owner string

	mu      sync.Mutex
	process engineProcess
	down    bool
}

type engineProcess struct {
	start          time.Time // by the engine's clock; zero if its metrics omit it
	files, version string
	adapters       map[string]string
	tokens         int
}

func (e *statefulEngine) change(f func(*engineProcess)) {
	e.mu.Lock()
	defer e.mu.Unlock()
	f(&e.process)
}

func freshProcess() engineProcess {
	return engineProcess{start: time.Now(), files: "m", version: "default", adapters: map[string]string{}, tokens: 1}
}

// restart keeps the engine down for 30 s. startLine, if not nil, applies the effect of command-line
// flags to the new process.
func (e *statefulEngine) restart(startLine func(*engineProcess)) {
	e.change(func(*engineProcess) { e.down = true })
	time.Sleep(30 * time.Second)
	e.change(func(p *engineProcess) {
		e.down = false
		*p = freshProcess()
		if startLine != nil {
			startLine(p)
		}
	})
	time.Sleep(3 * time.Second)
}

func (e *statefulEngine) cards() (cards []dialect.ModelCard) {
	base := "m"
	if e.owner == "sglang" {
		base = e.process.files
	}
	cards = append(cards, dialect.ModelCard{ID: base, Root: base, OwnedBy: e.owner})
	for _, name := range slices.Sorted(maps.Keys(e.process.adapters)) {
		cards = append(cards, dialect.ModelCard{ID: name, Root: e.process.adapters[name], Parent: base, OwnedBy: e.owner})
	}
	return cards
}

func (e *statefulEngine) handle(w http.ResponseWriter, r *http.Request) {
	var in map[string]any
	json.NewDecoder(r.Body).Decode(&in)
	text := func(member, otherwise string) string {
		if s, ok := in[member].(string); ok {
			return s
		}
		return otherwise
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	p, name := &e.process, text("lora_name", "")
	switch path := strings.TrimPrefix(r.URL.Path, "/v1"); {
	case e.down:
		w.WriteHeader(503)
	case path == "/models":
		json.NewEncoder(w).Encode(map[string]any{"data": e.cards()})
	case path == "/metrics":
		fmt.Fprintf(w, "%s:prompt_tokens_total %d\nprocess_start_time_seconds %d\n", e.owner, p.tokens, max(p.start.Unix(), 0))
	case path == "/chat/completions":
		answersJSON(fmt.Sprintf(`{"choices":[{"message":{"content":"weights %s"},"finish_reason":"stop"}]}`, p.version))(w, r)
	case path == "/model_info":
		fmt.Fprintf(w, `{"model_path":%q,"weight_version":%q}`, p.files, p.version)
	case path == "/weight_info":
		fmt.Fprintf(w, `{"weight_version":%q}`, p.version)
	case path == "/load_lora_adapter" && in["load_inplace"] == true:
		http.Error(w, `{"error":"The adapter's config is broken."}`, 400)
	case path == "/load_lora_adapter" && p.adapters[name] != "":
		http.Error(w, `{"error":"The lora adapter has already been loaded.","success":false}`, 400)
	case path == "/load_lora_adapter":
		p.adapters[name] = text("lora_path", "")
	case path == "/unload_lora_adapter" && p.adapters[name] == "":
		http.Error(w, `{"error":"The lora adapter cannot be found."}`, 404)
	case path == "/unload_lora_adapter":
		delete(p.adapters, name)
	default:
		p.files = text("model_path", p.files)
		p.version = text("weight_version", p.version)
		fmt.Fprint(w, "{}")
	}
}

func (d *diagnosed) addStateful(id, owner string, p engineProcess) *statefulEngine {
	e := &statefulEngine{virtualEngine: d.start(id, nil), owner: owner, process: p}
	e.serve()
	d.register(backend.Config{ID: id})
	return e
}

func (e *statefulEngine) serve() {
	e.answer(e.handle)
	for _, path := range []string{"/health", "/ready", "/v1/models", "/metrics", "/model_info", "/weight_info"} {
		e.route(path, e.handle)
	}
}

// inStatefulFleet runs a test with the engines a and b.
func inStatefulFleet(t *testing.T, name, owner string, test func(d *diagnosed, a, b *statefulEngine)) {
	inDiagnosedFleet(t, owner+"/"+name, func(d *diagnosed) {
		d.openOperatorPorts()
		d.clients.Go(func() { d.proxy.WatchEngineState(d.ctx, nil) })
		a, b := d.addStateful("a", owner, freshProcess()), d.addStateful("b", owner, freshProcess())
		time.Sleep(time.Second)
		test(d, a, b)
	})
}

func (d *diagnosed) order(path, body string) reply {
	return d.request("POST", "http://admin"+path, body)
}

// wantLosses waits for two checks, and then compares the reported state losses with want. Each loss
// is written as "KIND BACKEND".
func (d *diagnosed) wantLosses(want ...string) {
	d.Helper()
	time.Sleep(3 * diagnoseEvery)
	var got []string
	for _, f := range d.status().Findings {
		got = append(got, f.Kind+" "+f.Backend)
	}
	if !slices.Equal(got, want) {
		d.Errorf("the findings are %q, want %q", got, want)
	}
}

const (
	loadPath   = "/v1/load_lora_adapter"
	unloadPath = "/v1/unload_lora_adapter"
	sqlAdapter = `{"lora_name":"sql","lora_path":"/adapters/sql"}`
)

func withSQL(p *engineProcess)    { p.adapters["sql"] = "/adapters/sql/" }
func withoutSQL(p *engineProcess) { delete(p.adapters, "sql") }

func TestLostAdapterIsReportedUntilItIsRepaired(t *testing.T) {
	longtest.SkipIfShort(t)
	for name, repair := range map[string]func(d *diagnosed, a, b *statefulEngine){
		"loaded again": func(d *diagnosed, _, _ *statefulEngine) {
			r := d.order(loadPath, sqlAdapter)
			if !r.has(200, `"unchanged":true`, "nothing at 1 of") || !strings.HasSuffix(r.text, `"success":true,"total_http_workers":2,"total_workers":2,"workers_flushed":0}`+"\n") {
				d.Error(r)
			}
		},
		"loaded directly": func(_ *diagnosed, _, b *statefulEngine) { b.change(withSQL) },
		"started with it": func(_ *diagnosed, _, b *statefulEngine) { b.restart(withSQL) },
		"removed":         func(d *diagnosed, _, _ *statefulEngine) { d.must(d.pool.Remove("b")) },
		"unloaded":        func(d *diagnosed, _, _ *statefulEngine) { d.want(d.order(unloadPath, sqlAdapter), 200) },
		"unloaded when all lack it": func(d *diagnosed, a, _ *statefulEngine) {
			a.restart(nil)
			time.Sleep(2 * time.Minute)
			d.wantLosses("lost_adapter a", "lost_adapter b")
			d.want(d.order(unloadPath, sqlAdapter), 200)
			d.want(d.order(unloadPath, sqlAdapter), 404)
		},
		"unloaded directly": func(d *diagnosed, a, _ *statefulEngine) {
			a.change(withoutSQL)
			d.wantLosses("lost_adapter b")
			time.Sleep(time.Minute)
			a.restart(nil)
		},
	} {
		for _, owner := range []string{"vllm", "sglang"} {
			inStatefulFleet(t, name, owner, func(d *diagnosed, a, b *statefulEngine) {
				d.want(d.order(loadPath, sqlAdapter), 200)
				d.wantLosses()
				b.restart(nil)
				d.wantOnly(finding.LostAdapter, "b", ": sql.")
				if series := `kvca_backend_lost_state{backend="b",kind="adapters"} 1`; !strings.Contains(d.get("/metrics"), series) {
					d.Errorf("the metrics lack %s", series)
				}
				repair(d, a, b)
				d.wantLosses()
			})
		}
	}
}

func TestNewEngineIsCheckedOnlyAgainstUpdatesOfItsOwnModel(t *testing.T) {
	inStatefulFleet(t, "replaced", "vllm", func(d *diagnosed, _, _ *statefulEngine) {
		loading := freshProcess() // starts before the commands, joins the pool after them
		d.want(d.order(loadPath, sqlAdapter), 200)
		d.want(d.order("/update_weights", "{}"), 200)
		d.must(d.pool.Remove("a"))
		d.must(d.pool.Remove("b"))
		d.register(backend.Config{ID: "a"})
		d.addStateful("c", "vllm", loading)
		d.addListing("other", `{"id":"other"}`, chatAnswer)
		d.wantLosses("lost_weights c", "lost_adapter c")
	})
}

func TestAdapterThatAnEngineNeverListsIsNotReportedLost(t *testing.T) {
	inStatefulFleet(t, "behind a proxy", "vllm", func(d *diagnosed, a, b *statefulEngine) {
		a.route(loadPath, status(200))
		b.route(loadPath, status(200))
		d.want(d.order(loadPath, sqlAdapter), 200)
		d.wantLosses()
	})
}

func TestAdapterLostInAnUnnoticedRestartIsNotMistakenForAnUnload(t *testing.T) {
	inStatefulFleet(t, "no sign", "vllm", func(d *diagnosed, a, b *statefulEngine) {
		d.want(d.order(loadPath, sqlAdapter), 200)
		time.Sleep(time.Minute)
		b.change(func(p *engineProcess) { *p = freshProcess() })    // restarts without an outage
		a.restart(func(p *engineProcess) { p.start = time.Time{} }) // its metrics hide the restart
		time.Sleep(2 * time.Minute)
		d.wantLosses("lost_adapter a", "lost_adapter b")
	})
}

func TestAdapterUnloadedAtOneEngineIsStillLostAtTheOther(t *testing.T) {
	inStatefulFleet(t, "directly", "vllm", func(d *diagnosed, a, b *statefulEngine) {
		d.want(d.order(loadPath, sqlAdapter), 200)
		a.change(withoutSQL)
		time.Sleep(2 * time.Minute)
		d.wantLosses()
		b.restart(nil)
		d.wantLosses("lost_adapter b")
		a.route(loadPath, status(500))
		d.want(d.order(loadPath, sqlAdapter), 502)
		d.wantLosses("lost_adapter a")
	})
}

func TestStaleModelListDoesNotReportALostAdapter(t *testing.T) {
	inStatefulFleet(t, "it fails", "vllm", func(d *diagnosed, _, b *statefulEngine) {
		b.route("/v1/models", status(500))
		d.want(d.order(loadPath, sqlAdapter), 200)
		d.wantLosses()
	})
}

func TestLoadFailsWhereTheEngineMayHoldOtherFiles(t *testing.T) {
	inStatefulFleet(t, "one name", "vllm", func(d *diagnosed, a, _ *statefulEngine) {
		a.change(func(p *engineProcess) { p.adapters["sql"] = "/adapters/old" })
		d.want(d.order(loadPath, sqlAdapter), 502, "1 of 2", "from other files")
		d.want(d.order(loadPath, sqlAdapter), 502, "1 of 2", "from other files")
		a.change(withSQL)
		d.want(d.order(loadPath, sqlAdapter), 200, "nothing at 2 of")
		d.want(d.order(loadPath, `{"lora_name":"sql"}`), 400)
		d.want(d.order(loadPath, `{"lora_name":"sql","lora_path":"/adapters/sql","load_inplace":true}`), 400)
	})
}

func TestLostWeightsAreReportedUntilTheyAreRepaired(t *testing.T) {
	longtest.SkipIfShort(t)
	update := func(d *diagnosed) {
		d.want(d.order("/update_weight_version", `{"new_version":"v4"}`), 200)
		d.want(d.order("/update_weights_from_tensor", `{"weight_version":"v5"}`), 200)
		d.want(d.order("/end_weight_update", "{}"), 200)
	}
	version := func(v string) func(*engineProcess) { return func(p *engineProcess) { p.version = v } }
	for name, repair := range map[string]func(d *diagnosed, b *statefulEngine){
		"updated again":    func(d *diagnosed, _ *statefulEngine) { update(d) },
		"updated directly": func(_ *diagnosed, b *statefulEngine) { b.change(version("v6")) },
		"started with it": func(d *diagnosed, b *statefulEngine) {
			d.must(d.pool.Drain("b"))
			b.restart(version("v4"))
			d.wantLosses("lost_weights b")
			b.restart(version("v5"))
		},
		"confirmed": func(d *diagnosed, _ *statefulEngine) {
			d.want(d.order("/update_weight_version", `{"new_version":"v5"}`), 200)
		},
		"reloaded from a path": func(d *diagnosed, _ *statefulEngine) {
			d.want(d.order("/collective_rpc", `{"method":"reload_weights"}`), 200)
			d.wantLosses("lost_weights b")
			d.want(d.order("/collective_rpc", `{"method":"reload_weights","kwargs":{"weights_path":"/ckpt/6"}}`), 200)
		},
	} {
		inStatefulFleet(t, name, "vllm", func(d *diagnosed, _, b *statefulEngine) {
			update(d)
			d.wantLosses()
			b.restart(nil)
			d.wantOnly(finding.LostWeights, "b", "for m:")
			repair(d, b)
			d.wantLosses()
		})
	}
}

func TestLostWeightsAreDetectedDespiteClockSkew(t *testing.T) {
	longtest.SkipIfShort(t)
	for name, clock := range map[string]func(*engineProcess){
		"ahead":  func(p *engineProcess) { p.start = p.start.Add(time.Hour) },
		"behind": func(p *engineProcess) { p.start = p.start.Add(-time.Hour) },
		"untold": func(p *engineProcess) { p.start = time.Time{} },
	} {
		inStatefulFleet(t, name, "vllm", func(d *diagnosed, _, _ *statefulEngine) {
			p := freshProcess()
			p.tokens = 100
			clock(&p)
			c := d.addStateful("c", "vllm", p)
			time.Sleep(time.Second)
			d.want(d.order("/update_weights", "{}"), 200)
			d.wantLosses()
			c.restart(clock)
			d.wantLosses("lost_weights c")
			d.want(d.order("/update_weights", "{}"), 200)
			d.wantLosses()
		})
	}
}

func TestLostWeightsAreDetectedByCounterResets(t *testing.T) {
	inStatefulFleet(t, "no outage", "vllm", func(d *diagnosed, _, _ *statefulEngine) {
		c := d.addStateful("c", "vllm", engineProcess{tokens: 100})
		d.want(d.order("/update_weights", "{}"), 200)
		time.Sleep(time.Minute)
		c.change(func(p *engineProcess) { p.tokens = 1 })
		time.Sleep(20 * time.Second)
		d.wantLosses("lost_weights c")
	})
}

func TestRestartWhileAnEngineIsOutOfThePoolLosesItsWeights(t *testing.T) {
	inStatefulFleet(t, "added again", "vllm", func(d *diagnosed, _, b *statefulEngine) {
		d.want(d.order("/update_weights", "{}"), 200)
		d.must(d.pool.Remove("b"))
		b.restart(nil)
		d.register(backend.Config{ID: "b"})
		d.wantLosses("lost_weights b")
	})
}

// SGLang lists its model under the path of the last update.
func TestLostStateIsFoundWhenUpdatesRenameTheModel(t *testing.T) {
	inStatefulFleet(t, "from disk", "sglang", func(d *diagnosed, _, b *statefulEngine) {
		for _, files := range []string{"/ckpt/100", "/ckpt/200"} {
			d.want(d.order("/update_weights_from_disk", `{"model_path":"`+files+`"}`), 200)
			d.wantLosses()
		}
		d.want(d.order("/load_lora_adapter", sqlAdapter), 200)
		b.restart(nil)
		d.wantLosses("lost_weights b", "lost_adapter b")
		b.restart(func(p *engineProcess) { p.files = "/ckpt/200" })
		d.wantLosses("lost_adapter b")
	})
}

// wantServing checks that only the given engines are in service, as far as their weights are
// concerned.
func (d *diagnosed) wantServing(want ...string) {
	d.Helper()
	var got []string
	for _, s := range d.pool.Status() {
		if s.Reason != "lost_weights" {
			got = append(got, s.ID)
		}
	}
	if !slices.Equal(got, want) {
		d.Errorf("%q are in service, want %q", got, want)
	}
}

func (d *diagnosed) chatWith(model string) reply {
	return d.request("POST", "http://gateway/v1/chat/completions", fmt.Sprintf(`{"model":%q,"messages":[{"role":"user","content":"%v"}]}`, model, time.Now()))
}

const versionFive = `{"weight_version":"v5"}`

func TestRestartedEngineServesNoRequestWithOldWeights(t *testing.T) {
	for _, owner := range []string{"vllm", "sglang"} {
		inStatefulFleet(t, "the last engine", owner, func(d *diagnosed, a, b *statefulEngine) {
			d.must(d.pool.Remove("a"))
			d.want(d.order("/update_weights_from_tensor", versionFive), 200)
			d.want(d.chatWith("m"), 200, "weights v5")
			b.route("/health", status(http.StatusBadGateway))
			b.route("/ready", status(http.StatusBadGateway))
			time.Sleep(10 * time.Second)
			b.change(func(p *engineProcess) { *p = freshProcess() })
			b.route("/health", b.handle)
			b.route("/ready", b.handle)
			for range 100 { // before, during and after its first health check
				d.want(d.chatWith("m"), 503, "current weights")
				time.Sleep(50 * time.Millisecond)
			}
			if s := d.pool.Get("b").Status(); s.Health != "unhealthy" || s.Reason != "lost_weights" || !strings.Contains(s.LastError, "send the update again") {
				d.Errorf("the status is %+v", s)
			}
			d.want(d.order("/update_weights_from_tensor", versionFive), 200)
			d.want(d.chatWith("m"), 200, "weights v5")
		})
	}
}

func TestAddedEnginesWeightsAreCheckedBeforeItsFirstRequest(t *testing.T) {
	for version, status := range map[string]int{"default": 503, "v5": 200} {
		inStatefulFleet(t, version, "vllm", func(d *diagnosed, _, _ *statefulEngine) {
			d.want(d.order("/update_weights", versionFive), 200)
			d.must(d.pool.Drain("a"))
			d.must(d.pool.Drain("b"))
			c := &statefulEngine{virtualEngine: d.start("c", nil), owner: "vllm", process: freshProcess()}
			c.process.version = version
			c.serve()
			d.must(d.pool.Add(backend.Config{ID: "c", URL: "http://c", Models: []string{"m"}}))
			d.want(d.chatWith("m"), status)
		})
	}
}

func TestEngineThatMissesAnUpdateLeavesService(t *testing.T) {
	const fromDisk = `{"model_path":"m"}` // the trainer overwrites the files
	for name, c := range map[string]struct {
		miss    func(d *diagnosed, b *statefulEngine)
		serving []string
	}{
		"it fails a later update": {func(d *diagnosed, b *statefulEngine) {
			b.route("/update_weights_from_disk", status(500))
			d.want(d.order("/update_weights_from_disk", fromDisk), 502)
		}, []string{"a"}},
		"it fails the last part, and takes the finish": {func(d *diagnosed, b *statefulEngine) {
			d.want(d.order("/update_weights_from_tensor", versionFive), 200)
			b.route("/update_weights_from_tensor", status(500))
			d.want(d.order("/update_weights_from_tensor", versionFive), 502)
			d.want(d.order("/end_weight_update", "{}"), 200)
		}, []string{"a"}},
		"it is out of the pool": {func(d *diagnosed, _ *statefulEngine) {
			d.must(d.pool.Remove("b"))
			d.want(d.order("/update_weights_from_disk", fromDisk), 200)
			d.register(backend.Config{ID: "b"})
		}, []string{"a"}},
		"it restarts while another engine still loads": {func(d *diagnosed, b *statefulEngine) {
			slow := d.addStateful("slow", "sglang", freshProcess())
			slow.route("/update_weights_from_tensor", func(http.ResponseWriter, *http.Request) {
				time.Sleep(time.Second)
				b.restart(nil)
			})
			d.want(d.order("/update_weights_from_tensor", "{}"), 200)
		}, []string{"a", "slow"}},
		"it fails under the path of the update before": {func(d *diagnosed, b *statefulEngine) {
			d.want(d.order("/update_weights_from_disk", `{"model_path":"/ckpt/1"}`), 200)
			b.route("/update_weights_from_disk", status(500))
			d.want(d.order("/update_weights_from_disk", `{"model_path":"/ckpt/2"}`), 502)
		}, []string{"a"}},
		"all engines refuse the update": {func(d *diagnosed, b *statefulEngine) {
			d.must(d.pool.Remove("a"))
			b.route("/update_weights_from_disk", status(400))
			d.want(d.order("/update_weights_from_disk", `{"model_path":"/typo"}`), 400)
		}, []string{"b"}},
		"it only misses a label": {func(d *diagnosed, b *statefulEngine) {
			b.route("/update_weight_version", status(500))
			d.want(d.order("/update_weight_version", `{"new_version":"v6"}`), 502)
		}, []string{"a", "b"}},
	} {
		inStatefulFleet(t, name, "sglang", func(d *diagnosed, _, b *statefulEngine) {
			d.want(d.order("/update_weights_from_disk", fromDisk), 200)
			time.Sleep(time.Second)
			c.miss(d, b)
			d.wantServing(c.serving...)
			time.Sleep(time.Minute)
			d.wantServing(c.serving...)
			b.route("/update_weights_from_disk", b.handle)
			d.want(d.order("/update_weights_from_disk", `{"model_path":"/ckpt/9"}`), 200)
			if s := d.pool.Get("b").Status(); s.Health != "healthy" {
				d.Errorf("after the next update, b is %s: %s", s.Health, s.LastError)
			}
		})
	}
}

func TestUpdateForSomeEnginesLeavesTheOthersInService(t *testing.T) {
	inStatefulFleet(t, "by a further name", "vllm", func(d *diagnosed, _, b *statefulEngine) {
		b.route("/v1/models", answersJSON(`{"data":[{"id":"m","owned_by":"vllm"},{"id":"canary","owned_by":"vllm"}]}`))
		time.Sleep(10 * time.Second)
		d.want(d.order("/update_weights?model=canary", "{}"), 200, `"total_workers":1`)
		d.wantServing("a", "b")
		b.restart(nil)
		d.wantServing("a")
	})
	inStatefulFleet(t, "repeated under the first name", "sglang", func(d *diagnosed, _, b *statefulEngine) {
		d.want(d.order("/update_weights_from_disk", `{"model_path":"/ckpt/1"}`), 200)
		b.restart(nil)
		d.wantServing("a")
		d.want(d.order("/update_weights_from_disk?model=m", `{"model_path":"/ckpt/1"}`), 200, `"total_workers":1`)
		d.wantServing("a", "b")
	})
}

func TestForgottenUpdateLetsAFleetRestartWithANewCheckpoint(t *testing.T) {
	inStatefulFleet(t, "both engines", "vllm", func(d *diagnosed, a, b *statefulEngine) {
		d.want(d.order("/update_weights", versionFive), 200)
		a.restart(nil)
		d.wantServing("b")
		served := a.served.Load()
		d.want(d.order("/forget_weight_update", ""), 200, "engines of m now serve")
		if a.served.Load() != served {
			d.Error("an engine has got the gateway's own command")
		}
		d.wantServing("a", "b")
		b.restart(nil)
		d.wantLosses()
		d.want(d.chatWith("m"), 200, "weights default")
		d.want(d.order("/update_weights", versionFive), 200)
		b.restart(nil)
		d.wantServing("a")
	})
}

func TestPausedEngineWithCurrentWeightsStaysALastResort(t *testing.T) {
	inStatefulFleet(t, "as before", "sglang", func(d *diagnosed, a, b *statefulEngine) {
		d.want(d.order("/update_weights_from_tensor", versionFive), 200)
		a.route("/ready", status(503))
		b.route("/ready", status(503))
		time.Sleep(10 * time.Second)
		d.want(d.chatWith("m"), 200, "weights v5")
	})
}
