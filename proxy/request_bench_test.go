package proxy_test

import (
	"bytes"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"kvca/proxy"
	"kvca/proxy/backend"
	"kvca/proxy/listen"
	"kvca/proxy/request/setup"
	"kvca/router"
	"kvca/router/queue"
	"kvca/router/tables"
	"kvca/state/blockmap"
	"kvca/state/ledger"
)

// BenchmarkRequest sends chats of 2 kB through a whole gateway. Its client and its engines only
// move bytes, so nearly all allocations and instructions are the gateway's.
func BenchmarkRequest(b *testing.B) {
	const usage = `"usage":{"prompt_tokens":500,"completion_tokens":1}`
	const whole = `{"choices":[{"index":0,"message":{"content":"hi"},"finish_reason":"stop"}],` + usage + `}`
	const events = `data: {"choices":[{"index":0,"delta":{"content":"hi"},"finish_reason":"stop"}],` + usage + "}\n\ndata: [DONE]\n\n"
	for _, c := range []struct {
		name, contentType, answer string
		maxActive                 int
	}{{"whole", "application/json", whole, 0}, {"streamed", "text/event-stream", events, 0}, {"queue", "application/json", whole, 8}} {
		b.Run(c.name, func(b *testing.B) {
			response := fmt.Appendf(nil, "HTTP/1.1 200 OK\r\nContent-Type: %s\r\nContent-Length: %d\r\n\r\n%s", c.contentType, len(c.answer), c.answer)
			conn := dialGateway(b, c.maxActive, response)
			body := fmt.Sprintf(`{"model":"m","stream":%t,"messages":[{"role":"user","content":%q}]}`, c.answer == events, strings.Repeat("word ", 400))
			request := fmt.Appendf(nil, "POST /v1/chat/completions HTTP/1.1\r\nHost: kvca\r\nContent-Length: %d\r\n\r\n%s", len(body), body)
			buffer := make([]byte, 8<<10)
			b.ReportAllocs()
			for b.Loop() {
				conn.Write(request)
				if got := readMessage(conn, buffer); !bytes.HasPrefix(got, []byte("HTTP/1.1 200")) {
					b.Fatalf("the gateway answered %q", got)
				}
			}
		})
	}
}

// readMessage reads up to the end of a JSON body, a stream or a chunked body. It returns nil after
// an error.
func readMessage(conn net.Conn, buffer []byte) []byte {
	for n := 0; n < len(buffer); {
		more, err := conn.Read(buffer[n:])
		if err != nil {
			break
		}
		n += more
		if got := buffer[:n]; got[n-1] == '}' || bytes.HasSuffix(got, []byte("[DONE]\n\n")) || bytes.HasSuffix(got, []byte("\r\n0\r\n\r\n")) {
			return got
		}
	}
	return nil
}

// startRawEngine starts an engine that passes all health checks, and hijacks a connection at its
// first POST.
func startRawEngine(b *testing.B, response []byte) (url string) {
	engine := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodPost {
			return
		}
		new(bytes.Buffer).ReadFrom(r.Body)
		conn, _, err := http.NewResponseController(w).Hijack()
		if err != nil {
			b.Error(err)
			return
		}
		defer conn.Close()
		conn.Write(response)
		for buffer := make([]byte, 8<<10); readMessage(conn, buffer) != nil; {
			conn.Write(response)
		}
	}))
	b.Cleanup(engine.Close)
	return engine.URL
}

func dialGateway(b *testing.B, maxActive int, response []byte) net.Conn {
	check := func(err error) {
		if err != nil {
			b.Fatal(err)
		}
	}
	log := slog.New(slog.DiscardHandler)
	blocks, err := blockmap.New(blockmap.Config{MaxBytes: 1 << 20, TTL: time.Hour})
	check(err)
	routes, err := router.New(router.DefaultConfig(), tables.LocalLoads(ledger.New(), "node"), blocks)
	check(err)
	pool, err := backend.NewPool(backend.PoolConfig{HealthInterval: time.Hour, ScrapeInterval: time.Hour, SlowStart: -1, Logger: log}, routes)
	check(err)
	b.Cleanup(pool.Close)
	for _, id := range []string{"a", "b", "c", "d"} {
		check(pool.Add(backend.Config{ID: id, URL: startRawEngine(b, response), Models: []string{"m"}}))
	}
	check(pool.WaitReady(b.Context()))
	cfg := setup.DefaultConfig()
	cfg.MaxActive = maxActive
	gateway, err := proxy.New(cfg, setup.Services{Router: routes, Pool: pool, Queue: queue.New(queue.Config{}, nil), Logger: log})
	check(err)
	server := httptest.NewUnstartedServer(nil)
	server.Config = proxy.NewHTTPServer(gateway, log)
	server.Listener = listen.NewListener(server.Listener, listen.Config{Name: "listen"})
	server.Start()
	b.Cleanup(server.Close)
	conn, err := net.Dial("tcp", server.Listener.Addr().String())
	check(err)
	check(conn.SetDeadline(time.Now().Add(10 * time.Minute)))
	b.Cleanup(func() { conn.Close() })
	return conn
}
