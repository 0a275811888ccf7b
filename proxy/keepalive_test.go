package proxy

import (
	"bufio"
	"io"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/router/fleet"
	"kvca/router/queue"
)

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

// afterKeepalives is the rest of a stream without its keep-alives. A busy machine gets some between the events too.
func afterKeepalives(t testing.TB, lines *bufio.Reader) string {
	t.Helper()
	rest, err := io.ReadAll(lines)
	if err != nil {
		t.Fatalf("%v behind %q", err, rest)
	}
	return regexp.MustCompile("\n{3,}").ReplaceAllString(strings.TrimLeft(string(rest), "\n"), "\n\n")
}

func TestAWaitingClientHearsSomethingAndTheRequestMovesOn(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, phase := range []string{"before headers", "after headers", "after the opening"} {
		t.Run(phase, func(t *testing.T) {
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
	}
}

func TestAClientThatWaitsForItsTurnHearsSomething(t *testing.T) {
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
}

// What would have been an answer of its own is an event of the stream that has begun.
func TestErrorsBehindAKeepalive(t *testing.T) {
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
		}
	}
}

func TestTheGatewaysOwnErrorBehindAKeepalive(t *testing.T) {
	g := newRig(t, 1, quick)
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

// Some engines are silent while they write a long call of a tool. A keep-alive in the middle of
// an event would break it.
func TestAStreamThatPausesHasKeepalivesBetweenItsEvents(t *testing.T) {
	longtest.SkipIfShort(t)
	g := newRig(t, 1, quick)
	step := make(chan struct{})
	g.engines[0].answer(sse([]string{chunk}, func(w http.ResponseWriter, r *http.Request) {
		simtest.Receive(t, step)
		for _, part := range []string{chunk[:40], chunk[40:]} {
			io.WriteString(w, part)
			http.NewResponseController(w).Flush()
			time.Sleep(50 * time.Millisecond) // ten keep-alives' time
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
}

// Keepalives are for event streams only, and for who wants them.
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
			g := newRig(t, 1, c.option)
			g.engines[0].answer(func(w http.ResponseWriter, r *http.Request) {
				io.Copy(io.Discard, r.Body)
				time.Sleep(50 * time.Millisecond) // ten keep-alives' time
				w.WriteHeader(418)
			})
			g.expect(418, c.path, c.body)
		})
	}
}

// Codex and others close the connection once they have read the last event.
func TestAClientThatHangsUpBehindTheLastEventWasServed(t *testing.T) {
	final := map[string]struct{ path, body, kind, text string }{
		"responses": {"/v1/responses", respond, "text/event-stream", delta + completed},
		"messages":  {"/v1/messages", message, "text/event-stream", "event: message_delta\ndata: {\"type\":\"message_delta\",\"usage\":{\"input_tokens\":700,\"output_tokens\":2}}\n\nevent: message_stop\ndata: {\"type\":\"message_stop\"}\n\n"},
		"chat":      {"/v1/chat/completions", streamed(chat("hi")), "text/event-stream", chunk + lastOnes},
		"Ollama":    {"/api/chat", chat("hi"), "application/x-ndjson", `{"model":"m","done":true,"prompt_eval_count":700,"eval_count":2}` + "\n"},
	}
	for name, c := range final {
		t.Run(name, func(t *testing.T) {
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
	}
}

func TestAClientThatHangsUpBeforeTheLastEventHasLeft(t *testing.T) {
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
}

// Codex asks for a WebSocket first. Any status but this one it tries again for seconds.
func TestAWebSocketOnResponsesIsRefusedForGood(t *testing.T) {
	g := newRig(t, 1)
	_, _, resp := g.dial("/v1/responses", "", "")
	if code := codeOf(t, read(t, resp)); resp.StatusCode != http.StatusUpgradeRequired || code != "no_websocket" || resp.Header.Get("Upgrade") == "" {
		t.Errorf("status %d, code %s, header %v", resp.StatusCode, code, resp.Header)
	}
	if plain := mustGet(t, g.client.URL+"/v1/responses"); plain.StatusCode != http.StatusMethodNotAllowed {
		t.Errorf("a plain GET got %d", plain.StatusCode)
	} else {
		read(t, plain)
	}
}

// An HTTP/2 stream has a timer of its own for writes, which ends it although nothing is
// being written.
func TestAnHTTP2StreamMayPauseForLongerThanAWrite(t *testing.T) {
	longtest.SkipIfShort(t)
	g := newRig(t, 1, with(func(c *rigConfig) { c.WriteIdle, c.StreamKeepalive = 50*time.Millisecond, 20*time.Millisecond }))
	g.engines[0].answer(func(w http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		time.Sleep(150 * time.Millisecond)
		sse([]string{chunk}, func(w http.ResponseWriter, r *http.Request) {
			time.Sleep(150 * time.Millisecond)
			io.WriteString(w, lastOnes)
		})(w, r)
	})
	protocols := new(http.Protocols)
	protocols.SetUnencryptedHTTP2(true)
	transport := &http.Transport{Protocols: protocols}
	defer transport.CloseIdleConnections()
	resp, err := (&http.Client{Transport: transport}).Post(g.client.URL+"/v1/chat/completions", "application/json", strings.NewReader(streamed(chat("hi"))))
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if text := simtest.WithoutKeepalives(read(t, resp)); text != chunk+lastOnes {
		t.Errorf("the stream was %q", text)
	}
}

func TestStreamIsSilentOnlyWhileTheQueueMaySoonRefuseIt(t *testing.T) {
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
		inVirtualFleet(t, name, func(f *virtualFleet) {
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
