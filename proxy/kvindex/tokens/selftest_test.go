package tokens

import (
	"encoding/json"
	"errors"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
	kinds "kvca/proxy/backend/dialect"
	"kvca/state/cbr"
)

func state(r Report, w method) string { return r.Methods[w].State }

func TestLocalTokenizerIsUsedOnceVerified(t *testing.T) {
	e := &fakeEngine{id: "a", handler: vllm()}
	s := newService(t, Config{Local: withLocal(trueLocal)})
	want(t, s, chat(1, e), FromRender, hiIDs)
	r := s.SelfTest(t.Context(), "m", []Engine{e})
	if r.Method != "local" || state(r, methodRender) != "ready" || state(r, methodTokenize) != "ready" || r.Problem != "" {
		t.Errorf("report is %+v", r)
	}
	before := len(e.questions())
	want(t, s, chat(2, e), FromLocal, hiIDs)
	want(t, s, chat(3), FromLocal, hiIDs)
	if len(e.questions()) != before {
		t.Error("the engine was asked")
	}
}

func TestLocalTokenizerThatDiffersIsNotUsed(t *testing.T) {
	for name, wrong := range map[string]localDouble{
		"one probe": func(endpoint cbr.Endpoint, body []byte) ([]uint32, error) {
			ids, err := trueLocal(endpoint, body)
			if strings.Contains(string(body), "Oslo") {
				ids = append(ids, 1)
			}
			return ids, err
		},
		"cannot do one": func(endpoint cbr.Endpoint, body []byte) ([]uint32, error) {
			if endpoint == cbr.Completions {
				return nil, errors.New("no")
			}
			return trueLocal(endpoint, body)
		},
	} {
		e := &fakeEngine{id: "a", handler: vllm()}
		s := newService(t, Config{Local: withLocal(wrong)})
		r := s.SelfTest(t.Context(), "m", []Engine{e})
		if got := r.Methods[methodLocal]; r.Method != "render" || got.State != "mismatch" && got.State != "unproven" || got.Problem == "" {
			t.Errorf("%s: report is %+v", name, r)
		}
		want(t, s, chat(1, e), FromRender, hiIDs)
	}
}

func TestPreferenceDecidesWhenTheLocalTokenizerIsUsed(t *testing.T) {
	e := &fakeEngine{id: "a", handler: vllm()}
	s := newService(t, Config{Local: withLocal(trueLocal), Preference: PreferLocal})
	want(t, s, chat(1, e), FromLocal, hiIDs)

	s = newService(t, Config{Local: withLocal(trueLocal), Preference: PreferEngine})
	if r := s.SelfTest(t.Context(), "m", []Engine{e}); r.Method != "render" {
		t.Errorf("way is %q, want render", r.Method)
	}
	want(t, s, chat(1, e), FromRender, hiIDs)
	e.kill(true)
	want(t, s, chat(2, e), FromLocal, hiIDs)
}

func TestLocalTokenizerFailureFallsBackToTheEngine(t *testing.T) {
	e := &fakeEngine{id: "a", handler: vllm()}
	s := newService(t, Config{Preference: PreferLocal, Local: withLocal(func(cbr.Endpoint, []byte) ([]uint32, error) { return nil, errors.New("no") })})
	want(t, s, chat(1, e), FromRender, hiIDs)
	wantFailure(t, s, chat(2), NoTokenizer)
}

func TestTokenizerThatDiffersFromTheRendererIsNotUsed(t *testing.T) {
	handler := vllm()
	handler["/tokenize"] = func(w http.ResponseWriter, _ *http.Request, body map[string]json.RawMessage) {
		reply(w, map[string]any{"tokens": append(ids(body["messages"], body["prompt"]), 1)})
	}
	e := &fakeEngine{id: "a", handler: handler}
	s := newService(t, Config{})
	r := s.SelfTest(t.Context(), "m", []Engine{e})
	if r.Method != "render" || state(r, methodTokenize) != "mismatch" || !strings.HasPrefix(r.Methods[methodTokenize].Problem, "probe plain") {
		t.Errorf("report is %+v", r)
	}
	delete(handler, chatRender)
	wantFailure(t, s, chat(1, e), Mismatch)
}

func TestSelfTestFindsTheDialect(t *testing.T) {
	for name, c := range map[string]struct {
		handler http.Handler
		way     string
		absent  []method
	}{
		"vllm":     {vllm(), "render", nil},
		"sglang":   {tokenizerOnly(), "tokenize", []method{methodRender}},
		"llamacpp": {llamaCPP(), "llamacpp", []method{methodRender, methodTokenize}},
		"tgi":      {tgi(), "tgi", []method{methodRender, methodTokenize, methodLlamaCPP}},
		"none":     {routes{}, "", []method{methodRender, methodTokenize, methodLlamaCPP, methodTGI}},
	} {
		e := &fakeEngine{id: "a", handler: c.handler}
		s := newService(t, Config{})
		r := s.SelfTest(t.Context(), "m", []Engine{e})
		if r.Method != c.way || (r.Method == "") != (r.Problem != "") {
			t.Errorf("%s: report is %+v", name, r)
		}
		for w := range methodLocal {
			if got := state(r, w) == "absent"; got != slices.Contains(c.absent, w) {
				t.Errorf("%s: %s is %s (%s)", name, w, state(r, w), r.Methods[w].Problem)
			}
		}
		before := len(e.questions())
		if c.way == "" {
			wantFailure(t, s, chat(1, e), NoTokenizer)
		} else if _, f := s.Tokens(t.Context(), chat(1, e)); f != nil {
			t.Errorf("%s: %v", name, f)
		}
		if n := len(e.questions()) - before; n > 2 {
			t.Errorf("%s: %d questions for one request after a self-test", name, n)
		}
	}
}

func TestProbeThatTheEngineRefusesIsLeftOut(t *testing.T) {
	inner := vllm()
	e := &fakeEngine{id: "a", handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.ContentLength > 500 {
			http.Error(w, "tools need a parser", http.StatusBadRequest)
			return
		}
		inner.ServeHTTP(w, r)
	})}
	s := newService(t, Config{Local: withLocal(trueLocal)})
	r := s.SelfTest(t.Context(), "m", []Engine{e})
	if r.Method != "local" || !strings.Contains(r.Methods[methodRender].Problem, "not tested: tools") {
		t.Errorf("report is %+v", r)
	}
}

func TestSelfTestOfDeadEngineChangesNothing(t *testing.T) {
	e := &fakeEngine{id: "a", handler: vllm()}
	s := newService(t, Config{Local: withLocal(trueLocal)})
	s.SelfTest(t.Context(), "m", []Engine{e})
	e.kill(true)
	if r := s.SelfTest(t.Context(), "m", []Engine{e}); r.Method != "local" || !strings.Contains(r.Methods[methodRender].Problem, "refused") {
		t.Errorf("report is %+v", r)
	}
	if r := s.SelfTest(t.Context(), "n", nil); r.Method != "" || state(r, methodLocal) != "unproven" {
		t.Errorf("report without engines is %+v", r)
	}
	for i := range probes {
		if body := probes[i].body(`a"b`); !json.Valid(body) {
			t.Errorf("probe %s is not JSON: %s", probes[i].name, body)
		}
	}
}

func TestSelfTestIsBounded(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		s := newTimed(t, Config{Local: withLocal(trueLocal)})
		begin := time.Now()
		r := s.SelfTest(t.Context(), "m", []Engine{&fakeEngine{id: "a", handler: slow(time.Hour, vllm())}})
		if took := time.Since(begin); took > 15*time.Second || r.Method != "" {
			t.Errorf("took %v: %+v", took, r)
		}
	})
}

func TestSelfTestDropsAWrongTokenizerWithItsTokensAndRestoresIt(t *testing.T) {
	e, wrong := &fakeEngine{id: "a", handler: vllm()}, true
	s := newService(t, Config{Preference: PreferLocal, Local: withLocal(func(endpoint cbr.Endpoint, body []byte) ([]uint32, error) {
		if wrong {
			return []uint32{7}, nil
		}
		return trueLocal(endpoint, body)
	})})
	want(t, s, chat(1, e), FromLocal, []uint32{7})
	s.SelfTest(t.Context(), "m", []Engine{e})
	want(t, s, chat(1, e), FromRender, hiIDs)
	wrong = false
	s.SelfTest(t.Context(), "m", []Engine{e})
	want(t, s, chat(2, e), FromLocal, hiIDs)
}

func TestSelfTestFindsReasoningThatOnlyTheEngineKeeps(t *testing.T) {
	for place, keeps := range map[string]string{"answer": thought + `,"content":"No."`, "call": thought + `,"content":"","tool_calls"`} {
		s := newService(t, Config{Local: withLocal(func(endpoint cbr.Endpoint, body []byte) ([]uint32, error) {
			return trueLocal(endpoint, []byte(strings.ReplaceAll(string(body), keeps, keeps[len(thought)+1:])))
		})})
		if r := s.SelfTest(t.Context(), "m", []Engine{&fakeEngine{id: "a", handler: vllm()}}); state(r, methodLocal) != "mismatch" {
			t.Errorf("reasoning before an %s: report is %+v", place, r)
		}
	}
}

// fakeSGLang differs from the local tokenizer as SGLang 1.0.1 does: in tools, and in how it joins a
// message's texts.
type fakeSGLang struct{ fakeEngine }

func (*fakeSGLang) Dialect() *kinds.Dialect { return kinds.Named("sglang") }

func newFakeSGLang() *fakeSGLang {
	return &fakeSGLang{fakeEngine{id: "a", handler: routes{"/tokenize": func(w http.ResponseWriter, r *http.Request, body map[string]json.RawMessage) {
		if string(body["tool_choice"]) == `"none"` {
			delete(body, "tools")
		}
		body["messages"] = []byte(strings.ReplaceAll(string(body["messages"]), `"},{"type":"text","text":"`, " "))
		tokenize(w, r, body)
	}}}}
}

func TestLocalTokenizerServesTheChatsThatSGLangRendersTheSame(t *testing.T) {
	e := newFakeSGLang()
	s := newService(t, Config{Local: withLocal(trueLocal)})
	if r := s.SelfTest(t.Context(), "m", []Engine{e}); r.Method != "local" || !strings.Contains(r.Methods[methodLocal].Problem, "chats with tools") {
		t.Fatalf("report is %+v", r)
	}
	for rest, source := range map[string]string{
		`[{"role":"user","content":"hi"}],"tools":[]`:                                         FromLocal,
		`[{"role":"user","content":[{"type":"text","text":"hi"}]}]`:                           FromLocal,
		`[{"role":"user","content":"hi"}],"tools":[{"type":"function"}]`:                      FromTokenize,
		`[{"role":"assistant","tool_calls":[{"id":"1"}]}]`:                                    FromTokenize,
		`[{"role":"user","content":[{"type":"text","text":"a"},{"type":"text","text":"b"}]}]`: FromTokenize,
	} {
		r := chat(0, e)
		r.Body = textOf(`{"model":"m","messages":` + rest + `}`)
		if a, f := s.Tokens(t.Context(), r); f != nil || a.Source != source {
			t.Errorf("%s: tokens from %q and %v, want %s", rest, a.Source, f, source)
		}
	}
	wrong := newService(t, Config{Local: withLocal(func(cbr.Endpoint, []byte) ([]uint32, error) { return []uint32{7}, nil })})
	if r := wrong.SelfTest(t.Context(), "m", []Engine{e}); state(r, methodLocal) != "mismatch" {
		t.Errorf("a wrong folder's report is %+v", r)
	}
}

func TestLocalTokenizerThatMiscountsIsDisabledForAnHour(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		e := &fakeEngine{id: "a", handler: vllm()}
		s := newService(t, Config{Local: withLocal(trueLocal)})
		s.SelfTest(t.Context(), "m", []Engine{e})
		want(t, s, chat(1, e), FromLocal, hiIDs)
		cached := want(t, s, chat(1, e), FromCache, hiIDs)
		for n := 1; n <= maxMiscounts+1; n++ {
			if isLocal, problem := s.ReportMiscount("m", &cached, 99); !isLocal || (problem != "") != (n == maxMiscounts) {
				t.Errorf("miscount %d: %v, %q", n, isLocal, problem)
			}
		}
		s.SelfTest(t.Context(), "m", []Engine{e})
		rendered := want(t, s, chat(1, e), FromRender, hiIDs)
		if isLocal, _ := s.ReportMiscount("m", &rendered, 99); isLocal {
			t.Error("the engine's tokens count against the local method")
		}
		time.Sleep(miscountTime)
		s.SelfTest(t.Context(), "m", []Engine{e})
		want(t, s, chat(2, e), FromLocal, hiIDs)
	})
}

func TestLocalTokenizerThatMiscountsStaysIfNoEngineCanTokenize(t *testing.T) {
	e := &fakeEngine{id: "a", handler: routes{}}
	s := newService(t, Config{Local: withLocal(trueLocal), Preference: PreferLocal})
	s.SelfTest(t.Context(), "m", []Engine{e})
	a := want(t, s, chat(1, e), FromLocal, hiIDs)
	if isLocal, _ := s.ReportMiscount("m", &a, 99); isLocal {
		t.Error("the index would never learn of the wrong counts")
	}
}
