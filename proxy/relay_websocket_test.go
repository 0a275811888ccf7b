package proxy

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/request/setup"
	"kvca/proxy/status/observe"
	"kvca/proxy/tenant"
	"kvca/router"
	"kvca/state/quota"
)

const handshake = "Connection: keep-alive, Upgrade\r\nUpgrade: WebSocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n"

// frame is an unmasked text frame of up to 125 bytes.
func frame(text string) string { return "\x81" + string(rune(len(text))) + text }

// dial requests a WebSocket from the gateway. It sends early before it reads the handshake
// response.
func (g *rig) dial(target, header, early string) (net.Conn, *bufio.Reader, *http.Response) {
	g.Helper()
	conn := g.sendHandshake(target, header, early)
	r := bufio.NewReader(conn)
	resp, err := http.ReadResponse(r, nil)
	if err != nil {
		g.Fatal(err)
	}
	return conn, r, resp
}

// sendHandshake sends a WebSocket handshake without waiting for the response.
func (g *rig) sendHandshake(target, header, early string) net.Conn {
	g.Helper()
	conn, err := g.dialGateway()
	if err != nil {
		g.Fatal(err)
	}
	g.Cleanup(func() { conn.Close() })
	conn.SetDeadline(time.Now().Add(20 * time.Second)) // only reached if the test hangs
	fmt.Fprintf(conn, "GET %s HTTP/1.1\r\nHost: x\r\n%s%s\r\n%s", target, handshake, header, early)
	return conn
}

// places returns how many WebSockets count toward the limit.
func (g *rig) places() int {
	return g.proxy.intake.Sockets.Permits()
}

// accepted is one WebSocket as an engine sees it.
type accepted struct {
	net.Conn
	in      *bufio.Reader
	request *http.Request
}

// socketEngine answers 101 and hands the connection to talk.
func socketEngine(talk func(accepted)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		conn, rw, err := w.(http.Hijacker).Hijack()
		if err != nil {
			panic(err)
		}
		defer conn.Close()
		io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\nSec-WebSocket-Protocol: realtime\r\n\r\n")
		talk(accepted{conn, rw.Reader, r})
	}
}

// echo sends back all that it receives until the other side closes.
func echo(a accepted) { io.Copy(a, a.in) }

func TestWebSocketIsProxiedAndCountsAsLoadWhileOpen(t *testing.T) {
	g := newRig(t, 2, onLoopback, func(c *rigConfig, _ *router.Config, _ *poolConfig) {
		c.Aliases, c.AllowedOrigins = map[string]string{"voice": "m"}, []string{"https://app.example"}
	})
	var seen atomic.Pointer[http.Request]
	for _, e := range g.engines {
		e.answer(socketEngine(func(a accepted) { seen.Store(a.request); echo(a) }))
	}
	conn, r, resp := g.dial("/v1/realtime?a=%2F&model=voice&b=", "Origin: https://app.example\r\nSec-WebSocket-Protocol: realtime, openai-insecure-api-key.k\r\n", frame("early"))
	if resp.StatusCode != 101 || resp.Header.Get("Sec-WebSocket-Accept") == "" || resp.Header.Get("Sec-WebSocket-Protocol") != "realtime" ||
		resp.Header.Get("X-Request-Id") == "" || !strings.EqualFold(resp.Header.Get("Upgrade"), "websocket") {
		t.Fatalf("answer %d %v", resp.StatusCode, resp.Header)
	}
	// The engine responds to the handshake before it stores the request.
	g.await("the engine has told", func() bool { return seen.Load() != nil })
	got := seen.Load()
	if got.RequestURI != "/v1/realtime?a=%2F&model=m&b=" || got.Header["Cdn-Loop"] == nil || got.Header["Origin"] != nil || !strings.Contains(got.Header.Get("Sec-WebSocket-Protocol"), "openai-insecure-api-key.k") {
		t.Errorf("the engine was asked for %s with %v", got.RequestURI, got.Header)
	}
	io.WriteString(conn, frame("hello"))
	want := frame("early") + frame("hello")
	back := make([]byte, len(want))
	if _, err := io.ReadFull(r, back); err != nil || string(back) != want {
		t.Fatalf("%q came back, %v", back, err)
	}
	number := g.facts(resp.Header.Get("X-KVCA-Backend")).Number
	if load := g.ledger.Load(number); load.Active != 1 || load.Novel != 0 {
		t.Errorf("an open WebSocket is counted as %+v", load)
	}
	if !strings.Contains(g.metrics(), "kvca_websockets 1") {
		t.Error("the metrics do not know of it")
	}
	conn.Close()
	g.await("it has ended", func() bool { return g.ledger.Load(number).Active == 0 })
	g.await("it is counted", func() bool { // the request is counted after its load is released
		return strings.Contains(g.metrics(), `kvca_requests_total{code="101",endpoint="/v1/realtime",model="m"} 1`)
	})
}

func TestWebSocketTokensAreChargedAsTheyAreReported(t *testing.T) {
	records, quotas := new(book), newPurse()
	g := newRig(t, 1, onLoopback, with(func(c *rigConfig) {
		c.Observers = []observe.Observer{records}
		c.Limiter = tenant.NewLimiter(quotas, nil)
		c.Tenants = people{"key": {Name: "acme", Limits: quota.Limit{Tokens: 100}}}
	}))
	messages := frame(`{"type":"session.updated","session":{"usage":{"input_tokens":9999}}}`) +
		frame(`{"type":"transcription.done","usage":{"prompt_tokens":300,"completion_tokens":20}}`) +
		frame(`{"response":{"usage":{"input_tokens":100,"output_tokens":5,"input_token_details":{"cached_tokens":64}}}}`)
	g.engines[0].answer(socketEngine(func(a accepted) {
		if a.request.Header["Sec-Websocket-Extensions"] != nil {
			t.Error("the engine may compress its messages")
		}
		io.WriteString(a, messages)
		echo(a)
	}))
	conn, r, _ := g.dial("/v1/realtime?model=m", "Authorization: Bearer key\r\nSec-WebSocket-Extensions: permessage-deflate\r\n", "")
	got := make([]byte, len(messages))
	if _, err := io.ReadFull(r, got); err != nil || string(got) != messages {
		t.Fatalf("the client got %q, %v", got, err)
	}
	if charged, _ := quotas.spent("acme"); charged != 425 {
		t.Errorf("the open socket is charged %d tokens, want 425", charged)
	}
	conn.Close()
	if r := records.last(g, 1); r.PromptTokens != 400 || r.CachedTokens != 64 || r.OutputTokens != 25 {
		t.Errorf("the record is %+v", r)
	}
	if want := `kvca_tenant_output_tokens_total{model="m",tenant="acme"} 25`; !strings.Contains(g.metrics(), want) {
		t.Errorf("the metrics lack %s", want)
	}
}

func TestHalfCloseIsForwardedInBothDirections(t *testing.T) {
	g := newRig(t, 1, onLoopback)
	g.engines[0].answer(socketEngine(func(a accepted) {
		text, _ := io.ReadAll(a.in) // until the client half-closes
		io.WriteString(a, "got "+string(text))
	}))
	conn, r, _ := g.dial("/v1/realtime", "", "")
	io.WriteString(conn, "all")
	conn.(*net.TCPConn).CloseWrite()
	if text, err := io.ReadAll(r); err != nil || string(text) != "got all" {
		t.Errorf("%q, %v", text, err)
	}
	g.engines[0].answer(socketEngine(func(a accepted) {
		io.WriteString(a, "bye")
		a.Conn.(*net.TCPConn).CloseWrite()
		if text, _ := io.ReadAll(a.in); string(text) != "bye too" {
			t.Errorf("after its end the engine got %q", text)
		}
	}))
	conn, r, _ = g.dial("/v1/realtime?model=m", "", "")
	if text, err := io.ReadAll(r); err != nil || string(text) != "bye" {
		t.Errorf("%q, %v", text, err)
	}
	io.WriteString(conn, "bye too")
	conn.(*net.TCPConn).CloseWrite()
}

func TestAnEnginesRefusalOfAWebSocketPasses(t *testing.T) {
	g := newRig(t, 2, onLoopback)
	for _, e := range g.engines {
		e.answer(status(403))
	}
	_, _, resp := g.dial("/v1/realtime?model=m", "", "")
	if text := read(t, resp); resp.StatusCode != 403 || !strings.Contains(text, "engine says 403") {
		t.Errorf("%d %s", resp.StatusCode, text)
	}
	if n := g.engines[0].served.Load() + g.engines[1].served.Load(); n != 1 {
		t.Errorf("%d engines were asked", n)
	}
}

func TestWebSocketIsRetriedElsewhereBeforeItOpens(t *testing.T) {
	for name, fault := range map[string]http.HandlerFunc{"503": status(503), "closed": hangUp} {
		t.Run(name, func(t *testing.T) {
			g := newRig(t, 3, onLoopback)
			for _, e := range g.engines {
				e.answer(fault)
			}
			g.engines[1].answer(socketEngine(echo))
			for range 10 {
				conn, _, resp := g.dial("/v1/realtime?model=m", "", "")
				if resp.StatusCode != 101 || resp.Header.Get("X-KVCA-Backend") != "e1" {
					t.Fatalf("%d from %s", resp.StatusCode, resp.Header.Get("X-KVCA-Backend"))
				}
				conn.Close()
			}
		})
	}
}

func TestAClientThatLeavesBeforeItsWebSocketIsOpen(t *testing.T) {
	g := newRig(t, 1, onLoopback)
	reached, told := make(chan struct{}), make(chan struct{})
	g.engines[0].answer(func(w http.ResponseWriter, r *http.Request) {
		close(reached)
		<-r.Context().Done()
		close(told)
	})
	conn, err := g.dialGateway()
	if err != nil {
		t.Fatal(err)
	}
	fmt.Fprintf(conn, "GET /v1/realtime HTTP/1.1\r\nHost: x\r\n%s\r\n", handshake)
	simtest.Receive(t, reached)
	conn.Close()
	simtest.Receive(t, told)
}

// If a backend never answers the handshake, the attempt fails and no longer counts toward the
// WebSocket limit.
func TestUnansweredWebSocketHandshakeTimesOut(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1, func(_ *rigConfig, _ *router.Config, p *poolConfig) { p.UpgradeTimeout = 50 * time.Millisecond })
		told := make(chan struct{})
		g.engines[0].answer(func(_ http.ResponseWriter, r *http.Request) {
			<-r.Context().Done()
			close(told)
		})
		if _, _, resp := g.dial("/v1/realtime", "", ""); resp.StatusCode != 504 {
			t.Errorf("%d, want 504", resp.StatusCode)
		}
		simtest.Receive(t, told)
		g.await("the place is back", func() bool { return g.places() == 0 })

		g.engines[0].answer(socketEngine(echo))
		conn, in, resp := g.dial("/v1/realtime", "", "")
		if resp.StatusCode != 101 {
			t.Fatalf("then %d, want 101", resp.StatusCode)
		}
		time.Sleep(100 * time.Millisecond) // exceeds the timeout, which covers only the handshake
		io.WriteString(conn, frame("hello"))
		got := make([]byte, len(frame("hello")))
		if _, err := io.ReadFull(in, got); err != nil || string(got) != frame("hello") {
			t.Errorf("%q came back, %v", got, err)
		}
	})
}

func TestIdleWebSocketIsClosed(t *testing.T) {
	g := newRig(t, 1, onLoopback, func(c *rigConfig, _ *router.Config, _ *poolConfig) { c.SocketIdle = 50 * time.Millisecond })
	g.engines[0].answer(socketEngine(echo))
	_, r, _ := g.dial("/v1/realtime", "", "")
	if _, err := r.ReadByte(); err == nil {
		t.Error("a byte came out of nothing")
	}
}

func TestCutSocketsClosesAllWebSockets(t *testing.T) {
	g := newRig(t, 1, onLoopback)
	g.engines[0].answer(socketEngine(echo))
	var open []*bufio.Reader
	for range 3 {
		_, r, _ := g.dial("/v1/realtime", "", "")
		open = append(open, r)
	}
	g.proxy.CutSockets()
	for _, r := range open {
		if _, err := r.ReadByte(); err == nil {
			t.Error("a byte came out of nothing")
		}
	}
	g.await("their handlers have returned", func() bool { return g.proxy.InFlight() == 0 })
	_, _, resp := g.dial("/v1/realtime", "", "")
	if code := codeOf(t, read(t, resp)); resp.StatusCode != 503 || code != "gateway_busy" {
		t.Errorf("opened after that: %d %s", resp.StatusCode, code)
	}
}

func TestWebSocketsHaveABound(t *testing.T) {
	g := newRig(t, 1, onLoopback, func(c *rigConfig, _ *router.Config, _ *poolConfig) { c.MaxSockets = 1 })
	g.engines[0].answer(socketEngine(echo))
	first, _, resp := g.dial("/v1/realtime", "", "")
	if resp.StatusCode != 101 {
		t.Fatal(resp.StatusCode)
	}
	_, _, resp = g.dial("/v1/realtime", "", "")
	if code := codeOf(t, read(t, resp)); resp.StatusCode != 503 || code != "gateway_busy" {
		t.Errorf("%d %s", resp.StatusCode, code)
	}
	first.Close()
	g.await("there is room", func() bool { return g.proxy.InFlight() == 0 })
	if _, _, resp = g.dial("/v1/realtime", "", ""); resp.StatusCode != 101 {
		t.Errorf("with room again: %d", resp.StatusCode)
	}
}

func TestWebSocketsLeaveRoomForMoreImportantTenants(t *testing.T) {
	tenants := withRoster(tenant.Tenant{Name: "team", Class: 1}, tenant.Tenant{Name: "job", Class: 9})
	g := newRig(t, 1, onLoopback, tenants, with(func(c *rigConfig) { c.MaxSockets = 4 }))
	g.engines[0].answer(socketEngine(echo))
	var got []int
	for _, name := range []string{"job", "job", "job", "job", "team"} {
		_, _, resp := g.dial("/v1/realtime", "Authorization: Bearer "+name+"\r\n", "")
		got = append(got, resp.StatusCode)
	}
	if want := []int{101, 101, 101, 503, 101}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// A backend may take long to open a WebSocket, so pending handshakes count toward the limit too.
func TestWebSocketsThatAreBeingOpenedAreWithinTheBound(t *testing.T) {
	const most, clients = 3, 20
	g := newRig(t, 2, onLoopback, func(c *rigConfig, _ *router.Config, _ *poolConfig) { c.MaxSockets = most })
	accept := make(chan struct{})
	for _, e := range g.engines {
		open := socketEngine(echo)
		e.answer(func(w http.ResponseWriter, r *http.Request) {
			select {
			case <-accept:
				open(w, r)
			case <-r.Context().Done():
			}
		})
	}
	answers := make(chan *http.Response, clients)
	for range clients {
		conn := g.sendHandshake("/v1/realtime", "", "")
		go func() {
			resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
			if err != nil {
				t.Error(err)
			}
			answers <- resp
		}()
	}
	g.await("the others are refused", func() bool { return len(answers) >= clients-most })
	if n := g.engines[0].served.Load() + g.engines[1].served.Load(); n > most || g.places() != most {
		t.Errorf("backends were asked for %d, %d places are taken: want at most %d", n, g.places(), most)
	}
	close(accept)
	got := make(map[int]int)
	for range clients {
		resp := simtest.Receive(t, answers)
		if resp == nil {
			t.FailNow()
		}
		if got[resp.StatusCode]++; resp.StatusCode != 101 {
			if code := codeOf(t, read(t, resp)); code != "gateway_busy" || resp.Header.Get("Retry-After") == "" {
				t.Errorf("refused by %s, %v", code, resp.Header)
			}
		}
	}
	if got[101] != most || got[503] != clients-most {
		t.Errorf("answers by status: %v", got)
	}
}

func TestWebSocketThatFailsToOpenFreesItsSlot(t *testing.T) {
	longtest.SkipIfShort(t)
	t.Parallel()
	g := newRig(t, 2, onLoopback, func(c *rigConfig, _ *router.Config, _ *poolConfig) { c.MaxSockets = 1 })
	over := make(chan struct{})
	defer close(over)
	for _, c := range []struct {
		name   string
		answer http.HandlerFunc
		status int
	}{
		{"refused", status(403), 403},
		{"refused by all", status(503), 503},
		{"cut off", hangUp, 502},
		{"another protocol", func(w http.ResponseWriter, _ *http.Request) {
			conn, _, _ := w.(http.Hijacker).Hijack()
			io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n\r\n")
			conn.Close()
		}, 502},
		// The client gets the rejection, which does not count as an open WebSocket.
		{"a refusal without end", func(w http.ResponseWriter, r *http.Request) {
			w.WriteHeader(http.StatusForbidden)
			http.NewResponseController(w).Flush()
			io.WriteString(w, "no, and that is why: ")
			http.NewResponseController(w).Flush()
			select {
			case <-over:
			case <-r.Context().Done():
			}
		}, 403},
	} {
		for _, e := range g.engines {
			e.answer(c.answer)
		}
		if conn, _, resp := g.dial("/v1/realtime", "", ""); resp.StatusCode != c.status {
			t.Errorf("%s: %d, want %d", c.name, resp.StatusCode, c.status)
		} else {
			g.await("the place is back: "+c.name, func() bool { return g.places() == 0 })
			conn.Close()
		}
	}
	reached := make(chan struct{})
	for _, e := range g.engines {
		e.answer(func(_ http.ResponseWriter, r *http.Request) {
			reached <- struct{}{}
			<-r.Context().Done()
		})
	}
	conn := g.sendHandshake("/v1/realtime", "", "")
	simtest.Receive(t, reached)
	if n := g.places(); n != 1 {
		t.Errorf("%d places are taken while one is opened", n)
	}
	conn.Close()
	g.await("the place is back: its client has left", func() bool { return g.places() == 0 })
}

// While a backend reads nothing, the gateway holds at most one buffer of the client's data, and for
// no longer than WriteIdle.
func TestWebSocketIsClosedIfItsBackendReadsNothing(t *testing.T) {
	longtest.SkipIfShort(t)
	t.Parallel()
	const most = 256 << 20 // far more than the buffers of all connections on the way
	for _, c := range []struct {
		name                 string
		tls, talks, abandons bool
	}{
		{name: "its client goes on"},
		{name: "its client leaves", abandons: true},
		{name: "it talks itself", talks: true},
		{name: "over TLS", tls: true},
		{name: "over TLS, its client leaves", tls: true, abandons: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			g := newRig(t, 0, onLoopback, with(func(c *rigConfig) { c.WriteIdle, c.SocketIdle = 200*time.Millisecond, time.Hour }))
			over := make(chan struct{})
			defer close(over)
			g.addSilent(c.tls, c.talks, over)
			conn, _, resp := g.dial("/v1/realtime", "", "")
			if resp.StatusCode != 101 {
				t.Fatal(resp.StatusCode)
			}
			sent, chunk := 0, make([]byte, 64<<10)
			for sent < most {
				if c.abandons {
					conn.SetWriteDeadline(time.Now().Add(100 * time.Millisecond))
				}
				n, err := conn.Write(chunk)
				if sent += n; err != nil {
					break
				}
			}
			if c.abandons {
				conn.Close()
			}
			if sent >= most {
				t.Errorf("%d bytes were taken that nobody reads", sent)
			}
			g.await("the gateway is rid of it", func() bool { return g.proxy.InFlight() == 0 && g.places() == 0 })
		})
	}
}

// addSilent adds an engine that accepts WebSockets and does not read from them until over is
// closed.
func (g *rig) addSilent(overTLS, talks bool, over <-chan struct{}) {
	e := &testEngine{id: "e0", model: "m"}
	e.answer(func(w http.ResponseWriter, _ *http.Request) {
		conn, _, err := w.(http.Hijacker).Hijack()
		if err != nil {
			panic(err)
		}
		defer conn.Close()
		io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
		tick := time.NewTicker(10 * time.Millisecond)
		defer tick.Stop()
		for {
			select {
			case <-over:
				return
			case <-tick.C:
				if talks {
					io.WriteString(conn, ".")
				}
			}
		}
	})
	if e.Server = httptest.NewUnstartedServer(e); overTLS {
		e.StartTLS()
	} else {
		e.Start()
	}
	g.Cleanup(e.Close)
	if err := g.pool.Add(backend.Config{ID: e.id, URL: e.URL, InsecureSkipVerify: overTLS}); err != nil {
		g.Fatal(err)
	}
	g.engines = append(g.engines, e)
	g.waitReady()
}

func TestRequestWithoutAWebSocketUpgradeGetsAClearError(t *testing.T) {
	g := newRig(t, 1, onLoopback)
	resp := g.getURL(g.client.URL + "/v1/realtime?model=m")
	if code := codeOf(t, read(t, resp)); resp.StatusCode != 426 || code != "upgrade_required" || resp.Header.Get("Upgrade") != "websocket" {
		t.Errorf("%d %s %v", resp.StatusCode, code, resp.Header)
	}
	_, _, resp = g.dial("/v1/realtime?model=nope", "", "")
	if code := codeOf(t, read(t, resp)); resp.StatusCode != 404 || code != "model_not_found" {
		t.Errorf("%d %s", resp.StatusCode, code)
	}
	g.engines[0].answer(func(w http.ResponseWriter, r *http.Request) {
		conn, _, _ := w.(http.Hijacker).Hijack()
		io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n\r\n")
		conn.Close()
	})
	_, _, resp = g.dial("/v1/realtime", "", "")
	if code := codeOf(t, read(t, resp)); resp.StatusCode != 502 || code != "backend_failed" {
		t.Errorf("another protocol: %d %s", resp.StatusCode, code)
	}
	// An engine's 101 is accepted only for a WebSocket request.
	if code := codeOf(t, g.expect(502, "/v1/chat/completions", chat("hi"), "Connection", "Upgrade", "Upgrade", "websocket")); code != "backend_failed" {
		t.Errorf("code %s", code)
	}
}

// withdrawn is a set of tenants in which one tenant's key can be revoked.
type withdrawn struct {
	people
	gone atomic.Bool
}

func (w *withdrawn) FindAgain(h http.Header) (*tenant.Tenant, error) {
	if t, err := w.people.FindAgain(h); err != nil || t.Name != "thief" || !w.gone.Load() {
		return t, err
	}
	return nil, errors.New("the key is not known")
}

func TestWebSocketClosesWhenItsKeyIsRevoked(t *testing.T) {
	longtest.SkipIfShort(t)
	t.Parallel()
	tenants := &withdrawn{people: people{"stolen": {Name: "thief"}, "good": {Name: "acme"}}}
	g := newRig(t, 1, onLoopback, with(func(c *rigConfig) { c.Tenants = tenants }))
	g.engines[0].answer(socketEngine(echo))
	stolen, fromStolen, _ := g.dial("/v1/realtime?model=m", "Authorization: Bearer stolen\r\n", "")
	good, fromGood, _ := g.dial("/v1/realtime?model=m", "Authorization: Bearer good\r\n", "")
	say := func(to net.Conn, from *bufio.Reader) error {
		fmt.Fprint(to, "hello\n")
		_, err := from.ReadString('\n')
		return err
	}
	if err := errors.Join(say(stolen, fromStolen), say(good, fromGood)); err != nil {
		t.Fatal(err)
	}
	tenants.gone.Store(true)
	// Traffic must not keep the WebSocket open. The connection's deadline bounds this loop.
	for say(stolen, fromStolen) == nil {
		time.Sleep(10 * time.Millisecond)
	}
	if err := say(good, fromGood); err != nil {
		t.Errorf("the other tenant's ended too: %v", err)
	}
	g.await("its place is free", func() bool { return g.places() == 1 })
}

// Browsers close a WebSocket whose engine chose none of the subprotocols that they offered.
func TestASubprotocolIsChosenWhereTheEngineChoseNone(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, c := range []struct{ offered, chosen, want string }{
		{"", "", ""},
		{"realtime, openai-insecure-api-key.k", "", "realtime"},
		{"openai-insecure-api-key.k, a, realtime", "", "realtime"},
		{"openai-insecure-api-key.k, a, b", "", "a"},
		{"openai-insecure-api-key.k", "", "openai-insecure-api-key.k"},
		{"realtime, b, openai-insecure-api-key.k", "b", "b"},
	} {
		for name, tenants := range map[string]setup.Tenants{"with keys": people{"k": {Name: "t"}}, "without": nil} {
			g := newRig(t, 1, onLoopback, with(func(c *rigConfig) { c.Tenants = tenants }))
			g.engines[0].answer(func(w http.ResponseWriter, r *http.Request) {
				conn, _, _ := w.(http.Hijacker).Hijack()
				defer conn.Close()
				choice := ""
				if c.chosen != "" {
					choice = "Sec-WebSocket-Protocol: " + c.chosen + "\r\n"
				}
				io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"+choice+"\r\n")
			})
			header := "Authorization: Bearer k\r\n"
			if c.offered != "" {
				header = "Sec-WebSocket-Protocol: " + c.offered + "\r\n"
			}
			_, _, resp := g.dial("/v1/realtime", header, "")
			if got := strings.Join(resp.Header["Sec-Websocket-Protocol"], ","); resp.StatusCode != 101 || got != c.want {
				t.Errorf("%s, offered %q, chosen %q: %d %q, want %q", name, c.offered, c.chosen, resp.StatusCode, got, c.want)
			}
		}
	}
}

// HTTP/2 forbids the Upgrade header, and clients treat a response with one as malformed.
func TestUpgradeRequiredErrorIsValidOverHTTP2(t *testing.T) {
	g := newRig(t, 1, onLoopback)
	protocols := new(http.Protocols)
	protocols.SetUnencryptedHTTP2(true)
	transport := &http.Transport{Protocols: protocols}
	defer transport.CloseIdleConnections()
	resp, err := (&http.Client{Transport: transport}).Get(g.client.URL + "/v1/realtime?model=m")
	if err != nil {
		t.Fatal(err)
	}
	if code := codeOf(t, read(t, resp)); resp.StatusCode != 426 || code != "upgrade_required" || resp.Header["Upgrade"] != nil || resp.Header["Connection"] != nil {
		t.Errorf("%d %s %v", resp.StatusCode, code, resp.Header)
	}
}
