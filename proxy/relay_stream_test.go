package proxy

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/queue"
)

// sse returns a handler that writes and flushes each event, and then calls then.
func sse(events []string, then func(w http.ResponseWriter, r *http.Request)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		w.Header().Set("Content-Type", "text/event-stream; charset=utf-8")
		for _, e := range events {
			io.WriteString(w, e)
			http.NewResponseController(w).Flush()
		}
		if then != nil {
			then(w, r)
		}
	}
}

const (
	chunk    = `data: {"id":"chatcmpl-1","object":"chat.completion.chunk","choices":[{"index":0,"delta":{"content":"x"}}]}` + "\n\n"
	lastOnes = `data: {"id":"chatcmpl-1","choices":[],"usage":{"prompt_tokens":700,"total_tokens":702,"completion_tokens":2,"prompt_tokens_details":{"cached_tokens":512}}}` + "\n\ndata: [DONE]\n\n"
)

func streamed(body string) string { return strings.Replace(body, `{`, `{"stream":true,`, 1) }

func TestEachChunkIsFlushedAtOnce(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1)
		step := make(chan struct{})
		g.engines[0].answer(func(w http.ResponseWriter, r *http.Request) {
			io.Copy(io.Discard, r.Body)
			w.Header().Set("Content-Type", "text/event-stream")
			for range 5 {
				io.WriteString(w, chunk)
				http.NewResponseController(w).Flush()
				simtest.Receive(t, step) // waits until the client has the chunk
			}
			io.WriteString(w, lastOnes)
		})
		resp := g.post("/v1/chat/completions", streamed(chat(long(1, 1500))))
		lines := bufio.NewReader(resp.Body)
		for range 5 {
			if line, err := lines.ReadString('\n'); err != nil || line+"\n" != chunk {
				t.Fatalf("%q, %v", line, err)
			}
			lines.ReadString('\n')
			step <- struct{}{}
		}
		rest, err := io.ReadAll(lines)
		if err != nil || string(rest) != lastOnes {
			t.Errorf("ended with %q, %v", rest, err)
		}
		resp.Body.Close()
		metrics := g.metrics()
		for _, want := range []string{`kvca_usage_cached_tokens_total{model="m"} 512`, "kvca_reported_cached_tokens_total 512", `kvca_usage_prompt_tokens_total{model="m"} 700`} {
			if !strings.Contains(metrics, want) {
				t.Errorf("the metrics lack %q", want)
			}
		}
	})
}

func (g *rig) metrics() string {
	g.Helper()
	resp, err := g.admin.Client().Get(g.admin.URL + "/metrics")
	if err != nil {
		g.Fatal(err)
	}
	return read(g, resp)
}

// An engine sends a stream's headers before it computes anything. So the gateway must wait for the
// first body byte before it releases the prefill load and records the blocks in the block map.
func TestAStreamBeginsWithItsFirstByte(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1)
		headersOut, goOn := make(chan struct{}), make(chan struct{})
		g.engines[0].answer(sse(nil, func(w http.ResponseWriter, r *http.Request) {
			http.NewResponseController(w).Flush()
			close(headersOut)
			simtest.Receive(t, goOn)
			io.WriteString(w, chunk+lastOnes)
		}))
		done := make(chan string)
		go func() { done <- read(t, g.post("/v1/chat/completions", streamed(chat(long(1, 1500))))) }()
		simtest.Receive(t, headersOut)
		number := g.facts("e0").Number
		if load, n := g.ledger.Load(number), g.blocks.Stats().Locations; load.Novel == 0 || n != 0 {
			t.Errorf("after the headers: load %+v, %d locations; neither given back nor learned was right", load, n)
		}
		close(goOn)
		simtest.Receive(t, done)
		if n := g.blocks.Stats().Locations; n == 0 {
			t.Error("nothing was learned from the stream")
		}
	})
}

// A broken stream ends with an error event in its API's format, and the connection is aborted.
func TestBrokenStreamEndsWithItsAPIsErrorEvent(t *testing.T) {
	for _, c := range []struct{ path, body, first, want, never string }{
		{"/v1/chat/completions", streamed(chat("hi")), chunk, `data: {"error":{`, "[DONE]"},
		{"/v1/completions", `{"model":"m","prompt":"hi","stream":true}`, chunk, `data: {"error":{`, "[DONE]"},
		{"/v1/messages", `{"model":"m","max_tokens":9,"stream":true,"messages":[{"role":"user","content":"hi"}]}`, "event: message_start\ndata: {\"type\":\"message_start\",\"message\":{\"usage\":{\"input_tokens\":3}}}\n\n" + streamAPIs["messages"].token, "event: error\ndata: {\"type\":\"error\",\"error\":{\"type\":\"api_error\"", "message_stop"},
		{"/v1/responses", `{"model":"m","input":"hi","stream":true}`, "event: response.output_text.delta\ndata: {\"type\":\"response.output_text.delta\"}\n\n", "event: response.failed\ndata: {", "response.completed"},
	} {
		t.Run(c.path, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				g := newRig(t, 1)
				g.engines[0].answer(sse([]string{c.first}, func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }))
				resp := g.post(c.path, c.body)
				text, err := io.ReadAll(resp.Body)
				resp.Body.Close()
				if err == nil {
					t.Error("the connection was ended cleanly")
				}
				rest, ok := strings.CutPrefix(string(text), c.first)
				if !ok || !strings.HasPrefix(rest, c.want) || strings.Contains(rest, c.never) || !strings.Contains(rest, "stream_broken") {
					t.Errorf("the stream ended with %q", rest)
				}
			})
		})
	}
}

// The client must be able to parse the error, even if the engine sent only half of the event
// before.
func TestErrorAfterAPartialEventStartsOnANewLine(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		const line = `{"message":{"content":"a word"},"done":false}` + "\n"
		for name, c := range map[string]struct{ path, body, kind, event, between string }{
			"chat":      {"/v1/chat/completions", streamed(chat("hi")), "text/event-stream", chunk, "\n\n"},
			"responses": {"/v1/responses", respond, "text/event-stream", delta, "\n\n"},
			"Ollama":    {"/api/chat", chat("hi"), "application/x-ndjson", line, "\n"},
		} {
			for cut := len(c.event) - 3; cut <= len(c.event); cut++ {
				g := newRig(t, 1)
				g.engines[0].answer(func(w http.ResponseWriter, r *http.Request) {
					io.Copy(io.Discard, r.Body)
					w.Header().Set("Content-Type", c.kind)
					io.WriteString(w, c.event+c.event[:cut])
					http.NewResponseController(w).Flush()
					panic(http.ErrAbortHandler)
				})
				resp := g.post(c.path, c.body)
				text, _ := io.ReadAll(resp.Body) // the stream is disconnected
				resp.Body.Close()
				passed := c.event // the second event passes too if its data line is complete
				if strings.HasSuffix(c.event[:cut], "\n") {
					passed += c.event[:cut]
				}
				rest, ok := strings.CutPrefix(string(text), passed)
				rest, separated := strings.CutPrefix(rest, c.between)
				if !ok || !separated && !strings.HasSuffix(passed, c.between) || !strings.Contains(rest, "stream_broken") || strings.Contains(rest, `"x"`) {
					t.Errorf("%s: behind %q came %q", name, passed, rest)
				}
			}
		}
	})
}

// The gateway does not know the final event of other paths, and HTTP/1.0 engines end a stream by
// closing the connection.
func TestStreamsOfUnknownPathsMayEndWithTheConnection(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1, with(func(c *rigConfig) { c.Paths = []string{"/run/events"} }))
		const text = "data: {\"delta\":\"a\"}\n\ndata: {\"type\":\"done\"}\n\n"
		g.engines[0].answer(func(w http.ResponseWriter, r *http.Request) {
			io.Copy(io.Discard, r.Body)
			breakOff(w, text, false)
		})
		for path, body := range map[string]string{"/run/events": `{"x":1}`, "/v1/audio/speech": `{"model":"m","input":"x"}`} {
			if got := g.expect(200, path, body); got != text {
				t.Errorf("%s: the stream was %q", path, got)
			}
		}
		if !strings.Contains(g.metrics(), "kvca_broken_responses_total 0") {
			t.Error("a stream counts as broken")
		}
	})
}

// By default, nginx buffers a stream until it ends.
func TestStreamsTellNginxNotToBufferThem(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1)
		g.engines[0].answer(sse([]string{chunk, lastOnes}, nil))
		resp := g.post("/v1/chat/completions", streamed(chat("hi")))
		if read(t, resp); resp.Header.Get("X-Accel-Buffering") != "no" {
			t.Errorf("the header is %v", resp.Header)
		}
	})
}

func TestNonStreamingResponseThatBreaksIsAnError(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1)
		g.engines[0].answer(func(w http.ResponseWriter, r *http.Request) {
			io.Copy(io.Discard, r.Body)
			w.Header().Set("Content-Length", "1000")
			io.WriteString(w, `{"id":`)
			http.NewResponseController(w).Flush()
			panic(http.ErrAbortHandler)
		})
		if text := g.expect(502, chatPath, chat("hi")); codeOf(t, text) != "backend_failed" {
			t.Error(text)
		}
	})
}

func TestEnginesErrorEventIsForwardedAndNothingIsLearned(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1)
		stream := `data: {"error": {"message": "out of memory", "code": 500}}` + "\n\ndata: [DONE]\n\n"
		g.engines[0].answer(sse([]string{stream}, nil))
		if got := g.expect(200, "/v1/chat/completions", streamed(chat(long(1, 2000)))); got != stream {
			t.Errorf("the stream changed to %q", got)
		}
		if n := g.blocks.Stats().Locations; n != 0 {
			t.Errorf("%d locations were learned", n)
		}
		if !strings.Contains(g.metrics(), "kvca_engine_error_events_total 1") {
			t.Error("the error event was not counted")
		}
	})
}

// When the client disconnects, during prefill or mid-stream, the engine's request is cancelled.
func TestAClientThatLeavesCancelsTheBackend(t *testing.T) {
	for _, phase := range []string{"prefill", "prefill after headers", "stream"} {
		t.Run(phase, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				g := newRig(t, 1)
				reached, cancelled := make(chan struct{}), make(chan struct{})
				g.engines[0].answer(func(w http.ResponseWriter, r *http.Request) {
					io.Copy(io.Discard, r.Body)
					w.Header().Set("Content-Type", "text/event-stream")
					if phase == "stream" {
						io.WriteString(w, chunk)
					}
					if phase != "prefill" {
						http.NewResponseController(w).Flush()
					}
					close(reached)
					<-r.Context().Done()
					close(cancelled)
				})
				ctx, leave := context.WithCancel(context.Background())
				req, _ := http.NewRequestWithContext(ctx, http.MethodPost, g.client.URL+"/v1/chat/completions", strings.NewReader(streamed(chat(long(1, 2000)))))
				left := make(chan error)
				go func() {
					resp, err := g.client.Client().Do(req)
					if err == nil {
						_, err = io.ReadAll(resp.Body)
						resp.Body.Close()
					}
					left <- err
				}()
				simtest.Receive(t, reached)
				if phase == "stream" {
					g.await("the stream has begun", func() bool { return g.blocks.Stats().Locations > 0 })
				}
				leave()
				if err := simtest.Receive(t, left); !errors.Is(err, context.Canceled) {
					t.Errorf("the client saw %v", err)
				}
				select {
				case <-cancelled:
				case <-time.After(10 * time.Second):
					t.Fatal("the engine was never told")
				}
				g.await("request over", func() bool { return g.proxy.InFlight() == 0 })
				if n := g.blocks.Stats().Locations; (n != 0) != (phase == "stream") {
					t.Errorf("%d locations", n)
				}
				if s := g.facts("e0").Standing(); s != fleet.Available {
					t.Errorf("the backend is %v because a client left", s)
				}
			})
		})
	}
}

func TestBackendIsCancelledWithin50msOfItsClient(t *testing.T) {
	for _, scheme := range schemes {
		for phase, sent := range map[string]string{"prefill": "", "stream": chunk} {
			inVirtualFleet(t, scheme+" "+phase, func(f *rig) {
				cancelled := make(chan time.Time, 1)
				f.scheme = scheme
				f.add("e", func(w http.ResponseWriter, r *http.Request) {
					io.Copy(io.Discard, r.Body)
					if sent != "" {
						sse([]string{sent}, nil)(w, r)
					}
					<-r.Context().Done()
					cancelled <- time.Now()
				})
				f.http.Timeout = time.Second
				left := time.Now().Add(f.http.Timeout)
				f.ask(chatPath, streamed(chat("hi")))
				if late := (<-cancelled).Sub(left); late < 0 || late > 50*time.Millisecond {
					f.Errorf("the engine was told %v after the client had left", late)
				}
			})
		}
	}
}

func TestManyClientsThatLeaveLeakNothing(t *testing.T) {
	longtest.SkipIfShort(t)
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 4)
		for _, e := range g.engines {
			e.answer(sse(nil, func(w http.ResponseWriter, r *http.Request) {
				for range 20 {
					select {
					case <-r.Context().Done():
						return
					case <-time.After(time.Duration(rand.IntN(3000)) * time.Microsecond):
					}
					io.WriteString(w, chunk)
					http.NewResponseController(w).Flush()
				}
				io.WriteString(w, lastOnes)
			}))
		}
		var clients sync.WaitGroup
		limit := make(chan struct{}, 64)
		for i := range 500 {
			limit <- struct{}{}
			clients.Go(func() {
				defer func() { simtest.Receive(t, limit) }()
				ctx, cancel := context.WithTimeout(context.Background(), time.Duration(rand.IntN(40_000))*time.Microsecond)
				defer cancel()
				req, _ := http.NewRequestWithContext(ctx, http.MethodPost, g.client.URL+"/v1/chat/completions", strings.NewReader(streamed(chat(long(i, 3000)))))
				if resp, err := g.client.Client().Do(req); err == nil {
					io.Copy(io.Discard, resp.Body)
					resp.Body.Close()
				}
			})
		}
		clients.Wait() // the rig then checks for leaks
	})
}

func TestAClientThatLeavesDuringItsUpload(t *testing.T) {
	g := newRig(t, 1, onLoopback)
	conn, err := g.dialGateway()
	if err != nil {
		t.Fatal(err)
	}
	fmt.Fprintf(conn, "POST /v1/chat/completions HTTP/1.1\r\nHost: x\r\nContent-Length: 100000\r\n\r\n{\"model\":")
	g.await("request begun", func() bool { return g.proxy.InFlight() == 1 })
	conn.Close()
	g.await("request over", func() bool { return g.proxy.InFlight() == 0 })
	if n := g.engines[0].served.Load(); n != 0 {
		t.Errorf("the engine got %d requests", n)
	}
}

func TestASlowUploadIsRefused(t *testing.T) {
	g := newRig(t, 1, onLoopback, func(c *rigConfig, _ *router.Config, _ *poolConfig) { c.UploadIdle = 50 * time.Millisecond })
	conn, err := g.dialGateway()
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	fmt.Fprintf(conn, "POST /v1/chat/completions HTTP/1.1\r\nHost: x\r\nContent-Length: 100000\r\n\r\n{\"model\":")
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		t.Fatal(err)
	}
	if code := codeOf(t, read(t, resp)); resp.StatusCode != http.StatusRequestTimeout || code != "upload_timeout" {
		t.Errorf("status %d, code %s", resp.StatusCode, code)
	}
}

// After a TCP reset, nginx ignores the response and returns 502 to its own client.
func TestRefusalBeforeTheBodyResetsNoConnection(t *testing.T) {
	g := newRig(t, 1, onLoopback)
	for _, connection := range []string{"close", "keep-alive"} {
		conn, err := g.dialGateway()
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		body := strings.Repeat("x", 30000)
		fmt.Fprintf(conn, "POST /nowhere HTTP/1.1\r\nHost: x\r\nConnection: %s\r\nContent-Length: %d\r\n\r\n%s", connection, len(body), body)
		if answer, err := io.ReadAll(conn); err != nil || !strings.HasPrefix(string(answer), "HTTP/1.1 404") {
			t.Errorf("Connection: %s: got %.40q and the error %v", connection, answer, err)
		}
	}
}

func TestClientThatReadsNothingIsDisconnected(t *testing.T) {
	longtest.SkipIfShort(t)
	g := newRig(t, 1, onLoopback, func(c *rigConfig, _ *router.Config, _ *poolConfig) { c.WriteIdle = 100 * time.Millisecond })
	stopped := make(chan struct{})
	g.engines[0].answer(sse(nil, func(w http.ResponseWriter, r *http.Request) {
		defer close(stopped)
		big := strings.Repeat(chunk, 1000)
		for range 1000 { // 100 MB, more than the socket buffers hold
			if _, err := io.WriteString(w, big); err != nil {
				return
			}
		}
	}))
	conn, err := g.dialGateway()
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	body := streamed(chat("hi"))
	fmt.Fprintf(conn, "POST /v1/chat/completions HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%s", len(body), body)
	select {
	case <-stopped:
	case <-time.After(20 * time.Second):
		t.Fatal("the engine still writes to a client that takes nothing")
	}
}

func TestHTTP2WithoutTLS(t *testing.T) {
	g := newRig(t, 1, onLoopback)
	g.engines[0].answer(sse([]string{chunk, lastOnes}, nil))
	protocols := new(http.Protocols)
	protocols.SetUnencryptedHTTP2(true)
	transport := &http.Transport{Protocols: protocols}
	defer transport.CloseIdleConnections()
	resp, err := (&http.Client{Transport: transport}).Post(g.client.URL+"/v1/chat/completions", "application/json", strings.NewReader(streamed(chat("hi"))))
	if err != nil {
		t.Fatal(err)
	}
	if text := read(t, resp); resp.ProtoMajor != 2 || text != chunk+lastOnes {
		t.Errorf("HTTP/%d: %q", resp.ProtoMajor, text)
	}
}

// OpenAI's client accepts a final event only if it has the ID of the first event. Other clients
// sort events by their sequence numbers.
func TestABrokenResponseEndsUnderItsOwnID(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		const created = `data: {"type":"response.created","sequence_number":0,"response":{"id":"resp_7"}}` + "\n\n"
		for name, c := range map[string]struct {
			events string
			next   float64
			id     any
		}{
			"numbers":    {created + `data: {"type":"response.output_text.delta","delta":"a","sequence_number": 41}` + "\n\n", 42, "resp_7"},
			"no numbers": {strings.Replace(created, `"sequence_number":0,`, "", 1) + `data: {"type":"response.output_text.delta","delta":"a"}` + "\n\n", 2, "resp_7"},
			"no id":      {`data: {"type":"response.output_text.delta","delta":"a","sequence_number":3}` + "\n\n", 4, nil},
		} {
			g := newRig(t, 1)
			g.engines[0].answer(sse([]string{c.events}, func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }))
			resp := g.post("/v1/responses", respond)
			text, _ := io.ReadAll(resp.Body) // the stream is disconnected
			resp.Body.Close()
			_, last, _ := strings.Cut(string(text), "event: response.failed\ndata: ")
			var event struct {
				Type     string
				Number   any `json:"sequence_number"`
				Response struct{ ID any }
				Error    any
			}
			if err := json.Unmarshal([]byte(last), &event); err != nil || event.Type != "response.failed" || event.Number != c.next || event.Response.ID != c.id || (event.Error == nil) != (c.id != nil) {
				t.Errorf("%s: the stream ended with %q, %v", name, last, err)
			}
		}
	})
}

const message = `{"model":"m","max_tokens":9,"stream":true,"messages":[{"role":"user","content":"hi"}]}`

// quick makes keep-alives come every few milliseconds.
var quick = with(func(c *rigConfig) { c.StreamKeepalive = 5 * time.Millisecond })

// readKeepalives reads the given number of keep-alives, and fails for anything else.
func readKeepalives(t testing.TB, lines *bufio.Reader, n int) {
	t.Helper()
	for range n {
		line, err := lines.ReadString('\n')
		if err != nil || line != "\n" {
			t.Fatalf("%q, %v: want a keep-alive", line, err)
		}
		if empty, _ := lines.ReadString('\n'); empty != "\n" {
			t.Fatalf("a keep-alive is followed by %q", empty)
		}
	}
}

// afterKeepalives returns the rest of a stream without its keep-alives. On a busy machine, they
// also appear between events.
func afterKeepalives(t testing.TB, lines *bufio.Reader) string {
	t.Helper()
	rest, err := io.ReadAll(lines)
	if err != nil {
		t.Fatalf("%v behind %q", err, rest)
	}
	return regexp.MustCompile("\n{3,}").ReplaceAllString(strings.TrimLeft(string(rest), "\n"), "\n\n")
}

func TestWaitingClientGetsKeepalivesAndTheRequestIsStillRetried(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, phase := range []string{"before headers", "after headers", "after the opening"} {
		t.Run(phase, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				g := newRig(t, 2, quick)
				goOn, first := make(chan struct{}), make(chan struct{}, 1)
				first <- struct{}{}
				for _, e := range g.engines {
					e.answer(func(w http.ResponseWriter, r *http.Request) {
						io.Copy(io.Discard, r.Body)
						select {
						case <-first:
						default:
							sse([]string{opening("resp_kept"), delta, completed}, nil)(w, r)
							return
						}
						if phase != "before headers" {
							w.Header().Set("Content-Type", "text/event-stream")
							if phase == "after the opening" {
								io.WriteString(w, opening("resp_lost"))
							}
							http.NewResponseController(w).Flush()
						}
						simtest.Receive(t, goOn)
						panic(http.ErrAbortHandler)
					})
				}
				resp := g.post("/v1/responses", respond)
				defer resp.Body.Close()
				if kind := resp.Header.Get("Content-Type"); resp.StatusCode != 200 || !strings.HasPrefix(kind, "text/event-stream") || resp.Header.Get("X-Request-Id") == "" {
					t.Errorf("status %d, type %q", resp.StatusCode, kind)
				}
				lines := bufio.NewReader(resp.Body)
				readKeepalives(t, lines, 3)
				close(goOn)
				if rest := afterKeepalives(t, lines); rest != opening("resp_kept")+delta+completed {
					t.Errorf("behind the keep-alives came %q", rest)
				}
			})
		})
	}
}

func TestQueuedClientGetsKeepalives(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1, quick, with(func(c *rigConfig) {
			c.MaxActive, c.Queue = 1, queue.New(queue.Config{MaxWaiting: 4, MaxWait: time.Minute}, nil)
		}))
		goOn, busy := make(chan struct{}), make(chan struct{}, 2)
		g.engines[0].answer(sse(nil, func(w http.ResponseWriter, r *http.Request) {
			busy <- struct{}{}
			simtest.Receive(t, goOn)
			io.WriteString(w, chunk+lastOnes)
		}))
		done := make(chan struct{})
		go func() { defer close(done); read(t, g.post("/v1/chat/completions", streamed(chat("first")))) }()
		simtest.Receive(t, busy)
		resp := g.post("/v1/chat/completions", streamed(chat("second")))
		defer resp.Body.Close()
		lines := bufio.NewReader(resp.Body)
		readKeepalives(t, lines, 2)
		if len(busy) != 0 {
			t.Error("the second request did not wait")
		}
		close(goOn)
		if rest := afterKeepalives(t, lines); rest != chunk+lastOnes {
			t.Errorf("behind the keep-alives came %q", rest)
		}
		simtest.Receive(t, done)
	})
}

// Once a keep-alive has begun the stream, an error must be sent as an event in that stream.
func TestErrorsAfterAKeepalive(t *testing.T) {
	longtest.SkipIfShort(t)
	refusals := map[string]struct {
		status int
		body   string
		want   []string
	}{
		"refused":            {400, `{"error":{"message":"too \"long\"","type":"BadRequestError","param":"input","code":"context_length"}}`, []string{`too \"long\"`, `context_length`}},
		"refused in text":    {422, "no such thing\n", []string{`"no such thing"`, "backend_refused"}},
		"refused by FastAPI": {400, `{"detail":"odd"}`, []string{`"odd"`}},
		"whole":              {200, saying("x"), []string{"not_streamed"}},
		"all are full":       {503, `{"message":"full","code":503}`, []string{`"full"`}},
	}
	for path, c := range map[string]struct{ body, prefix string }{
		"/v1/chat/completions": {streamed(chat("hi")), `data: {"error":{`},
		"/v1/messages":         {message, "event: error\ndata: {\"type\":\"error\",\"error\":{"},
		"/v1/responses":        {respond, "event: response.failed\ndata: {"},
	} {
		for name, r := range refusals {
			t.Run(path+" "+name, func(t *testing.T) {
				inVirtualTime(t, func(t *testing.T) {
					b := new(book)
					g := newRig(t, 1, quick, with(func(c *rigConfig) { c.Observers = append(c.Observers, b) }))
					goOn := make(chan struct{})
					g.engines[0].answer(func(w http.ResponseWriter, q *http.Request) {
						io.Copy(io.Discard, q.Body)
						simtest.Receive(t, goOn)
						w.Header().Set("Content-Type", "application/json")
						w.WriteHeader(r.status)
						io.WriteString(w, r.body)
					})
					resp := g.post(path, c.body)
					defer resp.Body.Close()
					lines := bufio.NewReader(resp.Body)
					readKeepalives(t, lines, 1)
					close(goOn)
					rest := afterKeepalives(t, lines)
					if !strings.HasPrefix(rest, c.prefix) || !strings.HasSuffix(rest, "\n\n") || strings.Count(rest, "\n\n") != 1 {
						t.Errorf("behind the keep-alive came %q", rest)
					}
					for _, want := range r.want {
						if !strings.Contains(rest, want) {
							t.Errorf("%q lacks %s", rest, want)
						}
					}
					if got := b.last(g, 1).Status; got != r.status && !(r.status == 200 && got == 502) {
						t.Errorf("recorded as %d, want %d", got, r.status)
					}
				})
			})
		}
	}
}

func TestGatewaysOwnErrorAfterAKeepalive(t *testing.T) {
	g := newRig(t, 1, onLoopback, quick)
	goOn := make(chan struct{})
	g.engines[0].answer(func(w http.ResponseWriter, r *http.Request) {
		simtest.Receive(t, goOn)
		hangUp(w, r)
	})
	resp := g.post("/v1/messages", message)
	defer resp.Body.Close()
	lines := bufio.NewReader(resp.Body)
	readKeepalives(t, lines, 1)
	close(goOn)
	if rest := afterKeepalives(t, lines); !strings.HasPrefix(rest, "event: error\ndata: {") || !strings.Contains(rest, "backend_failed") {
		t.Errorf("behind the keep-alive came %q", rest)
	}
}

// Some engines are silent while they generate a long tool call. A keep-alive in the middle of an
// event would corrupt the event.
func TestAStreamThatPausesHasKeepalivesBetweenItsEvents(t *testing.T) {
	longtest.SkipIfShort(t)
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1, quick)
		step := make(chan struct{})
		g.engines[0].answer(sse([]string{chunk}, func(w http.ResponseWriter, r *http.Request) {
			simtest.Receive(t, step)
			for _, part := range []string{chunk[:40], chunk[40:]} {
				io.WriteString(w, part)
				http.NewResponseController(w).Flush()
				time.Sleep(50 * time.Millisecond) // ten keep-alive intervals
			}
			io.WriteString(w, lastOnes)
		}))
		resp := g.post("/v1/chat/completions", streamed(chat("hi")))
		defer resp.Body.Close()
		lines := bufio.NewReader(resp.Body)
		for line := ""; line+"\n" != chunk; { // a keep-alive may come before it
			var err error
			if line, err = lines.ReadString('\n'); err != nil {
				t.Fatal(err)
			}
		}
		lines.ReadString('\n')
		readKeepalives(t, lines, 3)
		close(step)
		rest, err := io.ReadAll(lines)
		if err != nil {
			t.Fatal(err)
		}
		if events := simtest.WithoutKeepalives(string(rest)); events != chunk+lastOnes || strings.Count(string(rest), chunk) != 1 {
			t.Errorf("behind the keep-alives came %q", rest)
		}
	})
}

// Only SSE streams get keep-alives, and only if keep-alives are enabled.
func TestOtherAnswersHaveNoKeepalives(t *testing.T) {
	longtest.SkipIfShort(t)
	for name, c := range map[string]struct {
		path, body string
		option     rigOption
	}{
		"unstreamed":   {"/v1/chat/completions", chat("hi"), quick},
		"Ollama":       {"/api/chat", streamed(chat("hi")), quick},
		"switched off": {"/v1/chat/completions", streamed(chat("hi")), with(func(c *rigConfig) { c.StreamKeepalive = 0 })},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				g := newRig(t, 1, c.option)
				g.engines[0].answer(func(w http.ResponseWriter, r *http.Request) {
					io.Copy(io.Discard, r.Body)
					time.Sleep(50 * time.Millisecond) // ten keep-alive intervals
					w.WriteHeader(418)
				})
				g.expect(418, c.path, c.body)
			})
		})
	}
}

// Codex and others close the connection once they have read the last event.
func TestDisconnectAfterTheLastEventCountsAsServed(t *testing.T) {
	final := map[string]struct{ path, body, kind, text string }{
		"responses": {"/v1/responses", respond, "text/event-stream", delta + completed},
		"messages":  {"/v1/messages", message, "text/event-stream", "event: message_delta\ndata: {\"type\":\"message_delta\",\"usage\":{\"input_tokens\":700,\"output_tokens\":2}}\n\nevent: message_stop\ndata: {\"type\":\"message_stop\"}\n\n"},
		"chat":      {"/v1/chat/completions", streamed(chat("hi")), "text/event-stream", chunk + lastOnes},
		"Ollama":    {"/api/chat", chat("hi"), "application/x-ndjson", `{"model":"m","done":true,"prompt_eval_count":700,"eval_count":2}` + "\n"},
	}
	for name, c := range final {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				b := new(book)
				g := newRig(t, 1, with(func(c *rigConfig) { c.Observers = append(c.Observers, b) }))
				g.engines[0].answer(func(w http.ResponseWriter, r *http.Request) {
					io.Copy(io.Discard, r.Body)
					w.Header().Set("Content-Type", c.kind)
					io.WriteString(w, c.text)
					http.NewResponseController(w).Flush()
					<-r.Context().Done() // the end of the stream comes too late
				})
				resp := g.post(c.path, c.body)
				if _, err := io.ReadFull(resp.Body, make([]byte, len(c.text))); err != nil {
					t.Fatal(err)
				}
				resp.Body.Close()
				if r := b.last(g, 1); r.Status != 200 || r.PromptTokens != 700 || r.OutputTokens != 2 {
					t.Errorf("recorded with status %d, %d tokens in and %d out", r.Status, r.PromptTokens, r.OutputTokens)
				}
				if s := g.facts("e0").Standing(); s != fleet.Available {
					t.Errorf("the backend is %v because a client left", s)
				}
			})
		})
	}
}

func TestDisconnectBeforeTheLastEventCountsAsCancelled(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		for path, body := range map[string]string{"/v1/chat/completions": streamed(chat("hi")), "/generate_stream": `{"inputs":"hi"}`} {
			b := new(book)
			g := newRig(t, 1, with(func(c *rigConfig) { c.Observers = append(c.Observers, b) }))
			g.engines[0].answer(sse([]string{chunk}, func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }))
			resp := g.post(path, body)
			if _, err := io.ReadFull(resp.Body, make([]byte, len(chunk))); err != nil {
				t.Fatal(err)
			}
			resp.Body.Close()
			if r := b.last(g, 1); r.Status != 499 {
				t.Errorf("%s: recorded with status %d", path, r.Status)
			}
		}
	})
}

// Codex tries a WebSocket first. It retries for seconds after any status except 426.
func TestWebSocketOnResponsesIsRejectedWith426(t *testing.T) {
	g := newRig(t, 1, onLoopback)
	_, _, resp := g.dial("/v1/responses", "", "")
	if code := codeOf(t, read(t, resp)); resp.StatusCode != http.StatusUpgradeRequired || code != "no_websocket" || resp.Header.Get("Upgrade") == "" {
		t.Errorf("status %d, code %s, header %v", resp.StatusCode, code, resp.Header)
	}
	if plain := g.getURL(g.client.URL + "/v1/responses"); plain.StatusCode != http.StatusMethodNotAllowed {
		t.Errorf("a plain GET got %d", plain.StatusCode)
	} else {
		read(t, plain)
	}
}

// An HTTP/2 stream has its own write timer, which ends the stream even while nothing is being
// written.
func TestHTTP2StreamMayPauseLongerThanTheWriteTimeout(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1, with(func(c *rigConfig) { c.WriteIdle, c.StreamKeepalive = 50*time.Millisecond, 20*time.Millisecond }))
		g.engines[0].answer(func(w http.ResponseWriter, r *http.Request) {
			io.Copy(io.Discard, r.Body)
			time.Sleep(150 * time.Millisecond)
			sse([]string{chunk}, func(w http.ResponseWriter, r *http.Request) {
				time.Sleep(150 * time.Millisecond)
				io.WriteString(w, lastOnes)
			})(w, r)
		})
		g.serveVersion(2, g.proxy)
		r := g.request(http.MethodPost, "http://front"+chatPath, streamed(chat("hi")))
		if r.err != nil || simtest.WithoutKeepalives(r.text) != chunk+lastOnes {
			t.Errorf("got %v, want the whole stream", r)
		}
	})
}

func TestKeepalivesAreDelayedOnlyWhileTheQueueMaySoonRejectTheStream(t *testing.T) {
	const s = time.Second
	for name, c := range map[string]struct {
		waitsForQueue      bool
		queueWait, busyFor time.Duration
		status             int
		headerAfter        time.Duration
	}{
		"refused":                 {true, 30 * s, 90 * s, 429, 30 * s},
		"a fixed interval":        {false, 30 * s, 90 * s, 200, 15 * s},
		"a distant deadline":      {true, 55 * s, 90 * s, 200, 15 * s},
		"admitted at once":        {true, 30 * s, 0, 200, 15 * s},
		"admitted early":          {true, 30 * s, 5 * s, 200, 15 * s},
		"admitted when it is due": {true, 30 * s, 20 * s, 200, 20 * s},
	} {
		inVirtualFleet(t, name, func(f *rig) {
			api := streamAPIs["chat"]
			e := f.add("a", delayed(c.busyFor, chatAnswer))
			first := f.begin(chatPath, chat("first"))
			e.answer(delayed(time.Minute, api.sends(api.whole(), nil)))
			began := time.Now()
			resp, err := f.http.Post("http://gateway"+chatPath, "application/json", strings.NewReader(api.body("second")))
			f.must(err)
			if took := time.Since(began); resp.StatusCode != c.status || (took-c.headerAfter).Abs() > s {
				f.Errorf("status %d after %v, want %d after %v", resp.StatusCode, took, c.status, c.headerAfter)
			}
			read(f, resp)
			<-first
		}, withQueue(1), with(func(cfg *rigConfig) {
			cfg.KeepaliveWaitsForQueue = c.waitsForQueue
			cfg.Queue.SetMaxWait(c.queueWait)
		}))
	}
}
