package tokens

import (
	"bytes"
	"net/http/httptest"
	"testing"

	"kvca/bench/sim/engine"
)

func TestSimulatedEngineReportsTheTokensItComputes(t *testing.T) {
	sim := engine.NewServer(engine.ServerConfig{Model: "m", Speedup: 100})
	sim.Start(t.Context())
	t.Cleanup(sim.Close)
	e := &fakeEngine{id: "sim", handler: sim}
	s := newService(t, Config{})
	r := chat(1, e)
	r.Body = textOf(`{"tools":[{"type":"function","function":{"name":"f","parameters":{"z":1,"a":2}}}],"model":"m","messages":[{"role":"system","content":"s"},{"role":"user","content":"Grüße"}],"seed":1}`)
	sim.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("POST", "/v1/chat/completions", bytes.NewReader(r.Body.Data)))
	var computed int
	sim.Inspect(func(e *engine.Engine) { computed = int(e.Stats().PromptTokens) })
	a, f := s.Tokens(t.Context(), r)
	if f != nil || len(a.Prompt.Tokens) != computed {
		t.Errorf("got %d tokens, %v; want %d", len(a.Prompt.Tokens), f, computed)
	}
	if report := s.SelfTest(t.Context(), "m", []Engine{e}); report.Method != "render" && report.Method != "tokenize" {
		t.Errorf("report is %+v", report)
	}
}
