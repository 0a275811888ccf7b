package proxy

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/router"
)

// An engine that refuses at once always looks idle.
func TestEngineThatRefusesDrawsFewRequestsAtBothDoors(t *testing.T) {
	longtest.SkipIfShort(t)
	checkRefusingEngineDrawsFew(t, map[string]streamAPI{"chat": streamAPIs["chat"]})
}

func TestStudyEngineThatRefusesDrawsFewRequestsAtBothDoors(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	checkRefusingEngineDrawsFew(t, streamAPIs)
}

func checkRefusingEngineDrawsFew(t *testing.T, apis map[string]streamAPI) {
	const requests, full, tooLong = 100, "The request queue is full.", "Input length exceeds the maximum allowed length"
	for name, api := range apis {
		for kind, refusal := range map[string]http.HandlerFunc{
			"full, in the stream":     api.sends(api.opening+fmt.Sprintf(api.failure, 503, "SERVICE_UNAVAILABLE", full), nil),
			"too long, in the stream": api.sends(api.opening+fmt.Sprintf(api.failure, 400, "BAD_REQUEST", tooLong), nil),
			"full, unstreamed":        answers(503, "application/json", `{"error":"`+full+`"}`),
			"too long, unstreamed":    answers(400, "application/json", `{"error":"`+tooLong+`"}`),
		} {
			inBothDoors(t, name+"/"+kind, func(f *virtualFleet) {
				refusing := f.addListing("refusing", `{"id":"m","max_model_len":100}`, refusal)
				for _, id := range []string{"a", "b", "c"} {
					f.addListing(id, `{"id":"m","max_model_len":9000}`, delayed(time.Second, api.sends(api.whole(), nil)))
				}
				f.flood(requests, 20*time.Millisecond, "", func(i int) <-chan reply { return f.begin(api.path, api.body(long(i, 2000))) })
				if got := refusing.served.Load(); got == 0 || got > requests/5 || f.breakerOpened() {
					f.Errorf("it got %d of %d requests, and its breaker opened: %t", got, requests, f.breakerOpened())
				}
			})
		}
	}
}

func TestTimeoutsEndAWaitAndOpenTheBreakerAtBothDoors(t *testing.T) {
	longtest.SkipIfShort(t)
	limits := func(c *rigConfig, _ *router.Config, p *backend.PoolConfig) {
		c.FirstOutputTimeout, p.HeaderTimeout = 7*time.Second, 5*time.Second
	}
	for name, api := range streamAPIs {
		for word, stalls := range map[string]http.HandlerFunc{
			"did not respond in time": staysSilent,
			"--first-output-timeout":  api.sends(api.opening+"\n", staysSilent),
		} {
			if name == "ollama" && strings.HasPrefix(word, "--") {
				stalls = func(w http.ResponseWriter, r *http.Request) { // any byte of its stream is output
					answers(200, api.contentType, "")(w, r)
					w.(http.Flusher).Flush()
					<-r.Context().Done()
				}
			}
			inBothDoors(t, name+"/"+word, func(f *virtualFleet) {
				e := f.add("a", api.sends(api.opening+api.token, delayed(time.Minute, func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, api.ending) })))
				f.want(f.ask(api.path, api.body("a pause behind the first output")), 200, api.ending)
				e.answer(stalls)
				if r := f.ask(api.path, api.body("hi")); !strings.Contains(r.text, word) || r.took > 8*time.Second {
					f.Errorf("%v: want %q within 8 s", r, word)
				}
				f.add("b", delayed(3*time.Second, api.sends(api.whole(), nil)))
				f.flood(30, time.Second, "", func(i int) <-chan reply { return f.begin(api.path, api.body(long(i, 2000))) })
				if !f.breakerOpened() {
					f.Error("the breaker stayed closed")
				}
			}, limits)
		}
	}
}

func TestPickerBelievesTheEndpointThatServed(t *testing.T) {
	longtest.SkipIfShort(t)
	for name, api := range streamAPIs {
		behindDataPlane(t, name, func(f *virtualFleet, plane *dataPlane) {
			slow := api.sends(api.opening+api.token, delayed(time.Minute, func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, api.ending) }))
			f.add("picked", slow)
			f.add("other", slow)
			plane.Subset = f.pool.Get("picked").PlainAddress()
			plane.SendTo = func([]string) []string { return []string{f.pool.Get("other").PlainAddress()} }
			moved := f.begin(api.path, api.body(long(1, 4000)))
			time.Sleep(time.Second)
			if picked, other := f.ledger.Load(f.facts("picked").Number), f.ledger.Load(f.facts("other").Number); picked.Active != 0 || other.Active != 1 {
				f.Errorf("the picked backend has the load %+v, and the one that serves %+v", picked, other)
			}
			f.want(<-moved, 200, api.ending)
			plane.Subset, plane.SendTo = nil, nil
			if r := f.ask(api.path, api.body(long(1, 4000))); r.backend != "other" || r.header.Get("X-Kvca-Matched-Blocks") == "0" {
				f.Errorf("the same prompt again: %v", r)
			}
		})
	}
}

func TestBackendThatTheDataPlaneSkipsIsPickedRarely(t *testing.T) {
	longtest.SkipIfShort(t)
	behindDataPlane(t, "it lacks the pod", func(f *virtualFleet, plane *dataPlane) {
		api := streamAPIs["chat"]
		for _, id := range []string{"new", "a", "b", "c"} {
			f.add(id, api.sends(api.token, delayed(time.Second, func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, api.ending) })))
		}
		var skips atomic.Int64
		plane.SendTo = func(picked []string) []string {
			if picked[0] != f.pool.Get("new").PlainAddress() {
				return picked
			}
			skips.Add(1)
			return []string{f.pool.Get("a").PlainAddress()}
		}
		failed := f.flood(100, 20*time.Millisecond, "", func(i int) <-chan reply { return f.begin(chatPath, api.body(long(i, 2000))) })
		if failed > 0 || skips.Load() > 20 || !strings.Contains(f.log.String(), "backend=new reason=skipped") {
			f.Errorf("%d failed, and %d of 100 were picked for it: %s", failed, skips.Load(), f.log)
		}
	})
}

func TestSkippedBackendGetsTheFollowUpOfWhatItHasServed(t *testing.T) {
	behindDataPlane(t, "it has found the pod", func(f *virtualFleet, plane *dataPlane) {
		f.add("new", chatAnswer)
		f.add("old", chatAnswer)
		redirect := func(from, to string, prompt int) {
			plane.Subset = f.pool.Get(from).PlainAddress()
			plane.SendTo = func([]string) []string { return []string{f.pool.Get(to).PlainAddress()} }
			f.want(f.ask(chatPath, chat(long(prompt, 40000))), 200)
		}
		for i := range 3 {
			redirect("new", "old", i)
		}
		if len(f.pool.Get("new").Status().Avoided) != 1 {
			f.Fatal("the skipped backend is not avoided")
		}
		redirect("old", "new", 3)
		plane.Subset, plane.SendTo = nil, nil
		if r := f.ask(chatPath, chat(long(3, 40000), "fine", "go on")); r.backend != "new" {
			f.Errorf("%v, want the backend of the first turn", r)
		}
	})
}

func TestAnswerOfAnUnknownEndpointIsNotThePickedBackends(t *testing.T) {
	longtest.SkipIfShort(t)
	api := streamAPIs["chat"]
	for name, answer := range map[string]http.HandlerFunc{
		"success":       chatAnswer,
		"failure":       status(500),
		"refused key":   status(401),
		"broken stream": api.sends(api.token, nil),
		"full queue":    api.sends(fmt.Sprintf(api.failure, 503, "SERVICE_UNAVAILABLE", "The request queue is full."), nil),
	} {
		behindDataPlane(t, name, func(f *virtualFleet, plane *dataPlane) {
			f.add("a", chatAnswer)
			f.add("b", chatAnswer)
			stranger := f.start("stranger", answer)
			plane.SendTo = func([]string) []string { return []string{stranger.listener.Addr().String()} }
			for i := range 30 {
				f.ask(chatPath, api.body(long(i, 2000)))
			}
			served := f.pool.Get("a").HasServed() || f.pool.Get("b").HasServed()
			log := f.log.String()
			blamed := f.breakerOpened() || strings.Contains(log, "reason=queue_full") || strings.Contains(log, "reason=key_refused")
			if blocks := f.blocks.Stats().Locations; stranger.served.Load() != 30 || blocks > 0 || served || blamed {
				f.Errorf("%d locations, a success: %t; %s", blocks, served, log)
			}
		})
	}
}

// The engines send Envoy's texts in its place.
func TestDataPlanesOwnAnswersBlameOnlyLostEngines(t *testing.T) {
	longtest.SkipIfShort(t)
	const lost = "upstream connect error or disconnect/reset before headers. reset reason: "
	behindOwnEnvoy := func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-Envoy-Upstream-Service-Time", "1")
		answers(504, "text/plain", "upstream request timeout")(w, r)
	}
	for name, c := range map[string]struct {
		answer  http.HandlerFunc
		failure string // that opens the breaker
	}{
		"request limit":      {answers(503, "text/plain", lost+"overflow"), ""},
		"route timeout":      {answers(504, "text/plain", "upstream request timeout"), ""},
		"rate limit":         {answers(429, "text/plain", "local_rate_limited"), ""},
		"access rule":        {answers(403, "text/plain", "RBAC: access denied"), ""},
		"refused connection": {answers(503, "text/plain", lost+"remote connection failure"), "connect"},
		"broken connection":  {answers(503, "text/plain", lost+"connection termination"), "broken"},
		"the engine's text":  {answers(503, "text/plain", "no GPU"), "status"},
		"the engine's JSON":  {answers(504, "application/json", `{"error":"upstream request timeout"}`), "status"},
		"the engine's Envoy": {behindOwnEnvoy, "status"},
	} {
		behindDataPlane(t, name, func(f *virtualFleet, _ *dataPlane) {
			f.add("a", c.answer)
			f.add("b", c.answer)
			for i := range 20 {
				f.ask(chatPath, chat(long(i, 2000)))
			}
			if f.breakerOpened() != (c.failure != "") || c.failure == "" && f.pool.MayHaveAvoided() || !strings.Contains(f.log.String(), "="+c.failure) {
				f.Errorf("want the failure %q; backends avoided: %t; %s", c.failure, f.pool.MayHaveAvoided(), f.log)
			}
		})
	}
}
