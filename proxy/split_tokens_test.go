package proxy

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/proxy/status/finding"
	"kvca/router"
	"kvca/router/reserve"
)

const tokensPath = "/inference/v1/generate"

// rollout is a request for tokensPath with further sampling_params, each with a comma behind it.
func rollout(seed int, stream bool, sampling string) string {
	ids := strings.Repeat(fmt.Sprint(1000+seed, ","), 800)
	return fmt.Sprintf(`{"model":"m","stream":%t,"token_ids":[%s1],"sampling_params":{%s"max_tokens":6,"min_tokens":3}}`, stream, ids, sampling)
}

func TestRolloutIsSplitAndRetriedAsACompletion(t *testing.T) {
	lost := func(w http.ResponseWriter, _ *http.Request, _ http.Handler) {
		w.Header().Set("Content-Type", "text/event-stream")
		io.WriteString(w, `data: {"error":{"message":"Internal server error","code":500}}`+"\n\ndata: [DONE]\n\n")
	}
	for _, protocol := range []string{"pull", "push", "mooncake"} {
		for name, c := range map[string]struct {
			prefill, decode []fault
			sampling, sent  string
			status          int
		}{
			"no failure":                  {nil, nil, "", "P D", 200},
			"prompt_logprobs":             {nil, nil, `"prompt_logprobs":1,`, "plain", 200},
			"prefill rejects the request": {[]fault{refuses(400)}, nil, "", "P", 400},
			"prefill is full":             {[]fault{refuses(429)}, nil, "", "P P D", 200},
			"prefill breaks":              {[]fault{breaksAfter(0.9)}, nil, "", "P plain", 200},
			"transfer lost":               {nil, []fault{refuses(500)}, "", "P D plain", 200},
			"transfer lost in a stream":   {nil, []fault{lost}, "", "P D plain", 200},
		} {
			t.Run(protocol+"/"+name, func(t *testing.T) {
				g := newSplitRig(t, protocols[protocol], "p0 p1 d0")
				for i, stream := range []bool{false, true} {
					g.fail(c.prefill, c.decode)
					text := g.expect(c.status, tokensPath, rollout(i, stream, c.sampling))
					if calls := g.settle(); kinds(calls) != c.sent || c.status == 200 && !wroteIt(calls, text) {
						t.Errorf("stream %t: engines got %s, want %s; the client got %s", stream, kinds(calls), c.sent, text)
					}
				}
			})
		}
	}
}

func TestRolloutsOwnTransferFieldsReachNoEngine(t *testing.T) {
	g := newSplitRig(t, engine.NIXLPull, "p0 d0")
	body := withMembers(rollout(1, false, `"extra_args":{"kv_transfer_params":"CLIENTS"},`), `"kv_transfer_params":{"remote_host":"CLIENTS"}`)
	read(t, g.post(tokensPath, body))
	for _, c := range g.settle() {
		if strings.Contains(c.body, "CLIENTS") {
			t.Errorf("%s got the client's fields", c.backend)
		}
	}
}

func TestMooncakeDecodeLegNamesTheRankThatHasThePrompt(t *testing.T) {
	g := newSplitRig(t, engine.Mooncake, "pranks d0")
	for i := range 12 {
		g.expect(200, chatPath, splitChat(i, false))
		g.expect(200, chatPath, chat("short"))
	}
	g.settle() // the fabric checks the engine ids
	if got := g.metric(`kvca_splits_total{protocol="mooncake",result="ok"}`); got != 24 {
		t.Errorf("%v requests were split, want 24", got)
	}
}

func TestMooncakeSendsNoDecodeLegForBlocksThatWereDropped(t *testing.T) {
	g := newSplitRig(t, engine.Mooncake, "p0 d0")
	for i := range 6 { // a client can cause this, so it must not pause the engine
		g.fail([]fault{replaces(`"stop_reason":"max_tokens"`, `"stop_reason":"end_turn"`)}, nil)
		g.expect(200, "/v1/messages", splitChat(i, false))
		if sent := kinds(g.settle()); sent != "P plain" {
			t.Fatalf("engines got %s", sent)
		}
	}
}

func TestMooncakeWithAWrongBootstrapPortSendsRequestsWhole(t *testing.T) {
	for name, owner := range map[string]string{"no bootstrap server": "d0", "another prefill engine's": "p1"} {
		t.Run(name, func(t *testing.T) {
			g := newSplitRig(t, engine.Mooncake, "p0 p1 d0")
			g.pool.Drain("p1")
			p0 := g.pool.Of(g.facts("p0"))
			c := p0.Config()
			c.BootstrapPort = g.pool.Of(g.facts(owner)).BootstrapPort()
			if err := g.pool.Change(c); err != nil {
				t.Fatal(err)
			}
			for i := range 5 {
				g.expect(200, chatPath, splitChat(i, false))
				if sent := kinds(g.settle()); sent != "plain" {
					t.Fatalf("engines got %s", sent)
				}
			}
			if !p0.Status().TransfersPaused || !strings.Contains(g.log.String(), "bootstrap_port") {
				t.Errorf("want a pause, and advice in the log:\n%s", g.log)
			}
		})
	}
}

func TestMooncakeEngineWithoutARoleGetsNoLeg(t *testing.T) {
	g := newSplitRig(t, engine.Mooncake, "p0 p1")
	c := g.pool.Of(g.facts("p1")).Config()
	c.Role = "" // a decode leg would stop this kv_producer
	if err := g.pool.Change(c); err != nil {
		t.Fatal(err)
	}
	g.expect(200, chatPath, splitChat(1, false))
	if sent := kinds(g.settle()); sent != "plain" {
		t.Errorf("engines got %s", sent)
	}
}

// addPair adds the prefill engine p and the decode engine d, which both answer a path alike.
func (d *diagnosed) addPair(path string, answer http.HandlerFunc) {
	for id, role := range map[string]string{"p": "prefill", "d": "decode"} {
		d.add(id, chatAnswer).route(path, answer)
		config := d.pool.Of(d.facts(id)).Config()
		config.Role = role
		d.must(d.pool.Change(config))
	}
}

func TestIdlePrefillEnginesAreFoundWithTheirObstacle(t *testing.T) {
	const skyRL = "/skyrl/v1/generate"
	for _, c := range []struct {
		name, path, sampling string
		mode                 reserve.SplitMode
		obstacle             string
	}{
		{"a member", tokensPath, `"n":4,`, reserve.SplitAlways, "the field sampling_params.n"},
		{"a path", skyRL, "", reserve.SplitByCost, "the path " + skyRL},
		{"splitting is off", tokensPath, `"n":4,`, reserve.SplitNever, ""},
		{"splitting does not pay", tokensPath, "", reserve.SplitByCost, ""},
		{"no work", "/tokenize", "", reserve.SplitAlways, ""},
	} {
		inDiagnosedFleet(t, c.name, func(d *diagnosed) {
			d.addPair(c.path, chatAnswer)
			for i := range 12 {
				d.want(d.ask(c.path, rollout(i, false, c.sampling)), 200)
			}
			if c.obstacle == "" {
				d.wantNone(10 * time.Second)
				return
			}
			d.wantOnly(finding.IdlePrefill, "m", c.obstacle, "12 of")
			time.Sleep(time.Minute)
			d.wantNone(2 * time.Second)
		}, func(pc *rigConfig, rc *router.Config, _ *poolConfig) {
			pc.Paths = []string{skyRL}
			rc.Split.Mode = c.mode
			rc.Split.Overhead = time.Minute
		})
	}
}

// The finding compares like engines, so one of them gets the rollouts and the other chats.
func TestAnswerInTokenIDsIsNotEmpty(t *testing.T) {
	const answer = `{"choices":[{"finish_reason":"length","token_ids":[1,2,3]}],"usage":{"prompt_tokens":801,"completion_tokens":3}}`
	inDiagnosedFleet(t, "", func(d *diagnosed) {
		d.add("a", chatAnswer).route(tokensPath, answersJSON(answer))
		for i := range 40 {
			d.want(d.ask(tokensPath, rollout(i, false, "")), 200)
			time.Sleep(time.Second)
		}
		d.add("b", answersJSON(`{"choices":[{"message":{"content":"Hello"},"finish_reason":"stop"}]}`))
		d.pool.Drain("a")
		for range 60 {
			d.want(d.ask(chatPath, chat("hi")), 200)
		}
		d.wantNone(4 * time.Second)
	})
}
