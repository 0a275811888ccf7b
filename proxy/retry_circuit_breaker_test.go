package proxy

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/backend/dialect"
	"kvca/proxy/backend/reported"
	"kvca/proxy/request/feedback"
	"kvca/proxy/request/retry"
)

func aborts(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }

func TestEngineThatFailsLateAttractsFewRequests(t *testing.T) {
	longtest.SkipIfShort(t)
	for name, api := range streamAPIs {
		for kind, broken := range map[string]http.HandlerFunc{
			"error event": api.sends(api.opening+api.token+fmt.Sprintf(api.failure, 500, "server_error", "decode failed"), nil),
			"cut":         api.sends(api.opening+api.token, aborts),
			"stops short": api.sends(api.opening+api.token, nil),
			"no output":   api.sends(api.opening, aborts),
			"unstreamed":  streamAPI{contentType: "application/json"}.sends(`{"id":`, aborts),
		} {
			inVirtualFleet(t, name+" "+kind, func(f *rig) {
				e := f.add("broken", broken)
				f.add("well", api.sends(api.opening+api.token, delayed(2*time.Second, api.sends(api.ending, nil))))
				f.flood(60, 100*time.Millisecond, "", func(i int) <-chan reply { return f.begin(api.path, api.body(long(i, 20))) })
				if n := e.served.Load(); n > 8 {
					f.Errorf("the broken engine got %d of 60 requests", n)
				}
			})
		}
	}
}

func TestOnlyACompleteGenerationResetsTheBreaker(t *testing.T) {
	for path, opens := range map[string]bool{chatPath: false, "/tokenize": true} {
		inVirtualFleet(t, path, func(f *rig) {
			e := f.add("a", nil)
			f.add("spare", chatAnswer)
			f.must(f.pool.Drain("spare"))
			for i := range 5 {
				e.answer(status(500))
				f.ask(chatPath, chat(long(i, 600)))
				e.answer(chatAnswer)
				f.ask(path, chat("hi"))
			}
			if f.breakerOpened() != opens {
				f.Errorf("breaker opened: %t", !opens)
			}
		})
	}
}

func TestClientMistakesOpenNoBreaker(t *testing.T) {
	for name, api := range streamAPIs {
		for kind, answer := range map[string]http.HandlerFunc{
			"llama.cpp's 500": answers(500, "application/json", `{"error":{"code":500,"message":"Unsupported tool type: {}","type":"server_error"}}`),
			"error event":     api.sends(api.opening+fmt.Sprintf(api.failure, 400, "invalid_request_error", "Unsupported grammar"), nil),
		} {
			inVirtualFleet(t, name+" "+kind, func(f *rig) {
				a, b := f.add("a", answer), f.add("b", answer)
				for i := range 10 {
					if r := f.ask(api.path, api.body(long(i, 600))); !strings.Contains(r.text, "Unsupported") {
						f.Error(r)
					}
				}
				if n := a.served.Load() + b.served.Load(); f.breakerOpened() || n != 10 {
					f.Errorf("%d attempts, breaker opened: %t", n, f.breakerOpened())
				}
			})
		}
	}
}

func TestFailuresOfOneClientMoveOnlyThatClient(t *testing.T) {
	for header, option := range map[string]rigOption{
		"Authorization": with(func(c *rigConfig) {
			c.Tenants = people{"::1": {Name: "good", CacheSalt: "s"}, "::2": {Name: "bad", CacheSalt: "s"}}
		}),
		"X-Forwarded-For": with(func(c *rigConfig) { c.TrustedProxies = prefixes("10.0.0.0/16") }),
	} {
		inVirtualFleet(t, header, func(f *rig) {
			turn := func(i int, client string) reply {
				return f.ask(chatPath, chat(long(0, 4000), "fine", long(i, 20)), header, client)
			}
			home := f.add("home", chatAnswer)
			turn(0, "::1")
			f.add("other", status(400))
			home.answer(status(500))
			for i := range 4 {
				f.want(turn(i, "::2"), 400)
			}
			if tried := home.served.Load() - 1; f.breakerOpened() || tried != 3 {
				f.Errorf("one client tried its engine %d times, want 3; breaker opened: %t", tried, f.breakerOpened())
			}
			if r := turn(9, "::1"); home.served.Load() != 5 || !f.breakerOpened() {
				f.Errorf("a second client: %v; breaker opened: %t", r, f.breakerOpened())
			}
		}, option)
	}
}

func TestFullEngineFailsNoRequestIfAnotherIsFree(t *testing.T) {
	longtest.SkipIfShort(t)
	for name, api := range streamAPIs {
		for kind, full := range map[string]http.HandlerFunc{
			"429":         status(429),
			"error event": api.sends(api.opening+fmt.Sprintf(api.failure, 503, "overloaded_error", "The request queue is full."), nil),
		} {
			inVirtualFleet(t, name+" "+kind, func(f *rig) {
				e := f.add("full", full)
				f.add("free", delayed(time.Second, api.sends(api.whole(), nil)))
				request := func(i int) <-chan reply { return f.begin(api.path, api.body(long(i, 600))) }
				failed := f.flood(130, 20*time.Millisecond, api.ending, request)
				if learned := f.blocks.Held(f.facts("full").Number); failed > 0 || learned > 0 || f.breakerOpened() {
					f.Errorf("%d failed, %d blocks learned, breaker opened: %t", failed, learned, f.breakerOpened())
				}
				e.answer(chatAnswer)
				if f.flood(2, 0, "fine", func(i int) <-chan reply { return request(200 + i) }) == 2 {
					f.Error("the engine has room again, and gets nothing")
				}
			})
		}
	}
}

func TestRefusedKeyShowsInStatusAndFailsNoRequest(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, key := range []string{"", "wrong"} {
		for _, code := range []int{401, 403} {
			inVirtualFleet(t, fmt.Sprint(key, code), func(f *rig) {
				f.add("open", delayed(time.Second, chatAnswer))
				request := func(i int) <-chan reply { return f.begin(chatPath, chat(long(i, 600))) }
				<-request(0)
				e := f.start("locked", status(code))
				f.register(backend.Config{ID: "locked", APIKey: key})
				failed := f.flood(30, 100*time.Millisecond, "fine", request)
				if s := f.statusOf("locked"); failed > 0 || e.served.Load() != 1 || s.Reason != "key_refused" || !strings.Contains(s.LastError, "api_key_file") {
					f.Errorf("%d failed, %d refused, status %+v", failed, e.served.Load(), s)
				}
				e.answer(chatAnswer)
				time.Sleep(feedback.RefusedKeyTime)
				f.flood(4, 0, "fine", func(i int) <-chan reply { return request(100 + i) })
				if s := f.statusOf("locked"); s.Reason != "" || s.LastError != "" {
					f.Errorf("after a success: %+v", s)
				}
			})
		}
	}
}

func TestClientsOwnWrongKeyIsNotTheBackendsFault(t *testing.T) {
	inVirtualFleet(t, "401", func(f *rig) {
		body := chat(long(0, 4000), "fine", "more")
		home := f.add("home", chatAnswer)
		f.ask(chatPath, body, "Authorization", "right")
		f.add("other", chatAnswer)
		home.answer(status(401))
		f.want(f.ask(chatPath, body, "Authorization", "wrong"), 401)
		reason := f.statusOf("home").Reason
		home.answer(chatAnswer)
		if r := f.ask(chatPath, body, "Authorization", "right"); r.backend != "home" || reason != "" {
			f.Errorf("%v; reason %q", r, reason)
		}
	})
}

func TestLongPromptMovesToALongerContext(t *testing.T) {
	longtest.SkipIfShort(t)
	api := streamAPIs["chat"]
	for name, c := range map[string]struct {
		card    string
		refusal http.HandlerFunc
	}{
		"vLLM":      {`{"id":"m","max_model_len":%d}`, answers(400, "application/json", `{"error":{"message":"This model's maximum context length is exceeded"}}`)},
		"adapter":   {`{"id":"m","parent":"b"},{"id":"b","max_model_len":%d}`, answers(400, "application/json", `{"error":{"code":"context_length_exceeded"}}`)},
		"llama.cpp": {`{"id":"m","meta":{"n_ctx":%d}}`, answers(400, "application/json", `{"error":{"type":"exceed_context_size_error"}}`)},
		"SGLang":    {`{"id":"m","max_model_len":%d}`, api.sends(fmt.Sprintf(api.failure, 400, "BAD_REQUEST", "Input length exceeds the maximum allowed length"), nil)},
	} {
		inVirtualFleet(t, name, func(f *rig) {
			var short []*virtualEngine
			for i := range 5 {
				short = append(short, f.addListing(fmt.Sprint("short", i), fmt.Sprintf(c.card, 500+i), c.refusal))
			}
			if r := f.ask(chatPath, api.body(long(0, 8000))); !strings.Contains(r.text, "exceed") {
				f.Errorf("a prompt that fits nowhere: %v", r)
			}
			f.addListing("long", fmt.Sprintf(c.card, 9000), delayed(time.Second, chatAnswer))
			failed := f.flood(30, 20*time.Millisecond, "fine", func(i int) <-chan reply { return f.begin(chatPath, api.body(long(i, 8000))) })
			for _, e := range short {
				if failed > 0 || e.served.Load() > 2 {
					f.Errorf("%d failed, and %s got %d long prompts", failed, e.id, e.served.Load())
				}
				e.answer(answers(200, "application/json", saying("short")))
			}
			if f.flood(2, 0, "short", func(i int) <-chan reply { return f.begin(chatPath, api.body(long(100+i, 900))) }) == 2 {
				f.Error("short prompts avoid the short contexts too")
			}
		})
	}
}

func TestOllamasMissingModelIsRetriedElsewhere(t *testing.T) {
	inVirtualFleet(t, "/api/chat", func(f *rig) {
		f.add("a", delayed(time.Second, answers(404, "application/json", `{"error":"model 'm' not found"}`)))
		done := f.begin("/api/chat", chat("hi"))
		f.add("b", chatAnswer)
		f.want(<-done, 200, "fine")
	})
}

// The engine rejects the request after its headers, and reads the body only after the gateway has
// released the body's buffer.
func TestRefusedAttemptKeepsNeitherBodyNorConnection(t *testing.T) {
	longtest.SkipIfShort(t)
	api, body := streamAPIs["chat"], streamed(chat(long(1, 1_500_000)))
	for _, scheme := range schemes {
		for code, size := range map[int]int{429: 10, 503: 10, 502: 100_000} {
			inVirtualFleet(t, fmt.Sprint(scheme, " ", code), func(f *rig) {
				f.scheme = scheme
				got := make(chan []byte, 1)
				e := f.add("refuses", delayed(time.Second, func(w http.ResponseWriter, r *http.Request) {
					http.NewResponseController(w).EnableFullDuplex()
					w.Header().Set("Content-Length", fmt.Sprint(size))
					w.WriteHeader(code)
					io.WriteString(w, long(2, size))
					w.(http.Flusher).Flush()
					time.Sleep(10 * time.Second)
					text, _ := io.ReadAll(r.Body)
					got <- text
				}))
				done := f.begin(chatPath, body)
				f.add("streams", api.sends(api.token, delayed(time.Minute, api.sends(api.ending, nil))))
				if text := <-got; !strings.HasPrefix(body, string(text)) {
					f.Error("the refusing engine got bytes that the client did not send")
				}
				time.Sleep(10 * time.Second)
				if open, held := e.open.Load(), f.proxy.intake.BodyBytes(); open > 1 || held > 0 {
					f.Errorf("during the stream: %d connections, want the probes' connection; %d bytes of bodies", open, held)
				}
				f.want(<-done, 200, api.ending)
			})
		}
	}
}

// refusesIf responds with 400 and a message unknown to the gateway if refuses returns true. It
// serves other requests within a second.
func refusesIf(refuses func(r *http.Request, body []byte) bool) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if body, _ := io.ReadAll(r.Body); refuses(r, body) {
			badRequest("not like this")(w, r)
			return
		}
		delayed(time.Second, chatAnswer)(w, r)
	}
}

func refusesWord(word string) http.HandlerFunc {
	return refusesIf(func(_ *http.Request, body []byte) bool { return bytes.Contains(body, []byte(word)) })
}

// floodChats sends n different chats, ten a second, and counts those that fail.
func (f *rig) floodChats(n int) (failed int) {
	return f.flood(n, 100*time.Millisecond, "fine", func(int) <-chan reply { return f.begin(chatPath, chat(time.Now().String()+long(0, 2000))) })
}

func (f *rig) foundRefusing() bool {
	return strings.Contains(f.log.String(), "reason=refusing")
}

func TestStudyBackendThatFailsAtOnceGetsFewerRequests(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	for _, code := range []int{307, 400, 403, 409, 422, 500, 501} {
		viaHTTPAndPicker(t, fmt.Sprint(code), func(f *rig) {
			bad := f.add("bad", delayed(time.Second, chatAnswer))
			f.add("good", delayed(time.Second, chatAnswer))
			f.beginMany(4, "m") // both have served before one starts to fail
			bad.answer(answers(code, plainJSON, `{"error":"not like this"}`))
			failed := f.floodChats(200)
			if most := map[bool]int{false: 1, true: 20}[f.isPicker()]; failed > most || bad.served.Load() > 30 {
				f.Errorf("%d of 200 requests failed, and the backend got %d", failed, bad.served.Load())
			}
			if code != 500 && (f.breakerOpened() || !f.foundRefusing()) {
				f.Errorf("want the backend avoided, and no breaker:\n%s", f.log)
			}
			bad.answer(chatAnswer)
			time.Sleep(11 * time.Second)
			before := bad.served.Load()
			if failed := f.floodChats(20); failed > 0 || bad.served.Load()-before < 5 {
				f.Errorf("after its repair it got %d of 20 requests, and %d failed", bad.served.Load()-before, failed)
			}
		})
	}
}

func TestRequestIsRetriedPastASecondRejectingBackend(t *testing.T) {
	longtest.SkipIfShort(t)
	inVirtualFleet(t, "", func(f *rig) {
		f.add("good", delayed(time.Second, chatAnswer))
		f.begin(chatPath, chat("hi"))
		f.add("bad1", status(400))
		f.add("bad2", status(400))
		if failed := f.floodChats(100); failed > 2 {
			f.Errorf("%d of 100 requests failed", failed)
		}
	})
}

func TestOnlyTheRejectedKindOfRequestAvoidsABackend(t *testing.T) {
	longtest.SkipIfShort(t)
	inVirtualFleet(t, "no parser for tools", func(f *rig) {
		f.add("b", delayed(time.Second, chatAnswer))
		f.begin(chatPath, chat("hi"))
		a := f.add("a", refusesWord("tools"))
		failed := f.flood(100, 100*time.Millisecond, "fine", func(i int) <-chan reply {
			return f.begin(chatPath, strings.Replace(chat(long(i, 2000)), "{", []string{"{", `{"tools":[{"type":"function"}],`}[min(i%4, 1)], 1))
		})
		before := a.served.Load()
		if f.floodChats(20); failed > 1 || !f.foundRefusing() || a.served.Load()-before < 5 {
			f.Errorf("%d failed, and the backend then got %d of 20 plain chats; the log is\n%s", failed, a.served.Load()-before, f.log)
		}
	})
}

func TestRequestsThatFailEverywhereDoNotRerouteOthers(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, bad := range []int{10, 9, 5} { // bad requests in every ten
		inVirtualFleet(t, fmt.Sprint(bad), func(f *rig) {
			var sent int64
			engines := []*virtualEngine{f.add("a", refusesWord("wrong")), f.add("b", refusesWord("wrong")), f.add("c", refusesWord("wrong"))}
			failed := f.flood(300, 20*time.Millisecond, "fine", func(i int) <-chan reply {
				return f.begin(chatPath, chat(long(i, 2000)+map[bool]string{true: "wrong"}[i%10 < bad]))
			})
			for _, e := range engines {
				sent += e.served.Load()
			}
			if failed != 30*bad || sent > 300+100 || strings.Contains(f.log.String(), "WARN") {
				f.Errorf("%d requests failed, engines got %d for 300, and the log is\n%s", failed, sent, f.log)
			}
		})
	}
}

func TestSingleClientErrorIsNotRetried(t *testing.T) {
	inVirtualFleet(t, "", func(f *rig) {
		a, b := f.add("a", refusesWord("wrong")), f.add("b", refusesWord("wrong"))
		f.floodChats(4)
		f.want(f.ask(chatPath, chat("wrong")), 400)
		if n := a.served.Load() + b.served.Load(); n != 5 {
			f.Errorf("engines got %d requests for 5", n)
		}
	})
}

// addRanked adds a host that serves the data-parallel ranks 2 and 3 of a group, and rejects all
// other ranks.
func (f *rig) addRanked(owner string) (ranked *atomic.Int64) {
	ranked = new(atomic.Int64)
	e := f.start("a", refusesIf(func(r *http.Request, _ []byte) bool {
		rank := r.Header.Get(dialect.RankHeader)
		if rank == "2" || rank == "3" {
			ranked.Add(1)
			return false
		}
		return rank != ""
	}))
	e.owner = owner
	e.route("/version", answersJSON(`{"version":"0.36.0"}`))
	e.route("/metrics", answers(200, "text/plain", "vllm:num_requests_running{engine=\"2\"} 0\nvllm:num_requests_running{engine=\"3\"} 0\n"))
	f.register(backend.Config{ID: "a"})
	return ranked
}

func TestRustFrontendGetsTheRanksOfItsGroup(t *testing.T) {
	viaHTTPAndPicker(t, "", func(f *rig) {
		ranked := f.addRanked("vllm-frontend-rs")
		if failed := f.floodChats(10); failed > 0 || ranked.Load() != 10 {
			f.Errorf("%d of 10 requests failed, and %d named a rank", failed, ranked.Load())
		}
	})
}

func TestRejectionIsBlamedOnTheRankHeaderFirst(t *testing.T) {
	viaHTTPAndPicker(t, "", func(f *rig) {
		f.addRanked("vllm")
		if failed, most := f.floodChats(30), map[bool]int{true: 2}[f.isPicker()]; failed > most || f.retries() > 11 {
			f.Errorf("%d of 30 requests failed, after %v retries; the log is\n%s", failed, f.retries(), f.log)
		}
	})
}

func TestRejectionMayBeBlamedOnTheRequestIDHeader(t *testing.T) {
	for text, most := range map[string]int{"X-Request-Id must be a UUID": 0, "not like this": retry.LongStreak - 1} {
		inVirtualFleet(t, text, func(f *rig) {
			f.add("a", func(w http.ResponseWriter, r *http.Request) {
				if r.Header["X-Request-Id"] != nil {
					badRequest(text)(w, r)
					return
				}
				chatAnswer(w, r)
			})
			if failed := f.floodChats(30); failed != most || f.retries() != 1 {
				f.Errorf("%d of 30 requests failed, after %v retries", failed, f.retries())
			}
		})
	}
}

func TestFailureAtAnOperatorsPathIsNotRepeated(t *testing.T) {
	inVirtualFleet(t, "", func(f *rig) {
		a, b := f.add("a", status(500)), f.add("b", status(500))
		f.want(f.ask("/custom", `{"model":"m"}`), 500)
		if n := a.served.Load() + b.served.Load(); n != 1 {
			f.Errorf("it was sent %d times", n)
		}
	}, withCustomPath)
}

func TestTokenCountRequestIsRetriedAfterAServerError(t *testing.T) {
	for _, path := range []string{"/v1/messages/count_tokens", "/v1/responses/input_tokens", "/tokenize"} {
		for code, want := range map[int]int64{500: 2, 400: 1} {
			inVirtualFleet(t, fmt.Sprint(path, " ", code), func(f *rig) {
				a, b, c := f.add("a", status(code)), f.add("b", status(code)), f.add("c", status(code))
				f.want(f.ask(path, chat("hi")), code)
				if n := a.served.Load() + b.served.Load() + c.served.Load(); int64(n) != want {
					f.Errorf("it was sent %d times, want %d", n, want)
				}
			})
		}
	}
}

func TestConversationLeavesARefusingEngineOfAnIdleFleet(t *testing.T) {
	inVirtualFleet(t, "", func(f *rig) {
		home := f.add("home", chatAnswer)
		f.ask(chatPath, chat(long(0, 8000)))
		f.add("other", chatAnswer)
		home.answer(status(400))
		failed := f.flood(30, time.Second, "fine", func(i int) <-chan reply { return f.begin(chatPath, chat(long(0, 8000), "fine", long(i, 20))) })
		if failed >= retry.LongStreak {
			f.Errorf("%d of 30 turns failed", failed)
		}
	})
}

func TestEngineIsNotBlamedForItsOnlyClientsMistakes(t *testing.T) {
	inVirtualFleet(t, "", func(f *rig) {
		turn := func(conversation int, text string) reply {
			return f.ask(chatPath, chat(long(conversation, 8000), "fine", text))
		}
		f.add("a", refusesWord("wrong"))
		first := f.begin(chatPath, chat(long(0, 8000)))
		f.add("b", refusesWord("wrong"))
		turn(1, "hi")
		<-first
		for i := range 12 {
			f.want(turn(0, fmt.Sprint("wrong", i)), 400)
			f.want(turn(1, fmt.Sprint(i)), 200)
		}
		if f.foundRefusing() {
			f.Errorf("the log is\n%s", f.log)
		}
	})
}

func TestErrorThatFollowsARequestCountsForNoSecondBreaker(t *testing.T) {
	inVirtualFleet(t, "", func(f *rig) {
		home := f.add("home", chatAnswer)
		f.ask(chatPath, chat(long(0, 8000)))
		home.answer(status(500))
		other := f.add("other", status(500))
		for i := range 3 {
			f.want(f.ask(chatPath, chat(long(0, 8000), "fine", long(i, 20))), 500)
		}
		if s := f.pool.Get("other").Status(); other.served.Load() != 3 || s.Reason != "" || s.Breaker != "closed" {
			f.Errorf("after %d requests: %+v", other.served.Load(), s)
		}
	})
}

func TestOpeningBreakerLogsItsErrorWithoutTheEnginesText(t *testing.T) {
	for want, answer := range map[string]http.HandlerFunc{
		"status 502":        answers(502, "application/json", `{"error":{"message":"secret prompt"}}`),
		"EOF":               func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) },
		"reported an error": answers(200, "text/event-stream", `data: {"error":{"message":"secret prompt","code":500}}`+"\n\n"),
	} {
		inVirtualTime(t, func(t *testing.T) {
			g := newRig(t, 2)
			g.engines[0].answer(answer)
			for i := range 20 {
				g.expect(200, "/v1/chat/completions", chat(long(i, 600)))
			}
			line := regexp.MustCompile(`breaker opened.*`).FindString(g.log.String())
			if !strings.Contains(line, want) || strings.Contains(line, "secret") {
				t.Errorf("got the line %q, want %q in it", line, want)
			}
		})
	}
}

func TestAvoidedBackendIsShownWithItsReason(t *testing.T) {
	longtest.SkipIfShort(t)
	tenants := with(func(c *rigConfig) {
		c.Tenants = people{"main": {Name: "main"}, "monitor": {Name: "monitor"}}
		c.ShareCaches = true // so that one tenant's prompt attracts the other to "a"
	})
	for reason, answer := range map[string]http.HandlerFunc{
		"client_failures": answers(500, "application/json", `{"error":"CUDA error"}`),
		"queue_full":      status(429),
		"key_refused":     status(401),
		"missing_path":    http.NotFound,
		"short_context":   answers(400, "application/json", `{"error":{"message":"This model's maximum context length is 100 tokens."}}`),
	} {
		viaHTTPAndPicker(t, reason, func(f *rig) {
			e := f.addListing("a", `{"id":"m","max_model_len":100}`, chatAnswer)
			turn := func(i int) string { return chat(long(0, 4000), "fine", long(i, 20)) }
			f.want(f.ask(chatPath, turn(0), "Authorization", "monitor"), 200)
			// "b" rejects the prompt, so the block map does not record it there.
			f.addListing("b", `{"id":"m","max_model_len":100000}`, status(400))
			e.answer(answer)
			for i := range 3 {
				f.ask(chatPath, turn(i), "Authorization", "main")
			}
			s := f.pool.Get("a").Status()
			if len(s.Avoided) != 1 || s.Avoided[0].Reason != reason || s.Health != "healthy" {
				f.Errorf("%s, and avoided for %+v", s.Health, s.Avoided)
			}
			level := map[bool]string{true: "INFO", false: "WARN"}[reason == "short_context"]
			if n := strings.Count(f.log.String(), level+` msg="some requests avoid a backend" backend=a reason=`+reason); n != 1 {
				f.Errorf("%d lines in\n%s", n, f.log)
			}
			if now, ever := f.backendMetric("kvca_backend_problem", reason), f.backendMetric("kvca_backend_avoided_total", reason); now != 1 || ever != 1 {
				f.Errorf("the gauge is %v and the counter %v, want 1 and 1", now, ever)
			}
			if c := f.explain("?tenant=main", turn(9)).Candidates[0]; c.Eligible || c.Why != "avoided" || c.Reason != reason {
				f.Errorf("explained as %+v", c)
			}
			time.Sleep(reported.RejectionMemory)
			if s := f.pool.Get("a").Status(); len(s.Avoided) > 0 {
				f.Errorf("still avoided for %+v", s.Avoided)
			}
		}, tenants)
	}
}

// A backend with a full queue is avoided for only 0.5 s at a time, which the status and Prometheus
// would seldom catch.
func TestBriefAvoidanceStaysInStatusForHalfAMinute(t *testing.T) {
	inVirtualFleet(t, "queue_full", func(f *rig) {
		f.add("a", status(429))
		for i := range 3 {
			f.ask(chatPath, chat(long(i, 20)))
		}
		time.Sleep(25 * time.Second)
		if s := f.pool.Get("a").Status(); len(s.Avoided) != 1 || f.backendMetric("kvca_backend_problem", "queue_full") != 1 {
			f.Errorf("after 25 s it is avoided for %+v, want queue_full in status and metrics", s.Avoided)
		}
		if c := f.explain("", chat("hi")).Candidates[0]; !c.Eligible {
			f.Errorf("requests still avoid it: %+v", c)
		}
		time.Sleep(10 * time.Second)
		if s := f.pool.Get("a").Status(); len(s.Avoided) > 0 {
			f.Errorf("after 35 s it is avoided for %+v, want nothing", s.Avoided)
		}
	})
}

func TestAvoidanceIsLoggedOnceAMinute(t *testing.T) {
	inVirtualFleet(t, "90 s", func(f *rig) {
		f.add("a", chatAnswer)
		for range 45 {
			f.pool.Avoid(f.facts("a"), backend.Scope{Client: "c"}, time.Second)
			f.pool.Avoid(f.facts("a"), backend.Scope{Client: "c"}, time.Second)
			time.Sleep(2 * time.Second)
		}
		lines, counted := strings.Count(f.log.String(), "avoid a backend"), f.backendMetric("kvca_backend_avoided_total", "client_failures")
		if lines != 2 || counted != 45 {
			f.Errorf("%d lines for %v times, want 2 for 45", lines, counted)
		}
	})
}

func TestPathThatAllEnginesLackGetsNoRetryAndNoFinding(t *testing.T) {
	const path = "/v1/messages/count_tokens"
	inDiagnosedFleet(t, "with a fallback model", func(d *diagnosed) {
		engines := []*virtualEngine{d.add("a", http.NotFound), d.add("b", http.NotFound), d.addListing("spare", `{"id":"small"}`, http.NotFound)}
		for range 10 {
			d.want(d.ask(path, chat("hi")), 404)
		}
		if tries := engines[0].served.Load() + engines[1].served.Load() + engines[2].served.Load(); tries != 3+9 {
			d.Errorf("%d tries, want 3 for the first request and 1 for each other", tries)
		}
		d.wantNone(10 * time.Second)
		d.add("newer", chatAnswer)
		d.want(d.ask(path, chat("hi")), 200)
		if found := d.status().Findings; len(found) != 2 || found[0].Backend != "a" || found[1].Backend != "b" {
			d.Errorf("beside an engine with the path, the findings are %v", found)
		}
	}, withFallback)
}
