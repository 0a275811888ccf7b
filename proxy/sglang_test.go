package proxy

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/backend/health"
)

// sglangPaths has the path of each API, by its name in SGLang's recorded answers.
var sglangPaths = map[string]string{
	"chat": chatPath, "comp": "/v1/completions", "resp": "/v1/responses", "msg": "/v1/messages", "gen": "/generate",
}

// recordedAnswer is what a real SGLang has answered.
type recordedAnswer struct {
	Status int
	Body   string
}

// recordedAnswers reads a file of answers. Their names begin with the API, and with whole or stream.
func recordedAnswers(t *testing.T, file string) (answers map[string]recordedAnswer) {
	text, err := os.ReadFile("backend/dialect/testdata/sglang/" + file)
	if err == nil {
		err = json.Unmarshal(text, &answers)
	}
	if err != nil || len(answers) < 2*len(sglangPaths) {
		t.Fatalf("%s has %d answers: %v", file, len(answers), err)
	}
	return answers
}

func (a recordedAnswer) serve(w http.ResponseWriter, r *http.Request) {
	io.Copy(io.Discard, r.Body)
	w.Header().Set("Content-Type", "application/json")
	if a.Status == http.StatusOK {
		w.Header().Set("Content-Type", "text/event-stream")
	}
	w.WriteHeader(a.Status)
	io.WriteString(w, a.Body)
}

// instead is serve as a fault of a splitRig.
func (a recordedAnswer) instead(w http.ResponseWriter, r *http.Request, _ http.Handler) {
	a.serve(w, r)
}

// asLostTransfer turns a refusal for a full queue into the failure that has the same shape.
func (a recordedAnswer) asLostTransfer() recordedAnswer {
	if a.Status == http.StatusServiceUnavailable {
		a.Status = http.StatusInternalServerError
	}
	lost := strings.NewReplacer("503", "500", "overloaded_error", "api_error", "The request queue is full.", "Decode handshake failed")
	return recordedAnswer{a.Status, lost.Replace(a.Body)}
}

// sglangRequest returns the path and a body for a recorded answer's name.
func sglangRequest(name string, seed int) (path, body string) {
	api, _, _ := strings.Cut(name, " ")
	text := long(seed, 2000)
	request := map[string]any{"model": "m", "stream": strings.Contains(name, "stream")}
	switch api {
	case "chat", "msg":
		request["max_tokens"] = 4
		request["messages"] = []map[string]string{{"role": "user", "content": text}}
	default:
		request[map[string]string{"comp": "prompt", "resp": "input", "gen": "text"}[api]] = text
	}
	encoded, _ := json.Marshal(request)
	return sglangPaths[api], string(encoded)
}

// addOwnedEngine adds an engine whose model list has this owner, and waits until it is in service.
func (g *rig) addOwnedEngine(c backend.Config, owner, model string) *testEngine {
	e := g.startEngine(c, &testEngine{id: c.ID, model: model, owner: owner})
	g.waitReady()
	return e
}

func (g *rig) addSGLang(id string) *testEngine {
	return g.addOwnedEngine(backend.Config{ID: id}, "sglang", "m")
}

func (g *rig) wantNoFailure(id string) {
	g.Helper()
	g.atRest()
	if s := g.pool.Get(id).Status(); s.Breaker != "closed" || s.Reason != "" {
		g.Errorf("%s has the breaker %s and the reason %q, want it to count as well", id, s.Breaker, s.Reason)
	}
}

func TestBusySGLangFailsNoRequestBesideAFreeOne(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, file := range []string{"full_queue.json", "waiting_timeout.json"} {
		for name, refusal := range recordedAnswers(t, file) {
			t.Run(file+" "+name, func(t *testing.T) {
				g := newRig(t, 0)
				busy := g.addSGLang("busy")
				busy.answer(refusal.serve)
				g.addSGLang("free")
				for seed := 0; seed < 200 && busy.served.Load() < 3; seed++ {
					path, body := sglangRequest(name, seed)
					if text := g.expect(200, path, body); !strings.Contains(text, "fine") {
						t.Fatalf("the client got %s", text)
					}
					g.atRest()
				}
				if busy.served.Load() < 3 {
					t.Errorf("the busy engine got %d requests, too few to open a breaker", busy.served.Load())
				}
				g.wantNoFailure("busy")
			})
		}
	}
}

func TestRefusalOfTheOnlySGLangReachesTheClientAndTeachesNothing(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, file := range []string{"full_queue.json", "errors.json"} {
		for name, refusal := range recordedAnswers(t, file) {
			t.Run(file+" "+name, func(t *testing.T) {
				g := newRig(t, 0)
				g.addSGLang("only").answer(refusal.serve)
				want := refusal.Status
				if strings.Contains(refusal.Body, `"503: `) { // so that the client tries again
					want = http.StatusServiceUnavailable
				}
				for seed := range 3 {
					path, body := sglangRequest(name, seed)
					if text := g.expect(want, path, body); text != eventWithoutChoices.ReplaceAllString(refusal.Body, "") {
						t.Fatalf("the client got %s", text)
					}
				}
				g.wantNoFailure("only")
				if n := g.blocks.Stats().Locations; n != 0 {
					t.Errorf("%d locations were learned", n)
				}
			})
		}
	}
}

func TestFailuresOfSGLangCountInEachDisguise(t *testing.T) {
	refusals := recordedAnswers(t, "full_queue.json")
	for _, name := range []string{"resp whole", "resp stream", "gen stream"} {
		g := newRig(t, 0)
		g.addSGLang("only").answer(refusals[name].asLostTransfer().serve)
		for seed := range 3 {
			path, body := sglangRequest(name, seed)
			g.expect(map[bool]int{true: 500, false: 200}[name == "resp whole"], path, body)
		}
		g.atRest()
		if reason := g.pool.Get("only").Status().Reason; reason != health.ReasonFailing {
			t.Errorf("%s: reason %q, want %q", name, reason, health.ReasonFailing)
		}
	}
}

// An operator's /abort_request ends a stream in that way.
func TestAbortWithoutAStatusWasAskedFor(t *testing.T) {
	g := newRig(t, 0)
	event := strings.Replace(recordedAnswers(t, "full_queue.json")["gen stream"].Body, `"status_code":503`, `"status_code":null`, 1)
	g.addSGLang("only").answer(recordedAnswer{200, event}.serve)
	path, body := sglangRequest("gen stream", 1)
	text := g.expect(200, path, body)
	g.atRest()
	if text != event || !strings.Contains(g.metrics(), `kvca_attempts_total{end="aborted"} 1`) {
		t.Errorf("the client got %q, or the answer does not count as aborted", text)
	}
}

func TestOnlySGLangsStatusIsReadFromItsMessage(t *testing.T) {
	g := newRig(t, 1)
	g.engines[0].answer(recordedAnswers(t, "full_queue.json")["resp whole"].serve)
	path, body := sglangRequest("resp whole", 1)
	g.expect(400, path, body)
}

func TestDefaultModelIsTheOnlyOneOfSGLangEngines(t *testing.T) {
	const named = `"model":"m",`
	request := `{` + named + `"messages":[{"role":"user","content":"hi"}]}`
	asDefault, unnamed := strings.Replace(request, `"m"`, `"default"`, 1), strings.Replace(request, named, "", 1)
	for _, c := range []struct {
		owner, model       string // of the second engine
		asDefault, unnamed int
	}{{"sglang", "m", 200, 200}, {"sglang", "other", 404, 400}, {"vllm", "m", 404, 200}} {
		g := newRig(t, 0)
		g.addSGLang("a")
		g.addOwnedEngine(backend.Config{ID: "b"}, c.owner, c.model)
		for _, e := range g.engines {
			e.answer(echoBody)
		}
		if got := g.expect(c.asDefault, chatPath, asDefault); c.asDefault == 200 && got != asAnswer(request) {
			t.Errorf("the engine got %s, want %s", got, request)
		}
		g.expect(c.unnamed, chatPath, unnamed)
		g.expect(400, chatPath, strings.Replace(request, `"m"`, `7`, 1))
	}
}

func TestControlRequestsCarryTheAdminKey(t *testing.T) {
	for _, c := range []backend.Config{{ID: "a", APIKey: "user", AdminKey: "admin"}, {ID: "a", AdminKey: "admin"}} {
		g := newRig(t, 0, with(func(c *rigConfig) { c.Paths = []string{"/flush_cache"} }))
		g.addOwnedEngine(c, "sglang", "m").answer(func(w http.ResponseWriter, r *http.Request) {
			io.WriteString(w, saying(r.Header.Get("Authorization")+r.Header.Get("X-Api-Key")))
		})
		if got := g.expect(200, "/flush_cache", "{}", "X-Api-Key", "client"); !strings.Contains(got, `"Bearer admin"`) {
			t.Errorf("a control request: %s", got)
		}
		for path, body := range map[string]string{chatPath: chat("hi"), "/api/generate": `{"model":"m","keep_alive":0}`} {
			if got := g.expect(200, path, body); strings.Contains(got, "admin") {
				t.Errorf("%s: %s", path, got)
			}
		}
	}
}

// orderFault makes the next request to a simulated engine fail in that way.
func orderFault(mode string) fault {
	return func(w http.ResponseWriter, r *http.Request, engine http.Handler) {
		engine.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("POST", "/sim/fail", strings.NewReader(`{"mode":"`+mode+`"}`)))
		engine.ServeHTTP(w, r)
	}
}

func TestPairTriesAgainAfterEachRefusalOnEachAPI(t *testing.T) {
	longtest.SkipIfShort(t)
	for name, refusal := range recordedAnswers(t, "full_queue.json") {
		for what, faults := range map[string][2][]fault{
			"full prefill engine": {{orderFault("full-queue")}, nil},
			"full decode engine":  {nil, {orderFault("waiting-timeout")}},
			"lost transfer":       {nil, {refusal.asLostTransfer().instead}},
		} {
			t.Run(name+", "+what, func(t *testing.T) {
				g := newSplitRig(t, engine.SGLangRooms, "p0 p1 d0 d1")
				g.fail(faults[0], faults[1])
				path, body := sglangRequest(name, 1)
				text := g.expect(200, path, body)
				if failed := regexp.MustCompile(`"error": ?\{|"abort"`); failed.MatchString(text) || g.fabric.Stats().Transfers != 1 {
					t.Errorf("after %d transfers the client got %s", g.fabric.Stats().Transfers, text)
				}
			})
		}
	}
}

func TestPairGivesTheClientItsMistakeInTheEnginesWords(t *testing.T) {
	longtest.SkipIfShort(t)
	for name, refusal := range recordedAnswers(t, "errors.json") {
		t.Run(name, func(t *testing.T) {
			g := newSplitRig(t, engine.SGLangRooms, "p0 d0")
			g.fail([]fault{refusal.instead}, nil)
			path, body := sglangRequest(name, 1)
			if text := g.expect(refusal.Status, path, body); text != refusal.Body {
				t.Errorf("the client got %s", text)
			}
			g.wantNoFailure("p0")
		})
	}
}

func TestSGLangsMetricsAreReadAtTheirOwnPort(t *testing.T) {
	for apiPort, want := range map[int]bool{80: true, 30000: false} { // the latter is behind a port mapping
		inVirtualFleet(t, fmt.Sprint(apiPort), func(f *virtualFleet) {
			e := f.start("e", chatAnswer)
			e.route("/v1/models", answersJSON(`{"data":[{"id":"m","owned_by":"sglang"}]}`))
			e.route("/server_info", answersJSON(fmt.Sprintf(`{"dp_size":1,"port":%d,"metrics_server_port":9090}`, apiPort)))
			e.route("/metrics", status(404))
			e.route("/v1/loads", answersJSON(`{"loads":[{"num_running_reqs":1}]}`))
			l, err := f.network.Host("e").Listen(9090)
			f.must(err)
			f.serve(l, &http.Server{Handler: answers(200, "text/plain", "sglang:num_running_reqs 7\n")})
			f.register(backend.Config{ID: "e"})
			time.Sleep(5 * time.Second)
			if running := f.pool.Get("e").Reported().Load.Running; (running == 7) != want || running == 0 {
				f.Errorf("the engine runs %v requests", running)
			}
		})
	}
}
