package proxy

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/backend/bodyfilter"
	"kvca/router"
)

func withBodyID(id, body string) string {
	return strings.Replace(body, "{", `{"request_id":"`+id+`",`, 1)
}

func TestAbortEndsTheRequestsThatTheEngineLeavesRunning(t *testing.T) {
	api := streamAPIs["chat"]
	for body, ends := range map[string]string{`{}`: "yyy", `{"request_ids":["chatcmpl-0","chatcmpl-1"]}`: "yyn"} {
		atBothDoors(t, body, func(f *virtualFleet) {
			var running atomic.Int64
			runs := func(_ http.ResponseWriter, r *http.Request) {
				io.Copy(io.Discard, r.Body)
				running.Add(1)
				defer running.Add(-1)
				select {
				case <-r.Context().Done():
				case <-time.After(time.Minute):
				}
			}
			e := f.add("a", api.sends(api.token, runs))
			e.route("/abort_requests", status(200))
			stream := f.begin(chatPath, withBodyID("0", api.body("hi")))
			time.Sleep(time.Second)
			e.answer(func(w http.ResponseWriter, r *http.Request) {
				runs(w, r)
				chatAnswer(w, r)
			})
			whole, other := f.begin(chatPath, withBodyID("1", chat("hi"))), f.begin(chatPath, withBodyID("2", chat("hi")))
			f.want(f.ask("/abort_requests", body), 200)
			if n, want := running.Load(), strings.Count(ends, "n"); n != int64(want) {
				f.Errorf("the engine runs %d requests when the command has answered, want %d", n, want)
			}
			f.want(<-stream, 200, api.token, "request_aborted")
			f.want(<-whole, 410, "request_aborted")
			f.want(<-other, map[byte]int{'y': 410, 'n': 200}[ends[2]])
			f.wantCounts(0, fmt.Sprint(`kvca_attempts_total{end="aborted"} `, strings.Count(ends, "y")))
		}, with(withAbortPaths))
	}
}

func TestAbortWaitsForAnEngineThatEndsItsRequestsOneByOne(t *testing.T) {
	const partial = `{"choices":[{"message":{"content":"Half"},"finish_reason":"abort"}]}`
	inVirtualFleet(t, "", func(f *virtualFleet) {
		aborted := make(chan struct{})
		var turns atomic.Int64
		f.add("a", func(w http.ResponseWriter, r *http.Request) {
			<-aborted
			delayed(time.Duration(turns.Add(1))*time.Second, answersJSON(partial))(w, r)
		}).route("/abort_requests", func(http.ResponseWriter, *http.Request) { close(aborted) })
		pending := f.beginMany(5, "m")
		f.want(f.ask("/abort_requests", `{}`), 200)
		for _, done := range pending {
			if r := <-done; r.text != partial || r.took > 5100*time.Millisecond {
				f.Errorf("%v, want the engine's answer without delay", r)
			}
		}
	}, with(withAbortPaths))
}

func TestAbortThatNoEngineTakesEndsNoRunningRequest(t *testing.T) {
	inVirtualFleet(t, "", func(f *virtualFleet) {
		f.add("a", delayed(time.Minute, chatAnswer)).route("/abort_requests", status(404))
		done := f.begin(chatPath, chat("hi"))
		f.want(f.ask("/abort_requests", `{}`), 404)
		f.want(<-done, 200, "fine")
	}, with(withAbortPaths))
}

func TestAbortFailsWhileAPeerRunsItsRequests(t *testing.T) {
	var messages [][]byte
	inVirtualFleet(t, "", func(f *virtualFleet) {
		f.add("a", staysSilent).route("/abort_requests", status(200))
		f.want(f.ask("/abort_requests", `{}`), 502, "still run")
		done := f.begin(chatPath, chat("hi"))
		for _, message := range messages { // as the peer gets them
			f.proxy.HandleAbort(message)
			time.Sleep(50 * time.Millisecond)
		}
		f.want(<-done, 410)
	}, with(withAbortPaths), with(func(c *rigConfig) {
		c.AbortAtPeers = func(_ context.Context, message []byte) []string {
			if messages = append(messages, message); len(messages) == 1 {
				return nil
			}
			return []string{"gw-2"}
		}
	}))
}

func TestEngineKnowsARequestByTheIDInItsBody(t *testing.T) {
	atBothDoors(t, "", func(f *virtualFleet) {
		var mu sync.Mutex
		var headers []string
		f.add("a", func(w http.ResponseWriter, r *http.Request) {
			mu.Lock()
			headers = append(headers, r.Header.Get("X-Request-Id"))
			mu.Unlock()
			delayed(time.Second, chatAnswer)(w, r)
		})
		body := withBodyID("ep-1", chat("hi"))
		first, twin := f.begin(chatPath, body), f.begin(chatPath, body)
		<-first
		<-twin
		f.atRest()
		f.ask(chatPath, body)
		f.ask(chatPath, body, "X-Request-Id", "own")
		mu.Lock()
		defer mu.Unlock()
		if headers[0] != "" || headers[1] == "" || headers[2] != "" || !strings.HasPrefix(headers[3], "own-") {
			f.Errorf("X-Request-Id was %q: want none, unless the id is in use or the client has sent that header", headers)
		}
	})
}

func TestClientThatMayNotSteerEnginesChoosesNoID(t *testing.T) {
	inVirtualFleet(t, "", func(f *virtualFleet) {
		f.add("a", func(w http.ResponseWriter, r *http.Request) { answersJSON(saying(r.Header.Get("X-Request-Id")))(w, r) })
		if r := f.ask(chatPath, withBodyID("ep-1", chat("hi"))); !r.has(200, `"`+r.header.Get("X-Request-Id")+"-") {
			f.Errorf("the engine got the id %q", r.text)
		}
	}, with(func(c *rigConfig) { c.Steering.Mode = bodyfilter.SteeringStrip }))
}

func TestAbortByIDGivesThePartialAnswer(t *testing.T) {
	longtest.SkipIfShort(t)
	const limit = `"model":"m","request_id":"ep-17","max_tokens":30000,"ignore_eos":true`
	prompt := strings.Repeat("word ", 400)
	completion := `{` + limit + `,"prompt":"` + prompt + `"}`
	aborts := []struct{ path, body, abortPath, id string }{
		{chatPath, `{` + limit + `,"messages":[{"role":"user","content":"` + prompt + `"}]}`, "/abort_requests", "chatcmpl-ep-17"},
		{"/v1/completions", completion, "/abort_requests", "cmpl-ep-17"},
		{"/v1/completions", completion, "/abort_requests", "cmpl-ep-17-0"},
		{"/v1/completions", completion, "/abort_requests", "ep-17"},
		{
			"/inference/v1/generate", `{"model":"m","request_id":"ep-17","sampling_params":{` + limit + `},"token_ids":[` + strings.Repeat("7,", 900) + `7]}`,
			"/inference/v1/abort_requests", "generate-tokens-ep-17",
		},
	}
	for name, c := range map[string]struct {
		protocol  engine.Protocol
		ids, sent string
	}{
		"whole": {engine.NIXLPull, "d0", "plain"}, "pull": {engine.NIXLPull, "p0 d0", "P D"},
		"push": {engine.NIXLPush, "p0 d0", "P D"}, "mooncake": {engine.Mooncake, "p0 d0", "P D"},
	} {
		t.Run(name, func(t *testing.T) {
			g := newSplitRig(t, c.protocol, c.ids, func(c *rigConfig, _ *router.Config, _ *poolConfig) { withAbortPaths(c) })
			g.await("the version", func() bool {
				_, transfer := g.facts("d0").Role()
				return c.protocol != engine.NIXLPush || !backend.PushesByRequestID(transfer)
			})
			for _, a := range aborts {
				aborted := make(chan struct{})
				g.fail(nil, []fault{func(w http.ResponseWriter, r *http.Request, e http.Handler) {
					go func() {
						defer close(aborted)
						g.await("the answer to begin", func() bool { return e.(*engine.Server).Live() > 0 })
						g.expect(200, a.abortPath, `{"request_ids":["`+a.id+`"]}`)
					}()
					e.ServeHTTP(w, r)
				}})
				text := g.expect(200, a.path, a.body)
				<-aborted
				if sent := kinds(g.settle()); !strings.Contains(text, `"finish_reason":"abort"`) || !strings.HasPrefix(sent, c.sent) {
					t.Errorf("%s aborted as %s: engines got %s, the client %.300s", a.path, a.id, sent, text)
				}
			}
		})
	}
}
