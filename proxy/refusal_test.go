package proxy

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/request/feedback"
)

func aborts(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }

func TestEngineThatFailsLateDrawsFewRequests(t *testing.T) {
	longtest.SkipIfShort(t)
	for name, api := range streamAPIs {
		for kind, broken := range map[string]http.HandlerFunc{
			"error event": api.sends(api.opening+api.token+fmt.Sprintf(api.failure, 500, "server_error", "decode failed"), nil),
			"cut":         api.sends(api.opening+api.token, aborts),
			"stops short": api.sends(api.opening+api.token, nil),
			"no output":   api.sends(api.opening, aborts),
			"unstreamed":  streamAPI{contentType: "application/json"}.sends(`{"id":`, aborts),
		} {
			inVirtualFleet(t, name+" "+kind, func(f *virtualFleet) {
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

func TestOnlyAWholeGenerationResetsTheBreaker(t *testing.T) {
	for path, opens := range map[string]bool{chatPath: false, "/tokenize": true} {
		inVirtualFleet(t, path, func(f *virtualFleet) {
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
			inVirtualFleet(t, name+" "+kind, func(f *virtualFleet) {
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
		inVirtualFleet(t, header, func(f *virtualFleet) {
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

func TestFullEngineFailsNoRequestBesideAFreeOne(t *testing.T) {
	longtest.SkipIfShort(t)
	for name, api := range streamAPIs {
		for kind, full := range map[string]http.HandlerFunc{
			"429":         status(429),
			"error event": api.sends(api.opening+fmt.Sprintf(api.failure, 503, "overloaded_error", "The request queue is full."), nil),
		} {
			inVirtualFleet(t, name+" "+kind, func(f *virtualFleet) {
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
			inVirtualFleet(t, fmt.Sprint(key, code), func(f *virtualFleet) {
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
	inVirtualFleet(t, "401", func(f *virtualFleet) {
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
		inVirtualFleet(t, name, func(f *virtualFleet) {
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

func TestOllamasMissingModelMovesTheRequestOn(t *testing.T) {
	inVirtualFleet(t, "/api/chat", func(f *virtualFleet) {
		f.add("a", delayed(time.Second, answers(404, "application/json", `{"error":"model 'm' not found"}`)))
		done := f.begin("/api/chat", chat("hi"))
		f.add("b", chatAnswer)
		f.want(<-done, 200, "fine")
	})
}

// The engine refuses by the headers, and reads the body when the gateway has released its buffer.
func TestRefusedAttemptKeepsNeitherBodyNorConnection(t *testing.T) {
	longtest.SkipIfShort(t)
	api, body := streamAPIs["chat"], streamed(chat(long(1, 1_500_000)))
	for _, scheme := range schemes {
		for code, size := range map[int]int{429: 10, 503: 10, 502: 100_000} {
			inVirtualFleet(t, fmt.Sprint(scheme, " ", code), func(f *virtualFleet) {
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
					f.Errorf("during the stream: %d connections, want that of the probes; %d bytes of bodies", open, held)
				}
				f.want(<-done, 200, api.ending)
			})
		}
	}
}
