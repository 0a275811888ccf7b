package proxy

import (
	"bufio"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"math/big"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/listen"
	"kvca/proxy/request/retry"
	"kvca/router"
)

// certified returns a TLS configuration with a self-signed certificate.
func certified(t *testing.T) *tls.Config {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotBefore: time.Now(), NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	return &tls.Config{NextProtos: []string{"h2", "http/1.1"}, Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}}
}

func (b *rig) connect(port int) net.Conn {
	b.Helper()
	c, err := b.network.Host("client").Dial(b.Context(), fmt.Sprintf("gateway:%d", port))
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { c.Close() })
	return c
}

// served checks that another client is served at once.
func (b *rig) served() {
	b.Helper()
	c := b.connect(80)
	defer c.Close()
	began := time.Now()
	io.WriteString(c, post1("Content-Length: 27\r\n", smallChat))
	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		b.Fatalf("another client is not served: %v", err)
	}
	resp.Body.Close()
	if took := time.Since(began); resp.StatusCode != 200 || took > time.Second {
		b.Errorf("another client: status %d after %v", resp.StatusCode, took)
	}
}

// drip sends text byte by byte in the background, until all is sent or the connection closes. The
// returned function waits for that.
func drip(c net.Conn, text string, every time.Duration) func() {
	done := make(chan struct{})
	go func() {
		defer close(done)
		for i := range len(text) {
			if _, err := c.Write([]byte(text[i : i+1])); err != nil {
				return
			}
			time.Sleep(every)
		}
	}()
	return func() { <-done }
}

// ended reads until the connection closes, and returns the text and the time that this took.
func ended(c net.Conn) (text string, after time.Duration) {
	began := time.Now()
	all, _ := io.ReadAll(c)
	return string(all), time.Since(began)
}

func TestSlowHeadersTimeOut(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		b := newRig(t, 1, withProductDefaults)
		c := b.connect(80)
		defer drip(c, chatLine+"\r\nX: "+strings.Repeat("x", 1000), time.Second)()
		b.served()
		if text, after := ended(c); after < headerTimeout || after > headerTimeout+time.Second || strings.Contains(text, "200") {
			b.Errorf("%q after %v", text, after)
		}
		// The timeout also applies to the second request on a connection.
		c = b.connect(80)
		io.WriteString(c, strings.Replace(post1("Content-Length: 27\r\n", smallChat), "close", "keep-alive", 1))
		resp, err := http.ReadResponse(bufio.NewReader(c), nil)
		if err != nil || resp.StatusCode != 200 {
			b.Fatal(resp, err)
		}
		io.Copy(io.Discard, resp.Body)
		defer drip(c, chatLine+"\r\n"+strings.Repeat("x", 1000), time.Second)()
		if _, after := ended(c); after > headerTimeout+5*time.Second {
			b.Errorf("the second request's headers: %v", after)
		}
	})
}

func TestSlowBodiesTimeOut(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		b := newRig(t, 1, withProductDefaults)
		limits := b.proxy.config()
		for every, within := range map[time.Duration]time.Duration{
			limits.UploadIdle * 3: limits.UploadIdle,
			limits.UploadIdle / 2: limits.UploadLimit,
		} {
			c := b.connect(80)
			io.WriteString(c, post1("Content-Length: 1000\r\n", ""))
			defer drip(c, smallChat+strings.Repeat(" ", 1000), every)()
			b.served()
			if text, after := ended(c); !strings.HasPrefix(text, "HTTP/1.1 408 ") || after < within/2 || after > within+10*time.Second {
				b.Errorf("a byte each %v: %.40q after %v, want a 408 after %v", every, text, after, within)
			}
		}
	})
}

// Idle connections do not delay other clients, and are closed after the idle timeout.
func TestManyIdleConnectionsAreClosed(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		b := newRig(t, 1, withProductDefaults)
		var idle []net.Conn
		for i := range 500 {
			c := b.connect(80)
			if i%2 > 0 {
				io.WriteString(c, "PO")
			}
			idle = append(idle, c)
			synctest.Wait()
		}
		b.served()
		time.Sleep(idleTimeout + time.Second)
		for _, c := range idle {
			if _, after := ended(c); after != 0 {
				b.Fatalf("a connection was open for %v more", after)
			}
		}
	})
}

// flood answers a streaming request with an endless stream, and sends the time of the reader's
// disconnect to gone.
func flood(gone chan<- time.Time) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if body, _ := io.ReadAll(r.Body); !strings.Contains(string(body), "stream") {
			chatAnswer(w, r)
			return
		}
		w.Header().Set("Content-Type", "text/event-stream")
		for {
			if _, err := io.WriteString(w, strings.Repeat(chunk, 100)); err != nil {
				gone <- time.Now()
				return
			}
		}
	}
}

func TestSlowReadersAreDisconnected(t *testing.T) {
	streamed := streamed(smallChat)
	fields := h2Fields(":method", "POST", ":scheme", "http", ":authority", "x", ":path", "/v1/chat/completions")
	begin2 := func(window string) string {
		return h2Preface + h2Frame(h2Settings, 0, 0, window) + h2Frame(h2Headers, h2EndHeaders, 1, fields) + h2Frame(h2Data, h2EndStream, 1, streamed)
	}
	for name, c := range map[string]struct {
		request string
		read    func(c net.Conn)
	}{
		"nothing is read": {post1(fmt.Sprintf("Content-Length: %d\r\n", len(streamed)), streamed), func(net.Conn) {}},
		"a byte each second is read": {post1(fmt.Sprintf("Content-Length: %d\r\n", len(streamed)), streamed), func(c net.Conn) {
			for range 600 {
				if _, err := c.Read(make([]byte, 1)); err != nil {
					return
				}
				time.Sleep(time.Second)
			}
		}},
		"nothing is read of HTTP/2": {begin2(""), func(net.Conn) {}},
		"no window of HTTP/2":       {begin2("\x00\x04\x00\x00\x00\x00"), func(c net.Conn) { io.Copy(io.Discard, c) }},
		"nothing is read of HTTP/2, pings are sent": {begin2("\x00\x04\x7f\xff\xff\xff"), func(c net.Conn) {
			for range 600 {
				if _, err := io.WriteString(c, h2Frame(h2Ping, 0, 0, "12345678")); err != nil {
					return
				}
				time.Sleep(time.Second)
			}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				b := newRig(t, 1, withProductDefaults)
				gone := make(chan time.Time, 1)
				b.engines[0].answer(flood(gone))
				conn := b.connect(80)
				began := time.Now()
				io.WriteString(conn, c.request)
				var reading sync.WaitGroup
				reading.Go(func() { c.read(conn) })
				b.served()
				if took := (<-gone).Sub(began); took > 2*b.proxy.config().WriteIdle {
					b.Errorf("the engine wrote for %v", took)
				}
				time.Sleep(2 * b.proxy.config().WriteIdle)
				if n := b.proxy.InFlight(); n != 0 {
					b.Errorf("%d requests are in flight", n)
				}
				conn.Close()
				reading.Wait()
			})
		})
	}
}

// HTTP/2 streams that are opened and reset at once must not run more handlers than the stream
// limit.
func TestRapidResetIsBounded(t *testing.T) {
	longtest.SkipIfShort(t)
	inVirtualTime(t, func(t *testing.T) {
		b := newRig(t, 1, withProductDefaults)
		c := b.connect(80)
		go io.Copy(io.Discard, c)
		fields := h2Fields(":method", "POST", ":scheme", "http", ":authority", "x", ":path", "/v1/chat/completions", "content-length", "27")
		io.WriteString(c, h2Preface+h2Frame(h2Settings, 0, 0, ""))
		for i := range uint32(2 * maxStreams) {
			if _, err := io.WriteString(c, h2Frame(h2Headers, h2EndHeaders, 2*i+1, fields)+h2Frame(h2Reset, 0, 2*i+1, "\x00\x00\x00\x08")); err != nil {
				break
			}
			if n := b.proxy.InFlight(); n > maxStreams+1 {
				b.Fatalf("%d requests of one client are in flight", n)
			}
		}
		b.served()
		synctest.Wait()
		if n := b.proxy.InFlight(); n != 0 {
			b.Errorf("%d requests of streams that were reset are in flight", n)
		}
	})
}

// Streams beyond the limit are rejected, and other clients are not affected.
func TestStreamsOfOneConnectionHaveABound(t *testing.T) {
	longtest.SkipIfShort(t)
	inVirtualTime(t, func(t *testing.T) {
		b := newRig(t, 1, withProductDefaults)
		c := b.connect(80)
		go io.Copy(io.Discard, c)
		fields := h2Fields(":method", "POST", ":scheme", "http", ":authority", "x", ":path", "/v1/chat/completions", "content-length", "27")
		io.WriteString(c, h2Preface+h2Frame(h2Settings, 0, 0, ""))
		for i := range uint32(maxStreams + 200) {
			if _, err := io.WriteString(c, h2Frame(h2Headers, h2EndHeaders, 2*i+1, fields)); err != nil {
				break
			}
		}
		synctest.Wait()
		if n := b.proxy.InFlight(); n > maxStreams {
			b.Errorf("%d requests of one client are in flight", n)
		}
		b.served()
		time.Sleep(b.proxy.config().UploadIdle + time.Second)
		if n := b.proxy.InFlight(); n != 0 {
			b.Errorf("%d requests without bodies are in flight", n)
		}
	})
}

// A flood of HTTP/2 frames is cheap to send. The gateway must close the connection before the flood
// costs it much.
func TestFloodsOfFramesEndTheConnection(t *testing.T) {
	longtest.SkipIfShort(t)
	start := h2Preface + h2Frame(h2Settings, 0, 0, "")
	for name, c := range map[string]struct {
		begin, repeat string
		reads         bool
		most          int // bytes that the gateway may accept
		pause         time.Duration
	}{
		"headers without end": {
			start + h2Frame(h2Headers, 0, 1, h2Fields(":method", "GET")),
			h2Frame(h2Continue, 0, 1, h2Fields("x-a", strings.Repeat("x", 1000))), true, 1 << 20, 0,
		},
		"headers of nothing without end": {
			start + h2Frame(h2Headers, 0, 1, h2Fields(":method", "GET")), h2Frame(h2Continue, 0, 1, ""), true, 64 << 10, 100 * time.Millisecond,
		},
		"pings, answers not read":    {start, h2Frame(h2Ping, 0, 0, "12345678"), false, 1 << 20, 0},
		"settings, answers not read": {start, h2Frame(h2Settings, 0, 0, ""), false, 1 << 20, 10 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				b := newRig(t, 1, withProductDefaults)
				conn := b.connect(80)
				if c.reads {
					go io.Copy(io.Discard, conn)
				}
				io.WriteString(conn, c.begin)
				sent := 0
				for ; sent < c.most; sent += len(c.repeat) {
					// A gateway that stops reading also passes.
					conn.SetWriteDeadline(time.Now().Add(time.Minute))
					if _, err := io.WriteString(conn, c.repeat); err != nil {
						break
					}
					time.Sleep(c.pause)
				}
				if sent >= c.most {
					b.Errorf("the gateway took %d bytes and goes on", sent)
				}
				b.served()
			})
		})
	}
}

// As without TLS, a connection may stay idle until the idle timeout before its first request.
func TestATLSConnectionMayWaitForItsFirstRequest(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		b := newRig(t, 1, withProductDefaults)
		port, err := b.network.Host("gateway").Listen(443)
		b.must(err)
		b.serve(listen.NewListener(port, listen.Config{TLS: certified(t)}), NewHTTPServer(b.proxy, b.proxy.env.Logger))
		secure := func(c net.Conn, protocol string) *tls.Conn {
			s := tls.Client(c, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{protocol}})
			if err := s.Handshake(); err != nil {
				b.Fatal(err)
			}
			return s
		}
		whole := strings.Replace(post1("Content-Length: 27\r\n", smallChat), "close", "keep-alive", 1)
		c := b.connect(443)
		time.Sleep(idleTimeout - time.Second)
		s := secure(c, "http/1.1")
		answers := bufio.NewReader(s)
		for range 3 {
			time.Sleep(idleTimeout - time.Second)
			io.WriteString(s, whole)
			resp, err := http.ReadResponse(answers, nil)
			if err != nil || resp.StatusCode != 200 {
				b.Fatal(resp, err)
			}
			io.Copy(io.Discard, resp.Body)
		}
		// Once the headers or the TLS handshake have begun, the shorter header timeout applies.
		s = secure(b.connect(443), "http/1.1")
		time.Sleep(time.Minute)
		io.WriteString(s, chatLine)
		if _, after := ended(s); after < headerTimeout || after > headerTimeout+time.Second {
			b.Errorf("headers that don't go on: %v", after)
		}
		c = b.connect(443)
		io.WriteString(c, "\x16\x03\x01\x01\x00")
		if _, after := ended(c); after < headerTimeout || after > headerTimeout+time.Second {
			b.Errorf("a handshake that does not go on: %v", after)
		}
		c = b.connect(443)
		if _, after := ended(c); after > idleTimeout {
			b.Errorf("a connection without a handshake: %v", after)
		}
		// Pauses between HTTP/2 requests must not trigger the header timeout.
		s = secure(b.connect(443), "h2")
		io.WriteString(s, h2Preface+h2Frame(h2Settings, 0, 0, ""))
		for i := range uint32(3) {
			io.WriteString(s, h2Frame(h2Headers, h2EndHeaders, 2*i+1, h2Fields(":method", "POST", ":scheme", "https", ":authority", "x", ":path", "/v1/chat/completions"))+
				h2Frame(h2Data, h2EndStream, 2*i+1, smallChat))
			if answered, err := h2Ended(s, 2*i+1); !answered {
				b.Fatalf("request %d: %v", i, err)
			}
			time.Sleep(headerTimeout + 5*time.Second)
		}
	})
}

// WriteIdle limits how long a write to the client may block, so it must not expire while the
// gateway waits for the engine. Such a wait also occurs when a prefill request outlasts the decode
// response.
func TestWriteIdleDoesNotDisconnectAClientThatWaitsForTheEngine(t *testing.T) {
	const writeIdle = time.Second
	stream := streamAPIs["chat"]
	for name, c := range map[string]struct {
		answer http.HandlerFunc
		want   string
	}{
		"a stream ends late": {stream.sends(stream.whole(), func(http.ResponseWriter, *http.Request) { time.Sleep(2 * writeIdle) }), "[DONE]"},
		"a body pauses": {func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Length", strconv.Itoa(len(`{"choices":[]}`)))
			io.WriteString(w, `{"choices":`)
			w.(http.Flusher).Flush()
			time.Sleep(2 * writeIdle)
			io.WriteString(w, `[]}`)
		}, `{"choices":[]}`},
	} {
		for _, version := range []int{1, 2} {
			inVirtualFleet(t, fmt.Sprint(name, " in HTTP ", version), func(f *rig) {
				f.serveVersion(version, f.proxy)
				f.add("a", c.answer)
				if r := f.request(http.MethodPost, "http://front"+chatPath, chat("hello")); !r.has(200, c.want) || r.err != nil {
					f.Errorf("got %v, want all of the answer", r)
				}
			}, with(func(c *rigConfig) { c.WriteIdle = writeIdle }))
		}
	}
}

// serveVersion serves h at http://front, and makes the rig's client use the given HTTP version.
func (f *rig) serveVersion(version int, h http.Handler) {
	protocols := new(http.Protocols)
	protocols.SetHTTP1(version == 1)
	protocols.SetUnencryptedHTTP2(version == 2)
	f.serve(f.listen("front"), &http.Server{Handler: h, Protocols: protocols})
	f.http.Transport.(*http.Transport).Protocols = protocols
}

type deadlineCounter struct {
	http.ResponseWriter
	calls *atomic.Int64
}

func (d deadlineCounter) Unwrap() http.ResponseWriter { return d.ResponseWriter }

func (d deadlineCounter) SetWriteDeadline(t time.Time) error {
	d.calls.Add(1)
	return http.NewResponseController(d.ResponseWriter).SetWriteDeadline(t)
}

// Setting a deadline on an HTTP/2 stream wakes the connection's goroutine, which is too costly for
// each token.
func TestStreamSetsNoWriteDeadlineForEachToken(t *testing.T) {
	stream := streamAPIs["chat"]
	for _, version := range []int{1, 2} {
		inVirtualFleet(t, fmt.Sprint("HTTP ", version), func(f *rig) {
			var calls atomic.Int64
			f.serveVersion(version, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { f.proxy.ServeHTTP(deadlineCounter{w, &calls}, r) }))
			f.add("a", stream.sends(stream.opening+strings.Repeat(stream.token, 100)+stream.ending, nil))
			f.want(f.request(http.MethodPost, "http://front"+chatPath, streamed(chat("hello"))), 200, "[DONE]")
			if n := calls.Load(); n > 5 {
				f.Errorf("100 tokens set %d write deadlines, want at most 5", n)
			}
		})
	}
}

// Clients that declare a Content-Length but send no body must not use up the body memory budget.
func TestUnsentBodiesReserveNoMemory(t *testing.T) {
	longtest.SkipIfShort(t)
	g := newRig(t, 1, onLoopback, func(c *rigConfig, _ *router.Config, _ *poolConfig) { c.MaxBodyBytes, c.BodyBudget = 1<<20, 4<<20 })
	for range 100 {
		conn, err := g.dialGateway()
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		fmt.Fprintf(conn, "POST /v1/chat/completions HTTP/1.1\r\nHost: x\r\nContent-Length: 1048576\r\n\r\n{")
	}
	g.await("all uploads begun", func() bool { return g.proxy.InFlight() == 100 })
	g.expect(200, "/v1/chat/completions", chat(long(1, 400_000)))
}

// An invalid status code or an unrequested protocol switch counts as a broken connection.
func TestInvalidStatusLineIsRetriedElsewhere(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, line := range []string{"099 X", "000 X", "101 Switching Protocols"} {
		t.Run(line, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				g := newRig(t, 3)
				g.engines[1].answer(func(w http.ResponseWriter, r *http.Request) {
					io.Copy(io.Discard, r.Body)
					conn, _, err := w.(http.Hijacker).Hijack()
					if err != nil {
						panic(err)
					}
					fmt.Fprintf(conn, "HTTP/1.1 %s\r\nContent-Length: 0\r\n\r\n", line)
					conn.Close()
				})
				for i := range 40 {
					g.expect(200, "/v1/chat/completions", chat(long(i, 1000)))
				}
				if g.engines[1].served.Load() == 0 {
					t.Error("the faulty backend was never asked: the test shows nothing")
				}
			})
		})
	}
}

// A backend dies with more requests in flight than the retry budget allows. All must still succeed.
func TestDyingBackendFailsNoRequest(t *testing.T) {
	longtest.SkipIfShort(t)
	g := newRig(t, 2, onLoopback)
	const requests = 300
	all := make(chan struct{})
	goOn := sync.OnceFunc(func() { close(all) })
	defer goOn() // otherwise a test failure would leave the engines waiting
	for i, e := range g.engines {
		e.answer(func(w http.ResponseWriter, r *http.Request) {
			simtest.Receive(t, all)
			if i == 0 {
				hangUp(w, r)
				return
			}
			chatAnswer(w, r)
		})
	}
	var clients sync.WaitGroup
	for i := range requests {
		clients.Go(func() { g.expectQuietly(200, chat(long(i, 600))) })
	}
	g.await("all of them at an engine", func() bool {
		return g.engines[0].served.Load()+g.engines[1].served.Load() == requests
	})
	if n := g.engines[0].served.Load(); n <= retry.RetryFloor*retry.RetrySeconds {
		t.Errorf("only %d requests wait at the dying backend: the test shows nothing", n)
	}
	goOn()
	clients.Wait()
}

func (g *rig) expectQuietly(status int, body string) {
	resp, err := g.try("/v1/chat/completions", body)
	if err != nil {
		g.Errorf("%v", err)
		return
	}
	if text := read(g, resp); resp.StatusCode != status {
		g.Errorf("status %d: %s", resp.StatusCode, text)
	}
}

func TestStoredResponseIsFoundAgainAfterItsBackendIsReadded(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1)
		e := g.engines[0]
		e.answer(func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, `{"id":"resp_1"}`) })
		g.expect(200, "/v1/responses", `{"model":"m","input":"hi"}`)
		if err := g.pool.Remove("e0"); err != nil {
			t.Fatal(err)
		}
		gone := g.getURL(g.client.URL + "/v1/responses/resp_1")
		if code := codeOf(t, read(t, gone)); gone.StatusCode != 404 || code != "response_not_found" {
			t.Errorf("removed: status %d, code %s", gone.StatusCode, code)
		}
		if err := g.pool.Add(backend.Config{ID: "e0", URL: e.URL}); err != nil {
			t.Fatal(err)
		}
		g.waitReady()
		back := g.getURL(g.client.URL + "/v1/responses/resp_1")
		if read(t, back); back.StatusCode != 200 {
			t.Errorf("added again: status %d", back.StatusCode)
		}
	})
}

func TestPathTraversalAfterAResponseIDDoesNotReachTheEngine(t *testing.T) {
	g := newRig(t, 1, onLoopback)
	g.engines[0].answer(func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, `{"id":"resp_1"}`) })
	g.expect(200, "/v1/responses", `{"model":"m","input":"hi"}`)
	served := g.engines[0].served.Load()
	for _, path := range []string{"/../../../admin", "/%2e%2e/%2e%2e/admin", "//admin", "/./cancel"} {
		conn, err := g.dialGateway()
		if err != nil {
			t.Fatal(err)
		}
		fmt.Fprintf(conn, "POST /v1/responses/resp_1%s HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\nConnection: close\r\n\r\n{}", path)
		answer, _ := io.ReadAll(conn)
		conn.Close()
		if !strings.HasPrefix(string(answer), "HTTP/1.1 404 ") {
			t.Errorf("%s: %.60s", path, answer)
		}
	}
	if now := g.engines[0].served.Load(); now != served {
		t.Errorf("%d of these paths reached the engine", now-served)
	}
	g.expect(200, "/v1/responses/resp_1/cancel", "")
}

func TestEncodedBodiesAreRefusedClearly(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1)
		resp := g.post("/v1/chat/completions", "\x1f\x8b", "Content-Encoding", "gzip")
		if code := codeOf(t, read(t, resp)); resp.StatusCode != 415 || code != "unsupported_encoding" || resp.Header.Get("Accept-Encoding") != "identity" {
			t.Errorf("status %d, code %s, header %v", resp.StatusCode, code, resp.Header)
		}
	})
}

func TestEmptyStreamAddsNothingToTheBlockMap(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1)
		g.engines[0].answer(sse(nil, nil))
		g.expect(502, "/v1/chat/completions", streamed(chat(long(1, 3000))))
		if n := g.blocks.Stats().Locations; n != 0 {
			t.Errorf("%d locations were learned", n)
		}
	})
}
