package engine

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"kvca/cmd/kvca/test/simtest"
)

// splitPair is a prefill and a decode engine. The test acts as the gateway.
type splitPair struct {
	t *testing.T
	*Fabric
	p, d *Server
}

func withPair(t *testing.T, name string, protocol Protocol, test func(*testing.T, splitPair)) {
	t.Run(name, func(t *testing.T) {
		simtest.Test(t, func(t *testing.T) {
			f := NewFabric(FabricConfig{Protocol: protocol})
			test(t, splitPair{
				t, f,
				started(t, ServerConfig{Transfer: Transfer{Fabric: f, Role: RolePrefill, Bootstrap: "p:8998"}}),
				started(t, ServerConfig{Transfer: Transfer{Fabric: f, Role: RoleDecode}}),
			})
		})
	})
}

const (
	asPrefill = `,"max_tokens":1,"kv_transfer_params":{"do_remote_decode":true}`
	inRoom    = `,"bootstrap_host":"p","bootstrap_port":8998,"bootstrap_room":9223372036854775807`
)

// sendLeg posts a prompt of 1,000 tokens, with the additional JSON fields in more.
func sendLeg(ctx context.Context, s *Server, requestID, more string) *timed {
	body := fmt.Sprintf(`{"prompt":%q%s}`, words(1000, 1), more)
	w, r := newTimed(), httptest.NewRequestWithContext(ctx, http.MethodPost, "/v1/completions", strings.NewReader(body))
	r.Header.Set("X-Request-Id", requestID)
	s.ServeHTTP(w, r)
	return w
}

func (x splitPair) send(s *Server, more string) *timed { return sendLeg(x.t.Context(), s, "one", more) }

// prefill sends a vLLM prefill leg and returns the JSON field for the decode leg.
func (x splitPair) prefill(more string) string { return x.paramsOf(x.send(x.p, asPrefill+more)) }

func (x splitPair) paramsOf(w *timed) string {
	var answer members
	if err := json.Unmarshal(w.Body.Bytes(), &answer); err != nil {
		x.t.Fatal(err)
	}
	return `,"kv_transfer_params":` + string(answer["kv_transfer_params"])
}

// split sends both legs as the protocol requires, and returns the decode engine's response.
func (x splitPair) split(more string) *timed {
	if x.cfg.Protocol != SGLangRooms {
		return x.send(x.d, x.prefill("")+more)
	}
	go x.send(x.p, inRoom+more)
	return x.send(x.d, inRoom+more)
}

func (x splitPair) order(s *Server, mode string) {
	object(x.t, ask(x.t, s, "/sim/fail", m{"mode": mode}))
}

func (x splitPair) wantStats(want FabricStats) {
	x.t.Helper()
	if got := x.Stats(); got != want {
		x.t.Errorf("stats %+v, want %+v: %v", got, want, x.Check())
	}
}

var protocols = map[string]Protocol{"pull": NIXLPull, "push": NIXLPushByRequestID, "rooms": SGLangRooms}

func TestDecodeEngineAnswersWithoutComputingThePrompt(t *testing.T) {
	for name, protocol := range protocols {
		withPair(t, name, protocol, func(t *testing.T, x splitPair) {
			got, want := object(t, x.split("")), object(t, x.send(started(t, ServerConfig{}), ""))
			for _, member := range []string{"choices", "usage"} {
				if encode(got[member]) != encode(want[member]) {
					t.Errorf("%s %v, from a single engine %v", member, got[member], want[member])
				}
			}
			x.d.Inspect(func(e *Engine) {
				if n := e.Stats().PrefillTokens; n != 1 {
					t.Errorf("the decode engine computed %d prompt tokens", n)
				}
			})
			if p, d := x.p.state(), x.d.state(); p.OutputTokens != 1 || p.CachedBlocks == 0 || d.CachedBlocks <= p.CachedBlocks {
				t.Errorf("prefill engine %+v, decode engine %+v", p, d)
			}
			x.wantStats(FabricStats{PrefillLegs: 1, DecodeLegs: 1, Transfers: 1})
		})
	}
}

func TestFabricCatchesAFaultyGateway(t *testing.T) {
	prefillWith := func(more string) func(splitPair) *timed {
		return func(x splitPair) *timed { return x.send(x.p, asPrefill+more) }
	}
	decodeAfter := func(between func(x splitPair, params string)) func(splitPair) *timed {
		return func(x splitPair) *timed {
			params := x.prefill("")
			between(x, params)
			return x.send(x.d, params)
		}
	}
	for _, c := range []struct {
		want     string
		protocol Protocol
		gateway  func(splitPair) *timed
	}{
		{"max_tokens is not 1", NIXLPull, prefillWith(`,"max_tokens":2`)},
		{"max_completion_tokens", NIXLPull, prefillWith(`,"max_completion_tokens":2`)},
		{"a stream", NIXLPull, prefillWith(`,"stream":true`)},
		{"stream_options", NIXLPull, prefillWith(`,"stream_options":{}`)},
		{"min_tokens", NIXLPull, prefillWith(`,"min_tokens":5`)},
		{"2 choices", NIXLPull, prefillWith(`,"n":2`)},
		{"echo", NIXLPull, prefillWith(`,"echo":true`)},
		{"malformed", NIXLPull, prefillWith(`,"kv_transfer_params":1`)},
		{"the other leg", NIXLPull, func(x splitPair) *timed { return x.send(x.d, asPrefill) }},
		{"used before", NIXLPull, decodeAfter(func(x splitPair, params string) { x.send(x.d, params) })},
		{"used before", NIXLPull, decodeAfter(func(x splitPair, params string) { x.order(x.d, "503"); x.send(x.d, params) })},
		{"late", NIXLPull, decodeAfter(func(splitPair, string) { time.Sleep(30 * time.Second) })},
		{"made up", NIXLPull, func(x splitPair) *timed { return x.send(x.d, `,"kv_transfer_params":{"do_remote_prefill":true}`) }},
		{"another prompt", NIXLPull, func(x splitPair) *timed { return x.split(`,"prompt":"other"`) }},
		{"cache salt", NIXLPull, func(x splitPair) *timed { return x.split(`,"cache_salt":"other"`) }},
		{"changed", NIXLPull, func(x splitPair) *timed { return x.send(x.d, strings.Replace(x.prefill(""), "20.0", "20", 1)) }},
		{"transfer_id", NIXLPush, func(x splitPair) *timed {
			return x.send(x.d, x.prefill(`,"kv_transfer_params":{"do_remote_decode":true,"transfer_id":"one"}`))
		}},
		{"X-Request-Id", NIXLPushByRequestID, func(x splitPair) *timed { return sendLeg(x.t.Context(), x.d, "two", x.prefill("")) }},
		{"without bootstrap room", SGLangRooms, func(x splitPair) *timed { return x.send(x.d, "") }},
		{"no integer", SGLangRooms, func(x splitPair) *timed { return x.send(x.d, inRoom+`,"bootstrap_room":9.2e18`) }},
		{"not at p:1", SGLangRooms, func(x splitPair) *timed { return x.send(x.p, inRoom+`,"bootstrap_port":1`) }},
		{"prefill leg was alone", SGLangRooms, func(x splitPair) *timed { return x.send(x.p, inRoom) }},
		{"decode leg was alone", SGLangRooms, func(x splitPair) *timed { x.order(x.p, "503"); return x.split("") }},
		{"used twice", SGLangRooms, func(x splitPair) *timed { x.split(""); return x.send(x.d, inRoom) }},
		{"different bodies", SGLangRooms, func(x splitPair) *timed {
			go x.send(x.p, inRoom)
			synctest.Wait()
			defer time.Sleep(2 * roomTimeout)
			return x.send(x.d, inRoom+" ")
		}},
	} {
		withPair(t, c.want, c.protocol, func(t *testing.T, x splitPair) {
			w := c.gateway(x)
			if err := x.Check(); w.Code < 400 || err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("status %d, violations: %v", w.Code, err)
			}
		})
	}
}

func TestLostTransferFailsTheDecodeLeg(t *testing.T) {
	for name, protocol := range protocols {
		for more, status := range map[string]int{"": 500, `,"stream":true`: 200} {
			withPair(t, name+more, protocol, func(t *testing.T, x splitPair) {
				x.order(x.p, failTransfer)
				if w := x.split(more); w.Code != status || !strings.Contains(w.Body.String(), `"code":500`) {
					t.Errorf("status %d: %s", w.Code, w.Body)
				}
				x.wantStats(FabricStats{PrefillLegs: 1, DecodeLegs: 1, Failed: 1})
			})
		}
	}
}

func TestLeases(t *testing.T) {
	withPair(t, "end without a decode leg", NIXLPull, func(_ *testing.T, x splitPair) {
		x.prefill("")
		x.wantStats(FabricStats{PrefillLegs: 1, Held: 1})
		time.Sleep(30 * time.Second)
		x.wantStats(FabricStats{PrefillLegs: 1, Expired: 1})
	})
	withPair(t, "carry the prefill engine's cached tokens", NIXLPull, func(t *testing.T, x splitPair) {
		x.send(x.p, "")
		if got := dig(t, object(t, x.split("")), "usage", "prompt_tokens_details", "cached_tokens"); got != 992.0 {
			t.Errorf("%v cached tokens", got)
		}
	})
	withPair(t, "die with their engine", NIXLPull, func(t *testing.T, x splitPair) {
		params := x.prefill("")
		x.p.Close()
		if w := x.send(x.d, params); w.Code != 500 {
			t.Errorf("status %d", w.Code)
		}
		x.wantStats(FabricStats{PrefillLegs: 1, DecodeLegs: 1, Failed: 1})
	})
	withPair(t, "need ignore_eos after an end token", NIXLPull, func(t *testing.T, x splitPair) {
		for _, more := range []string{"", `,"ignore_eos":true`} {
			x.order(x.p, failEndToken)
			object(t, x.send(x.d, x.prefill(more)))
		}
		x.wantStats(FabricStats{PrefillLegs: 2, DecodeLegs: 1, Transfers: 1, Plain: 1})
	})
}

func TestRooms(t *testing.T) {
	withPair(t, "a leg is alone until it is cancelled", SGLangRooms, func(t *testing.T, x splitPair) {
		ctx, cancel := context.WithCancel(t.Context())
		go sendLeg(ctx, x.d, "", inRoom)
		if synctest.Wait(); x.Check() == nil {
			t.Error("the waiting leg is not reported")
		}
		cancel()
		synctest.Wait()
		x.wantStats(FabricStats{DecodeLegs: 1})
	})
	withPair(t, "an engine tells its role", SGLangRooms, func(t *testing.T, x splitPair) {
		if got := parse(t, get(x.p, "/model_info").Body.Bytes())["disaggregation_mode"]; got != "prefill" {
			t.Errorf("mode %v", got)
		}
	})
}

func TestEveryGeneratingEndpointTakesLegs(t *testing.T) {
	for path, prompt := range map[string]string{
		"/v1/chat/completions": `{"max_tokens":1,"messages":[{"role":"user","content":"hello"}]`,
		"/v1/messages":         `{"max_tokens":1,"messages":[{"role":"user","content":"hello"}]`,
		"/v1/responses":        `{"max_output_tokens":1,"input":"hello"`,
	} {
		withPair(t, path, NIXLPull, func(t *testing.T, x splitPair) {
			params := x.paramsOf(ask(t, x.p, path, prompt+asPrefill+"}"))
			object(t, ask(t, x.d, path, prompt+params+"}"))
			x.wantStats(FabricStats{PrefillLegs: 1, DecodeLegs: 1, Transfers: 1})
		})
	}
}
