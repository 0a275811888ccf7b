package engine

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"kvca/cmd/kvca/test/simtest"
)

// stopRig is a server with one slot behind a port of an in-memory network. A token takes 10 ms.
type stopRig struct {
	t      *testing.T
	host   *simtest.Host
	client *http.Client
	server *Server
	door   *http.Server
}

func newStopRig(t *testing.T, cfg ServerConfig) *stopRig {
	network := simtest.NewNetwork(1)
	t.Cleanup(network.Close)
	from := network.Host("client")
	transport := &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, addr string) (net.Conn, error) {
		return from.Dial(ctx, addr)
	}}
	g := &stopRig{t: t, host: network.Host("engine"), client: &http.Client{Transport: transport, Timeout: time.Hour}}
	g.start(cfg)
	return g
}

func (g *stopRig) start(cfg ServerConfig) {
	cfg.MarkEnds = true
	cfg.Profile = Profile{
		Name: "one slot", PrefillStep: 10 * time.Millisecond, DecodeStep: 10 * time.Millisecond, KVTokens: 1 << 16, TokenBytes: 1,
		BlockTokens: 16, MaxBatchedTokens: 8192, MaxSeqs: 1,
	}
	g.server = started(g.t, cfg)
	port, err := g.host.Listen(8000)
	if err != nil {
		g.t.Fatal(err)
	}
	door := &http.Server{Handler: g.server}
	g.door = door
	go door.Serve(port)
	g.t.Cleanup(func() { door.Close() })
}

// stop starts stopping the engine. The channel receives the duration of the shutdown.
func (g *stopRig) stop(cfg StopConfig) <-chan time.Duration {
	took := make(chan time.Duration, 1)
	go func() {
		begin := time.Now()
		g.server.Stop(g.t.Context(), g.door, cfg)
		took <- time.Since(begin)
	}()
	synctest.Wait()
	return took
}

// send returns a function that waits for the outcome: "STATUS BODY", with "<cut>" where the
// connection broke or was refused.
func (g *stopRig) send(path string, body m) func() string {
	method, payload := http.MethodGet, []byte(nil)
	if body != nil {
		method, payload = http.MethodPost, jsonOf(g.t, body)
	}
	r, err := http.NewRequestWithContext(g.t.Context(), method, fmt.Sprintf("http://%s:8000%s", g.host.IP(), path), bytes.NewReader(payload))
	if err != nil {
		g.t.Fatal(err)
	}
	outcome := make(chan string, 1)
	go func() { outcome <- g.exchange(r) }()
	synctest.Wait()
	return func() string { return <-outcome } // the client's timeout bounds it
}

func (g *stopRig) exchange(r *http.Request) string {
	answer, err := g.client.Do(r)
	if err != nil {
		return "<cut>"
	}
	defer answer.Body.Close()
	text, err := io.ReadAll(answer.Body)
	if err != nil {
		text = append(text, "<cut>"...)
	}
	return fmt.Sprintf("%d %s", answer.StatusCode, strings.ReplaceAll(string(text), "\n", " "))
}

var stopRequests = map[string]struct {
	path string
	body m
}{
	"chat":        {"/v1/chat/completions", chatBody(user("hello"))},
	"completions": {"/v1/completions", m{"prompt": "hello"}},
	"ids":         {"/v1/completions", m{"prompt": []int{1, 2, 3}}},
	"messages":    {"/v1/messages", chatBody(user("hello"))},
	"responses":   {"/v1/responses", m{"input": "hello"}},
}

// generate requests the given number of tokens. kind is a key of stopRequests, with the suffix "
// stream" for a streaming request.
func (g *stopRig) generate(kind string, tokens int) func() string {
	api, stream := strings.CutSuffix(kind, " stream")
	body := m{"stream": stream, "max_tokens": tokens, "max_output_tokens": tokens}
	maps.Copy(body, stopRequests[api].body)
	return g.send(stopRequests[api].path, body)
}

func (g *stopRig) expect(what, got, pattern string) {
	g.t.Helper()
	if !regexp.MustCompile(pattern).MatchString(got) {
		g.t.Errorf("%s: got %.80q ... %q, want %s", what, got, got[max(len(got)-500, 0):], pattern)
	}
}

// The patterns are what a real vLLM 0.32 sent.
func TestStopEndsRequestsAsVLLMDoes(t *testing.T) {
	const (
		aborted      = `^200 .*"(content|text)":"[ a-z]+".*"finish_reason":"abort"`
		abortedEmpty = `^200 .*"(content|text)":"".*"finish_reason":"abort"`
		done         = `data: \[DONE\]  $`
		lost         = `^500 .*EngineCore encountered.*"type":"InternalServerError"`
		lostEvent    = `data: {"error":{"message":"EngineCore encountered[^}]*"code":500}}  ` + done
		lostMessages = `event: error data: {"type":"error","error":{"type":"internal_error".*}}  $`
		textThenCut  = `^200 .*"[ a-z]{4}"[^{]*<cut>$`
	)
	for _, c := range []struct {
		way                  StopWay
		kind, begun, waiting string
	}{
		{Terminate, "chat", aborted, abortedEmpty},
		{Terminate, "completions", aborted, abortedEmpty},
		{Terminate, "messages", `^200 .*"text":"[ a-z]+".*"model":"sim","stop_sequence":null,"usage":{[^}]*}}$`, `^200 .*"text":"".*"sim","stop_sequence"`},
		{Terminate, "responses", `^200 .*"status":"completed".*"text":"[ a-z]+"`, `^200 .*"status":"completed".*"content":\[\]`},
		{Terminate, "chat stream", aborted + ".*" + done, `^200 data: \S*"content":""\S*"finish_reason":null\S*  ` + done},
		{Terminate, "completions stream", aborted + ".*" + done, `^200 ` + done},
		{
			Terminate, "messages stream", `content_block_stop.*"delta":{"stop_reason":null.*"message_stop"}  $`,
			`^200 event: message_start data: \S*  event: message_delta data: \S*"end_turn".*"output_tokens":0.*"message_stop"}  $`,
		},
		{
			Terminate, "responses stream", `event: response.completed .*"text":"[ a-z]+".*}  $`,
			`in_progress data: \S*  event: response.completed .*"output":\[\].*}  $`,
		},
		{TerminateGracefully, "chat", `^<cut>$`, `^<cut>$`},
		{TerminateGracefully, "chat stream", textThenCut, `^200 <cut>$`},
		{KillCore, "chat", lost, lost},
		{KillCore, "completions", lost, lost},
		{KillCore, "messages", lost, lost},
		{KillCore, "responses", lost, lost},
		{KillCore, "chat stream", `"content":"[ a-z]+".*` + lostEvent, `^200 ` + lostEvent},
		{KillCore, "completions stream", `"text":"[ a-z]+".*` + lostEvent, `^200 ` + lostEvent},
		{KillCore, "messages stream", `text_delta.*` + lostMessages, `^200 ` + lostMessages},
		{KillCore, "responses stream", textThenCut, `in_progress data: \S*  <cut>$`},
		{KillAll, "chat", `^<cut>$`, `^<cut>$`},
		{KillAll, "chat stream", textThenCut, `^200 <cut>$`},
	} {
		t.Run(string(c.way)+" "+c.kind, func(t *testing.T) {
			simtest.Test(t, func(t *testing.T) {
				g := newStopRig(t, ServerConfig{})
				begun := g.generate(c.kind, 1000)
				time.Sleep(100 * time.Millisecond)
				waiting := g.generate(c.kind, 1000)
				time.Sleep(100 * time.Millisecond)
				<-g.stop(StopConfig{Way: c.way})
				g.expect("begun", begun(), c.begun)
				g.expect("waiting", waiting(), c.waiting)
			})
		})
	}
}

func TestHealthCheckFailsAfterTheCoreHasEnded(t *testing.T) {
	for _, way := range []StopWay{Terminate, KillCore} {
		simtest.Test(t, func(t *testing.T) {
			g := newStopRig(t, ServerConfig{})
			stopped := g.stop(StopConfig{Way: way})
			time.Sleep(100 * time.Millisecond)
			g.expect(string(way)+", at first", g.send("/health", nil)(), `^200 `)
			time.Sleep(70 * time.Millisecond)
			g.expect(string(way)+", later", g.send("/health", nil)(), `^503 `)
			g.expect(string(way)+", a request", g.generate("ids", 1)(), `^500 .*EngineCore`)
			<-stopped
			g.expect(string(way)+", in the end", g.send("/health", nil)(), `^<cut>$`)
		})
	}
}

func TestGracefulStopFinishesItsRequestsAndFailsNewOnes(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		g := newStopRig(t, ServerConfig{})
		begun := g.generate("chat", 100)
		waiting := g.generate("chat", 100)
		time.Sleep(100 * time.Millisecond)
		stopped := g.stop(StopConfig{Way: TerminateGracefully})
		for _, kind := range []string{"chat", "chat stream", "completions", "messages stream", "responses"} {
			g.expect(kind, g.generate(kind, 1)(), `^500 .*cannot schedule new futures after shutdown`)
		}
		g.expect("ids", g.generate("ids", 1)(), `^200 .*"text":"".*"finish_reason":"abort"`)
		g.expect("ids stream", g.generate("ids stream", 1)(), `^200 data: \[DONE\]  $`)
		g.expect("health", g.send("/health", nil)(), `^200 `)
		g.expect("is_paused", g.send("/is_paused", nil)(), `^500 .*Server shutting down`)
		g.expect("begun", begun(), `^200 .*\.".*"finish_reason":"length"`)
		g.expect("waiting", waiting(), `^200 .*\.".*"finish_reason":"length"`)
		if took := <-stopped; took > 3*time.Second {
			t.Errorf("the stop took %v, with answers of 2 s", took)
		}
	})
}

func TestAnswerThatOutlastsShutdownTimeoutHangsBehindClosedPort(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		g := newStopRig(t, ServerConfig{})
		answer := g.generate("chat stream", 200)
		time.Sleep(100 * time.Millisecond)
		begin := time.Now()
		stopped := g.stop(StopConfig{Way: TerminateGracefully, ShutdownTimeout: time.Second, KillAfter: time.Minute})
		time.Sleep(2 * time.Second)
		g.expect("health", g.send("/health", nil)(), `^<cut>$`)
		g.expect("answer", answer(), `"finish_reason":null\S*  <cut>$`)
		if hung := time.Since(begin); hung < time.Minute || <-stopped != time.Minute {
			t.Errorf("the answer was cut after %v, want at KillAfter", hung)
		}
	})
}

func TestStopEndsPausedRequests(t *testing.T) {
	for way, pattern := range map[StopWay]string{Terminate: `^200 .*"abort"`, KillCore: `^500 `} {
		simtest.Test(t, func(t *testing.T) {
			g := newStopRig(t, ServerConfig{Ranks: 2})
			g.expect("pause", g.send("/pause?mode=keep", m{})(), `^200 `)
			held := g.generate("chat", 10)
			time.Sleep(time.Second)
			<-g.stop(StopConfig{Way: way})
			g.expect(string(way), held(), pattern)
		})
	}
}

func TestSGLangStopsAsIfKilled(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		g := newStopRig(t, ServerConfig{SGLang: new(SGLang)})
		answer := g.generate("chat", 1000)
		time.Sleep(100 * time.Millisecond)
		<-g.stop(StopConfig{Way: Terminate})
		g.expect("answer", answer(), `^<cut>$`)
	})
}

func TestNewServerServesAtTheAddressOfAStoppedOne(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		g := newStopRig(t, ServerConfig{})
		for _, way := range StopWays() {
			<-g.stop(StopConfig{Way: way})
			g.start(ServerConfig{})
			g.expect(string(way), g.generate("chat", 5)(), `^200 .*"finish_reason":"length"`)
		}
	})
}

func TestIsWholeIsTrueOnlyForTheCompleteText(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		s := started(t, ServerConfig{MarkEnds: true})
		for _, body := range []m{{"prompt": "hello"}, {"prompt": "abc", "max_tokens": 1}, {"prompt": "abcd", "max_tokens": 9}} {
			body["stream"] = true
			list := events(t, ask(t, s, "/v1/completions", body).Body.String())
			text := ""
			for _, ev := range list[:len(list)-1] {
				if IsWhole(text) {
					t.Errorf("%v: the beginning %q counts as whole", body, text)
				}
				text += dig(t, parse(t, []byte(ev.data)), "choices", 0, "text").(string)
			}
			if !IsWhole(text) {
				t.Errorf("%v: %q does not count as whole", body, text)
			}
		}
	})
}
