package proxy

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/listen"
	"kvca/proxy/request/intake"
	"kvca/router"
)

const (
	smallChat = `{"model":"m","messages":[]}` // 27 bytes, 0x1b
	chatLine  = "POST /v1/chat/completions HTTP/1.1"
)

// post1 returns an HTTP/1.1 chat request. Each header line must end in CRLF.
func post1(header, body string) string {
	return chatLine + "\r\nHost: x\r\nConnection: close\r\n" + header + "\r\n" + body
}

// hidden is a smuggled request, which must never be parsed as a request.
const hidden = "POST /v1/embeddings HTTP/1.1\r\nHost: x\r\nContent-Length: 25\r\n\r\n" + `{"model":"m","input":"x"}`

// However a request is framed, the engine gets either the request as the gateway parsed it, or
// nothing. want lists the expected bodies. With orNothing, a rejection also passes.
func TestRequestFramingIsUnambiguous(t *testing.T) {
	g, engine := newWireRig(t)
	chunked := func(size string, end string) string { return size + smallChat + end }
	const te = "Transfer-Encoding: chunked\r\n"
	ok := []string{smallChat}
	for _, c := range []struct {
		name, payload string
		want          []string
		orNothing     bool
	}{
		{"plain", post1("Content-Length: 27\r\n", smallChat), ok, false},
		{"chunked", post1(te, chunked("1b\r\n", "\r\n0\r\n\r\n")), ok, false},
		{"length and chunks", post1("Content-Length: 5\r\n"+te, chunked("1b\r\n", "\r\n0\r\n\r\n")), nil, false},
		{"chunks and length", post1(te+"content-length: 27\r\n", chunked("1b\r\n", "\r\n0\r\n\r\n")), nil, false},
		{"chunks and a length on a folded line", post1(te+"X: a\r\nContent-Length:\r\n 27\r\n", chunked("1b\r\n", "\r\n0\r\n\r\n")), nil, false},
		{"chunks and a header like a length", post1(te+"X-Content-Length: 5\r\nContent-Lengths: 5\r\n", chunked("1b\r\n", "\r\n0\r\n\r\n")), ok, false},
		{"chunks end before the length", post1("Content-Length: 200\r\n"+te, "0\r\n\r\n"+hidden), nil, false},
		{"lengths that agree", post1("Content-Length: 27\r\nContent-Length: 27\r\n", smallChat), ok, true},
		{"lengths that don't", post1("Content-Length: 27\r\nContent-Length: 5\r\n", smallChat), nil, false},
		{"lengths in one line", post1("Content-Length: 27, 27\r\n", smallChat), ok, true},
		{"length with a sign", post1("Content-Length: +27\r\n", smallChat), nil, false},
		{"length below zero", post1("Content-Length: -1\r\n", smallChat), nil, false},
		{"length in hex", post1("Content-Length: 0x1b\r\n", smallChat), nil, false},
		{"length with a gap", post1("Content-Length: 2 7\r\n", smallChat), nil, false},
		{"length of nothing", post1("Content-Length: \r\n", smallChat), nil, false},
		{"endless length", post1("Content-Length: 99999999999999999999\r\n", smallChat), nil, false},
		{"space before the colon", post1("Content-Length : 27\r\n", smallChat), nil, false},
		{"unknown coding", post1("Content-Length: 27\r\nTransfer-Encoding: xchunked\r\n", smallChat), nil, false},
		{"two codings", post1("Content-Length: 27\r\nTransfer-Encoding: gzip, chunked\r\n", smallChat), nil, false},
		{"chunked twice", post1(te+te, chunked("1b\r\n", "\r\n0\r\n\r\n")), nil, false},
		{"chunked and identity", post1(te+"Transfer-Encoding: identity\r\n", chunked("1b\r\n", "\r\n0\r\n\r\n")), nil, false},
		{"coding in quotes", post1("Content-Length: 27\r\nTransfer-Encoding: \"chunked\"\r\n", smallChat), nil, false},
		{"coding, space before the colon", post1("Content-Length: 27\r\nTransfer-Encoding : chunked\r\n", smallChat), nil, false},
		{"coding, vertical tab", post1("Content-Length: 27\r\nTransfer-Encoding:\x0bchunked\r\n", smallChat), nil, false},
		{"coding behind a carriage return", post1("Content-Length: 27\r\nX: a\rTransfer-Encoding: chunked\r\n", smallChat), nil, false},
		{"coding behind a zero", post1("Content-Length: 27\r\nX: a\x00\r\n"+te, smallChat), nil, false},
		{"coding on a folded line", post1("Transfer-Encoding:\r\n chunked\r\n", chunked("1b\r\n", "\r\n0\r\n\r\n")), ok, true},
		{"coding in HTTP/1.0", strings.Replace(post1(te+"Content-Length: 27\r\n", smallChat), "HTTP/1.1", "HTTP/1.0", 1), nil, false},
		{"length in HTTP/1.0", strings.Replace(post1("Content-Length: 27\r\n", smallChat), "HTTP/1.1", "HTTP/1.0", 1), ok, false},
		{"bare line feeds", strings.ReplaceAll(post1("Content-Length: 27\r\n", ""), "\r\n", "\n") + smallChat, ok, true},
		{"chunk with an extension", post1(te, chunked("1b;a=\"b\"\r\n", "\r\n0;c\r\n\r\n")), ok, true},
		{"chunk with an endless extension", post1(te, chunked("1b;"+strings.Repeat("a", 20<<10)+"\r\n", "\r\n0\r\n\r\n")), nil, false},
		{"chunk with a line feed in its extension", post1(te, chunked("1b;a\nb\r\n", "\r\n0\r\n\r\n")), nil, false},
		{"chunk lines end in a line feed", post1(te, chunked("1b\n", "\n0\n\n")), ok, true},
		{"chunk size with a prefix", post1(te, chunked("0x1b\r\n", "\r\n0\r\n\r\n")), nil, false},
		{"chunk size with a sign", post1(te, chunked("+1b\r\n", "\r\n0\r\n\r\n")), nil, false},
		{"endless chunk size", post1(te, chunked("1000000000000001b\r\n", "\r\n0\r\n\r\n")), nil, false},
		{"chunk longer than its size", post1(te, chunked("1a\r\n", "\r\n0\r\n\r\n")), nil, false},
		{"chunk shorter than its size", post1(te, chunked("1c\r\n", "\r\n0\r\n\r\n")), nil, false},
		{"trailers", post1(te+"Trailer: X-Evil\r\n", chunked("1b\r\n", "\r\n0\r\nX-Evil: 1\r\nContent-Length: 3\r\nTransfer-Encoding: chunked\r\n\r\n")), ok, true},
		{"a request in a refused body", strings.Replace(post1(fmt.Sprintf("Content-Length: %d\r\n", len(hidden)), hidden), "/v1/chat/completions", "/nothing", 1), nil, false},
		{"a request in the body of a GET", strings.Replace(post1(fmt.Sprintf("Content-Length: %d\r\n", len(hidden)), hidden), chatLine, "GET /v1/models HTTP/1.1", 1), nil, false},
		{"a request in the body of another method", strings.Replace(post1(fmt.Sprintf("Content-Length: %d\r\n", len(hidden)), hidden), "POST", "GET", 1), nil, false},
		{"a request in a coded body", post1(fmt.Sprintf("Content-Encoding: gzip\r\nContent-Length: %d\r\n", len(hidden)), hidden), nil, false},
		{"expectation", post1("Expect: 100-continue\r\nContent-Length: 27\r\n", smallChat), ok, false},
		{"expectation of something", post1("Expect: more\r\nContent-Length: 27\r\n", smallChat), nil, false},
		{"upgrade to HTTP/2", strings.Replace(post1("Upgrade: h2c\r\nHTTP2-Settings: AAMAAABkAARAAAAAAAIAAAAA\r\nContent-Length: 27\r\n", smallChat), "close", "Upgrade, HTTP2-Settings, close", 1), ok, true},
		{"upgrade to a web socket", strings.Replace(post1("Upgrade: websocket\r\nContent-Length: 27\r\n", smallChat), "close", "Upgrade, close", 1), ok, true},
		{"no version", "POST /v1/chat/completions\r\n\r\n" + smallChat, nil, false},
		{"two versions", strings.Replace(post1("Content-Length: 27\r\n", smallChat), "HTTP/1.1", "HTTP/1.1 HTTP/1.1", 1), nil, false},
		{"version 2 in the line", strings.Replace(post1("Content-Length: 27\r\n", smallChat), "HTTP/1.1", "HTTP/2.0", 1), nil, false},
		{"no host", strings.Replace(post1("Content-Length: 27\r\n", smallChat), "Host: x\r\n", "", 1), nil, false},
		{"two hosts", post1("Host: y\r\nContent-Length: 27\r\n", smallChat), nil, false},
		{"method with a tab", "POST\t" + post1("Content-Length: 27\r\n", smallChat)[5:], nil, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			statuses := g.raw(c.payload)
			var got []string
			for _, r := range engine.take(t) {
				if r.line != chatLine || r.has("X-Evil") {
					t.Errorf("the engine was sent %s with %q", r.line, r.header)
				}
				got = append(got, r.body)
			}
			if !slices.Equal(got, c.want) && (len(got) > 0 || !c.orNothing) {
				t.Errorf("the engine was sent %q, want %q (statuses %d)", got, c.want, statuses)
			}
			if len(statuses) == 0 || len(got) > 0 && statuses[0] != 200 || len(got) == 0 && c.name != "a request in the body of a GET" && statuses[0] < 400 {
				t.Errorf("answers %d", statuses)
			}
		})
	}
}

// A request with an ambiguous length closes its own connection only. Earlier requests on the
// connection are served, however they are framed, and later ones are never read.
func TestARequestWithTwoLengthsEndsItsConnection(t *testing.T) {
	longtest.SkipIfShort(t)
	g, engine := newWireRig(t)
	request := func(header, body string) string {
		return chatLine + "\r\nHost: x\r\n" + header + "\r\n" + body
	}
	const te = "Transfer-Encoding: chunked\r\n"
	chunks := "1b\r\n" + smallChat + "\r\n0\r\n\r\n"
	good := request(te, chunks)
	withText := "\r\nContent-Length: 3\r\n" + te + "\r\n" // header lines inside a body have no effect
	for _, c := range []struct {
		name, payload string
		want          []int
	}{
		{"none", good + good + request("Content-Length: 27\r\n", smallChat) + good, []int{200, 200, 200, 200}},
		{"the third", good + good + request("Content-Length: 5\r\n"+te, chunks) + good, []int{200, 200, 400}},
		{"in a body", request(fmt.Sprintf("Content-Length: %d\r\n", len(withText)), withText) + good, []int{400, 200}},
		{"behind an expectation", request("Expect: 100-continue\r\n"+te, chunks) + request("Content-Length: 5\r\nExpect: 100-continue\r\n"+te, chunks) + good, []int{200, 400}},
		{"in trailers", request(te, strings.TrimSuffix(chunks, "\r\n")+"Content-Length: 1\r\n\r\n") + good, []int{200, 200}},
		{"behind what net/http answers by itself", "OPTIONS * HTTP/1.1\r\nHost: x\r\n\r\n" + good + request(te+"Content-Length: 5\r\n", chunks) + good, []int{200, 200, 400}},
	} {
		t.Run(c.name, func(t *testing.T) {
			statuses := g.raw(c.payload)
			served := 0
			for _, status := range c.want {
				if status == 200 {
					served++
				}
			}
			if strings.HasPrefix(c.payload, "OPTIONS") {
				served--
			}
			if requests := engine.take(t); !slices.Equal(statuses, c.want) || len(requests) != served {
				t.Errorf("answers %d, want %d; the engine was sent %d requests", statuses, c.want, len(requests))
			}
		})
	}
}

// However a path is spelled, the engine sees only the path that the gateway looked up.
func TestRequestTargetsAreUnambiguous(t *testing.T) {
	g, engine := newWireRig(t)
	g.engines[0].answer(answerResponse)
	g.expect(200, "/v1/responses", `{"model":"m","input":"hi"}`)
	engine.take(t)
	for _, c := range []struct {
		target string
		want   string // what the engine may see; "" for nothing
	}{
		{"/v1/chat/completions", "/v1/chat/completions"},
		{"/v1/chat/completions?a=%0d%0ab", "/v1/chat/completions?a=%0d%0ab"},
		{"http://evil.example/v1/chat/completions", "/v1/chat/completions"},
		{"http://evil.example:99/v1/chat/completions", "/v1/chat/completions"},
		{"http:/v1/chat/completions", "/v1/chat/completions"},
		{"http:v1/chat/completions", ""},
		{"//evil.example/v1/chat/completions", ""},
		{"/v1//chat/completions", ""},
		{"/v1/chat/completions/", ""},
		{"/v1/chat/completions#x", ""},
		{"/v1/chat/completions;x=1", ""},
		{"/v1/chat/completions%00", ""},
		{"/v1/chat/completions%0d%0aX-Evil:1", ""},
		{"/v1/chat/completions%3fa=b", ""},
		{"/./v1/chat/completions", ""},
		{"/v1/../v1/chat/completions", ""},
		{"/v1/%2e%2e/v1/chat/completions", ""},
		{"/v1/chat/completions/../../../admin", ""},
		{"/v1/chat/completions%2f..%2f..%2f..%2fadmin", ""},
		{`/v1\chat\completions`, ""},
		{"*", ""},
		{"x:443", ""},
		{"/v1/responses/resp_1/cancel", "/v1/responses/resp_1/cancel"},
		{"/v1/chat%2fcompletions", "/v1/chat/completions"},
		{"/v1/%63hat/completions?a=b", "/v1/chat/completions?a=b"},
		{"/v1/responses/resp_1/../../../admin", ""},
		{"/v1/responses/resp_1/..;/..;/admin", ""},
		{"/v1/responses/resp_1/%252e%252e/admin", ""},
		{`/v1/responses/resp_1/..\\..\\admin`, ""},
		{"/v1/responses/resp_1/%5c..%5cadmin", ""},
		{"/v1/responses/resp_1/a%0d%0ab", ""},
		{"/v1/responses/resp_1/%3fx", ""},
		{"/v1/responses/resp_1/...", ""},
		{"/v1/responses/resp_1/%2e%2e/%2e%2e/admin", ""},
		{"/v1/responses/resp_1%2f..%2f..%2fadmin", ""},
		{"/v1/responses/resp_1//admin", ""},
		{"/v1/responses//admin", ""},
		{"/v1/responses/../chat/completions", ""},
	} {
		payload := strings.Replace(post1("Content-Length: 27\r\n", smallChat), "/v1/chat/completions", c.target, 1)
		statuses := g.raw(payload)
		requests := engine.take(t)
		switch {
		case c.want == "" && len(requests) > 0:
			t.Errorf("%s: the engine was sent %s", c.target, requests[0].line)
		case c.want == "" && (len(statuses) != 1 || statuses[0] < 400):
			t.Errorf("%s: answers %d", c.target, statuses)
		case c.want != "" && (len(requests) != 1 || requests[0].line != "POST "+c.want+" HTTP/1.1"):
			t.Errorf("%s: the engine was sent %+v, want %s", c.target, requests, c.want)
		case c.want != "" && requests[0].values("Host")[0] != g.engines[0].Listener.Addr().String():
			t.Errorf("%s: the engine was sent the host %q", c.target, requests[0].values("Host"))
		}
	}
	for _, line := range []string{"CONNECT x:443 HTTP/1.1", "CONNECT /v1/chat/completions HTTP/1.1", "OPTIONS * HTTP/1.1", "TRACE /v1/chat/completions HTTP/1.1"} {
		g.raw(strings.Replace(post1("Content-Length: 27\r\n", smallChat), chatLine, line, 1))
		if requests := engine.take(t); len(requests) > 0 {
			t.Errorf("%s: the engine was sent %s", line, requests[0].line)
		}
	}
}

// The gateway sets its own request headers itself, whatever the client sends.
func TestClientCannotForgeTheGatewaysHeaders(t *testing.T) {
	g, engine := newWireRig(t)
	for _, c := range []struct {
		name, header string
		refused      bool
	}{
		{"folded id", "X-Request-Id: a\r\n X-Evil: 1\r\n", false},
		{"two ids", "X-Request-Id: a\r\nX-Request-Id: b\r\n", false},
		{"id with a line end", "X-Request-Id: a%0d%0aX-Evil: 1\r\n", false},
		{"id with a carriage return", "X-Request-Id: a\rX-Evil: 1\r\n", true},
		{"id with a zero", "X-Request-Id: a\x00\r\n", true},
		{"id that is not ASCII", "X-Request-Id: \xff\xfe\r\n", false},
		{"trace with a control character", "Traceparent: 00-\x01\r\n", true},
		{"trace on folded lines", "Tracestate: a=b\r\n\tX-Evil: 1\r\n", false},
		{"forwarded", "X-Forwarded-For: 192.0.2.1\r\nX-Forwarded-For: 192.0.2.2\r\nX-Forwarded-Host: evil\r\nX-Forwarded-Proto: https\r\nForwarded: for=192.0.2.1\r\n", false},
		{"priority", "X-Gateway-Priority: 100\r\nx-gateway-priority: 100\r\n", false},
		{"hop by hop", "Connection: X-Request-Id, X-Forwarded-For, Content-Length, Host\r\nKeep-Alive: 1\r\nTE: trailers\r\nProxy-Connection: x\r\n", false},
		{"name with a space", "X Evil: 1\r\n", true},
		{"no name", ": 1\r\n", true},
		{"no colon", "X-Evil\r\n", true},
	} {
		t.Run(c.name, func(t *testing.T) {
			statuses := g.raw(post1(c.header+"Content-Length: 27\r\n", smallChat))
			requests := engine.take(t)
			if c.refused {
				if len(requests) > 0 || len(statuses) != 1 || statuses[0] != 400 {
					t.Errorf("answers %d, the engine was sent %+v", statuses, requests)
				}
				return
			}
			if len(requests) != 1 || requests[0].body != smallChat {
				t.Fatalf("answers %d, the engine was sent %+v", statuses, requests)
			}
			r := requests[0]
			for name, want := range map[string]func(string) bool{
				"X-Request-Id":      intake.ValidRequestID,
				"X-Forwarded-For":   func(v string) bool { return v == "127.0.0.1" },
				"X-Forwarded-Host":  func(v string) bool { return v == "x" },
				"X-Forwarded-Proto": func(v string) bool { return v == "http" },
				"Host":              func(v string) bool { return v == g.engines[0].Listener.Addr().String() },
			} {
				if v := r.values(name); len(v) != 1 || !want(v[0]) {
					t.Errorf("%s: %q", name, v)
				}
			}
			for _, name := range []string{"X-Evil", "Forwarded", "X-Gateway-Priority"} {
				if r.has(name) {
					t.Errorf("the engine was sent %s", name)
				}
			}
		})
	}
}

// The size limit applies to all headers together, however many there are.
func TestManySmallHeadersHaveABound(t *testing.T) {
	longtest.SkipIfShort(t)
	g, engine := newWireRig(t)
	many := func(n int) string { return strings.Repeat("a: b\r\n", n) }
	g.raw(post1(many(1000)+"Content-Length: 27\r\n", smallChat))
	if n := len(engine.take(t)); n != 1 {
		t.Errorf("1,000 headers: %d requests", n)
	}
	statuses := g.raw(post1(many(maxHeaderBytes/4)+"Content-Length: 27\r\n", smallChat))
	if n := len(engine.take(t)); n != 0 || !slices.Equal(statuses, []int{431}) {
		t.Errorf("too many headers: %d requests, answers %d", n, statuses)
	}
}

// HTTP/2 headers are not delimited by lines, so they can contain CR and LF.
func TestHTTP2HeadersCannotInjectHTTP1Lines(t *testing.T) {
	g, engine := newWireRig(t)
	pseudo := func(changes ...string) []string {
		p := []string{":method", "POST", ":scheme", "http", ":authority", "x", ":path", "/v1/chat/completions"}
		for i := 0; i < len(changes); i += 2 {
			if at := slices.Index(p, changes[i]); at >= 0 {
				p[at+1] = changes[i+1]
			}
		}
		return p
	}
	with := func(fields ...string) []string { return append(pseudo(), fields...) }
	for _, c := range []struct {
		name   string
		fields []string
		want   int
	}{
		{"plain", pseudo(), 1},
		{"length that is right", with("content-length", "27"), 1},
		{"length that is short", with("content-length", "5"), 0},
		{"length that is long", with("content-length", "99"), 0},
		{"lengths", with("content-length", "27", "content-length", "5"), -1},
		{"length with a sign", with("content-length", "+27"), -1},
		{"coding", with("transfer-encoding", "chunked"), -1},
		{"connection", with("connection", "x-forwarded-for"), -1},
		{"upgrade", with("upgrade", "h2c"), -1},
		{"another host", with("host", "evil"), -1},
		{"line end in a value", with("x-a", "b\r\nX-Evil: 1"), 0},
		{"line feed in a value", with("x-a", "b\nX-Evil: 1"), 0},
		{"request in a value", with("x-a", "b\r\n\r\n"+hidden), 0},
		{"zero in a value", with("x-a", "b\x00"), 0},
		{"line end in a name", with("x-a\r\nx-evil", "1"), 0},
		{"space in a name", with("x-evil 1", "1"), 0},
		{"colon in a name", with("x-a: b", "1"), 0},
		{"no name", with("", "1"), 0},
		{"capital letters", with("X-Evil", "1"), 0},
		{"pseudo field behind others", with("x-a", "b", ":path", "/admin"), 0},
		{"path twice", append([]string{":path", "/admin"}, pseudo()...), 0},
		{"unknown pseudo field", append([]string{":evil", "1"}, pseudo()...), 0},
		{"line end in the path", pseudo(":path", "/v1/chat/completions HTTP/1.1\r\nX-Evil: 1\r\n\r\n"), 0},
		{"space in the path", pseudo(":path", "/v1/chat/completions HTTP/1.1"), 0},
		{"absolute path", pseudo(":path", "http://evil/v1/chat/completions"), -1},
		{"no slash", pseudo(":path", "v1/chat/completions"), 0},
		{"star", pseudo(":path", "*"), 0},
		{"no path", pseudo(":path", ""), 0},
		{"line end in the method", pseudo(":method", "POST /admin HTTP/1.1\r\nX-Evil: 1\r\n\r\nPOST"), 0},
		{"space in the method", pseudo(":method", "POST /admin"), 0},
		{"line end in the authority", pseudo(":authority", "x\r\nX-Evil: 1"), 0},
		{"path in the authority", pseudo(":authority", "x/admin?"), -1},
		{"line end in the scheme", pseudo(":scheme", "http\r\nX-Evil: 1"), -1},
	} {
		t.Run(c.name, func(t *testing.T) {
			conn, err := g.dialGateway()
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			conn.SetDeadline(time.Now().Add(5 * time.Second)) // only reached if the test hangs
			io.WriteString(conn, h2Preface+h2Frame(h2Settings, 0, 0, "")+
				h2Frame(h2Headers, h2EndHeaders, 1, h2Fields(c.fields...))+h2Frame(h2Data, h2EndStream, 1, smallChat))
			answered, err := h2Ended(conn, 1)
			requests := engine.take(t)
			for _, r := range requests {
				if r.line != chatLine || r.body != smallChat || r.has("X-Evil") {
					t.Errorf("the engine was sent %+v", r)
				}
			}
			if n := len(requests); c.want >= 0 && n != c.want || n > 1 || n == 1 && !answered {
				t.Errorf("the engine was sent %d requests; answered %v, %v", n, answered, err)
			}
		})
	}
}

// Trailers only mark the end of the body.
func TestHTTP2TrailersAreNotForwarded(t *testing.T) {
	g, engine := newWireRig(t)
	conn, err := g.dialGateway()
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(5 * time.Second))
	io.WriteString(conn, h2Preface+h2Frame(h2Settings, 0, 0, "")+
		h2Frame(h2Headers, h2EndHeaders, 1, h2Fields(":method", "POST", ":scheme", "http", ":authority", "x", ":path", "/v1/chat/completions"))+
		h2Frame(h2Data, 0, 1, smallChat)+h2Frame(h2Headers, h2EndHeaders|h2EndStream, 1, h2Fields("x-evil", "1", "content-length", "5")))
	if answered, err := h2Ended(conn, 1); !answered {
		t.Errorf("not answered: %v", err)
	}
	if r := engine.take(t); len(r) != 1 || r[0].body != smallChat || r[0].has("X-Evil") {
		t.Errorf("the engine was sent %+v", r)
	}
}

func answerResponse(w http.ResponseWriter, r *http.Request) {
	io.Copy(io.Discard, r.Body)
	io.WriteString(w, `{"id":"resp_1"}`)
}

func (g *rig) do(method, path string, header ...string) *http.Response {
	g.Helper()
	req, err := http.NewRequest(method, g.client.URL+path, nil)
	if err != nil {
		g.Fatal(err)
	}
	for i := 0; i+1 < len(header); i += 2 {
		req.Header.Set(header[i], header[i+1])
	}
	resp, err := g.client.Client().Do(req)
	if err != nil {
		g.Fatal(err)
	}
	return resp
}

func TestPagesOfAllowedOriginsMayReadAnswers(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		const app = "https://app.example"
		g := newRig(t, 1, func(c *rigConfig, _ *router.Config, _ *poolConfig) { c.AllowedOrigins = []string{app} })
		g.engines[0].answer(func(w http.ResponseWriter, r *http.Request) {
			io.Copy(io.Discard, r.Body)
			w.Header().Set("Access-Control-Allow-Origin", "*") // the gateway overrides this
			w.Header().Set("Access-Control-Allow-Credentials", "true")
			w.Header().Set("Vary", "Accept")
			io.WriteString(w, saying("fine"))
		})
		pre := g.do(http.MethodOptions, "/v1/chat/completions", "Origin", app, "Access-Control-Request-Method", "POST", "Access-Control-Request-Headers", "authorization,content-type")
		read(t, pre)
		for name, want := range map[string]string{
			"Access-Control-Allow-Origin": app, "Access-Control-Allow-Methods": "POST, OPTIONS", "Access-Control-Allow-Headers": "authorization,content-type",
			"Access-Control-Max-Age": "600", "Vary": "Origin", "Allow": "POST, OPTIONS",
		} {
			if pre.StatusCode != 204 || pre.Header.Get(name) != want {
				t.Errorf("preflight: %d, %s is %q", pre.StatusCode, name, pre.Header.Get(name))
			}
		}
		resp := g.post("/v1/chat/completions", chat("hi"), "Origin", app)
		read(t, resp)
		if h := resp.Header; h.Get("Access-Control-Allow-Origin") != app || h.Get("Access-Control-Allow-Credentials") != "" || strings.Join(h["Vary"], ",") != "Accept,Origin" {
			t.Errorf("answer: %v", h)
		}
		resp = g.post("/v1/chat/completions", "{", "Origin", app)
		if read(t, resp); resp.StatusCode != 400 || resp.Header.Get("Access-Control-Allow-Origin") != app {
			t.Errorf("an error can't be read: %v", resp.Header)
		}
		resp = g.post("/v1/chat/completions", chat("hi"), "Origin", "https://other.example")
		if read(t, resp); resp.Header.Get("Access-Control-Allow-Origin") != "" || !strings.Contains(strings.Join(resp.Header["Vary"], ","), "Origin") {
			t.Errorf("another origin: %v", resp.Header)
		}
		if resp = g.do(http.MethodOptions, "/v1/chat/completions", "Origin", "https://other.example", "Access-Control-Request-Method", "POST"); resp.Header.Get("Access-Control-Allow-Methods") != "" {
			t.Errorf("another origin's preflight: %v", resp.Header)
		}
		read(t, resp)
	})
}

func TestOptionsListsWhatAPathAccepts(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1)
		resp := g.do(http.MethodOptions, "/v1/models", "Origin", "https://app.example", "Access-Control-Request-Method", "GET")
		if read(t, resp); resp.StatusCode != 204 || resp.Header.Get("Allow") != "GET, HEAD, OPTIONS" || resp.Header.Get("Access-Control-Allow-Origin") != "" {
			t.Errorf("%d %v", resp.StatusCode, resp.Header)
		}
		if resp = g.do(http.MethodOptions, "/nothing"); resp.StatusCode != 404 {
			t.Errorf("nothing there: %d", resp.StatusCode)
		}
		read(t, resp)
		if resp = g.do(http.MethodHead, "/v1/models/m"); resp.StatusCode != 200 || read(t, resp) != "" {
			t.Errorf("HEAD: %d", resp.StatusCode)
		}
	})
}

func TestHTTP2WithTLSStreams(t *testing.T) {
	g := newRig(t, 1, onLoopback)
	goOn := make(chan struct{})
	g.engines[0].answer(sse([]string{chunk}, func(w http.ResponseWriter, r *http.Request) {
		simtest.Receive(t, goOn) // waits until the client has the first chunk
		io.WriteString(w, lastOnes)
	}))
	s := httptest.NewUnstartedServer(nil)
	s.Config = NewHTTPServer(g.proxy, g.proxy.env.Logger)
	s.Listener = listen.NewListener(s.Listener, listen.Config{TLS: certified(t)})
	s.Start()
	t.Cleanup(s.Close)
	transport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, ForceAttemptHTTP2: true} // the test's own certificate
	defer transport.CloseIdleConnections()
	resp, err := (&http.Client{Transport: transport}).Post("https://"+s.Listener.Addr().String()+"/v1/chat/completions", "application/json", strings.NewReader(streamed(chat("hi"))))
	if err != nil {
		t.Fatal(err)
	}
	first := make([]byte, len(chunk))
	if _, err := io.ReadFull(resp.Body, first); err != nil || resp.ProtoMajor != 2 || string(first) != chunk {
		t.Fatalf("HTTP/%d: %q, %v", resp.ProtoMajor, first, err)
	}
	close(goOn)
	if rest := read(t, resp); rest != lastOnes {
		t.Errorf("ended with %q", rest)
	}
}

// askFrom posts a request as if it had arrived at the given local address of the gateway.
func (g *rig) askFrom(address, path, host string, header http.Header) *httptest.ResponseRecorder {
	r := httptest.NewRequest(http.MethodPost, path, strings.NewReader(chat("hi")))
	if path == "/v1/realtime" {
		r = httptest.NewRequest(http.MethodGet, path, nil)
	}
	r.Host, r.Header = host, header.Clone()
	to := &net.TCPAddr{IP: net.ParseIP(address), Port: 8080}
	w := httptest.NewRecorder()
	g.proxy.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), http.LocalAddrContextKey, to)))
	return w
}

func TestWebPagesNeedPermission(t *testing.T) {
	longtest.SkipIfShort(t)
	const (
		here, network = "127.0.0.1", "10.0.0.1"
		elsewhere     = "https://elsewhere.example"
		posts, socket = "/v1/chat/completions", "/v1/realtime"
	)
	listed := []string{"https://chat.example"}
	for _, c := range []struct {
		name, address, path, host, origin string
		site                              string // Sec-Fetch-Site, if the browser sends it
		forwarded, agent                  string // X-Forwarded-Host, and a User-Agent other than a browser's
		protocol                          string // the WebSocket subprotocol
		allowed                           []string
		key                               string // with a keys file that knows "ada" and anonymous clients
		refused, shared                   bool
	}{
		{name: "a page of elsewhere", address: here, path: posts, origin: elsewhere, site: "cross-site", refused: true},
		{name: "the same by IPv6", address: "::1", path: posts, origin: elsewhere, refused: true},
		{name: "a page whose own name leads here", address: here, path: posts, host: "elsewhere.example:8080", origin: "http://elsewhere.example:8080", refused: true},
		{name: "a sandboxed page", address: here, path: posts, origin: "null", refused: true},
		{name: "a page with a name like this host's", address: here, path: posts, origin: "http://localhost.elsewhere.example", refused: true},
		{name: "an extension of the browser", address: here, path: posts, origin: "chrome-extension://abc", refused: true},
		{name: "a socket of a page of elsewhere", address: here, path: socket, origin: elsewhere, refused: true},
		{name: "a page that is not listed", address: here, path: posts, origin: elsewhere, allowed: listed, refused: true},
		{name: "anonymous clients are without a key", address: here, path: posts, origin: elsewhere, key: "none", refused: true},
		{name: "a socket of a page that is not listed", address: network, path: socket, origin: elsewhere, allowed: listed, refused: true},
		{name: "a page of elsewhere on the network", address: network, path: posts, origin: elsewhere, refused: true},
		{name: "its socket", address: network, path: socket, origin: elsewhere, refused: true},
		{name: "its socket with a key that a proxy has added", address: network, path: socket, origin: elsewhere, key: "ada", refused: true},
		{name: "a sandboxed page on the network", address: network, path: posts, origin: "null", refused: true},
		{name: "a page of another address", address: network, path: posts, host: "10.0.0.1:8080", origin: "http://203.0.113.9", refused: true},
		{name: "a page whose name leads to the network", address: network, path: posts, host: "elsewhere.example", origin: "http://elsewhere.example", agent: "curl", refused: true},
		{name: "the socket of that page", address: network, path: socket, host: "elsewhere.example", origin: "http://elsewhere.example", refused: true},

		{name: "no browser", address: here, path: posts},
		{name: "a proxy of this host", address: here, path: posts, host: "chat.example"},
		{name: "a page behind that proxy", address: here, path: posts, host: "chat.example", origin: "https://chat.example", site: "same-origin"},
		{name: "a page of this host", address: here, path: posts, origin: "http://localhost:3000", site: "same-site", shared: true},
		{name: "a page of this host by IPv6", address: here, path: posts, origin: "http://[::1]:3000", shared: true},
		{name: "an editor", address: here, path: posts, origin: "vscode-webview://0a1b", site: "cross-site", shared: true},
		{name: "an application", address: here, path: socket, origin: "app://obsidian.md", shared: true},
		{name: "a listed page", address: here, path: posts, origin: listed[0], allowed: listed, shared: true},
		{name: "a listed extension", address: here, path: posts, origin: "chrome-extension://abc", allowed: []string{"chrome-extension://abc"}, shared: true},
		{name: "any page", address: here, path: posts, origin: "null", allowed: []string{"*"}, shared: true},
		{name: "a page that has a key", address: here, path: posts, origin: elsewhere, key: "ada"},
		{name: "a page with a key on the network", address: network, path: posts, origin: elsewhere, key: "ada"},
		{name: "its socket", address: network, path: socket, origin: elsewhere, key: "ada", protocol: "openai-insecure-api-key.ada"},
		{name: "any page on the network", address: network, path: socket, origin: elsewhere, allowed: []string{"*"}, shared: true},
		{name: "a page behind a proxy, by its address", address: network, path: posts, host: "10.0.0.7:3000", origin: "http://10.0.0.7:3000"},
		{name: "the same by a private name", address: network, path: posts, host: "chat.internal", origin: "http://chat.internal"},
		{name: "the same where the proxy changes Host", address: network, path: posts, host: "kvca:8080", forwarded: "chat", origin: "http://chat"},
		{name: "a socket behind a proxy with TLS", address: network, path: socket, host: "chat.example", origin: "https://chat.example"},
		{name: "a library that names the server as its origin", address: network, path: socket, host: "gw.example", origin: "http://gw.example", agent: "Python/3.12"},
		{name: "an application on another host", address: network, path: posts, origin: "tauri://localhost"},
		{name: "an extension on another host", address: network, path: posts, origin: "moz-extension://abc"},
		{name: "a socket of the gateway's own name", address: network, path: socket, host: "gateway:8080", origin: "http://gateway:8080", allowed: listed},
		{name: "a socket of a listed page", address: network, path: socket, origin: listed[0], allowed: listed, shared: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				g := newRig(t, 1, with(func(cfg *rigConfig) {
					cfg.AllowedOrigins = c.allowed
					if c.key != "" {
						cfg.Tenants = people{"ada": {Name: "ada"}, "": {Name: "anonymous"}}
					}
				}))
				h := http.Header{}
				for name, value := range map[string]string{"Origin": c.origin, "Sec-Fetch-Site": c.site, "X-Forwarded-Host": c.forwarded, "User-Agent": cmp.Or(c.agent, "Mozilla/5.0")} {
					if value != "" {
						h.Set(name, value)
					}
				}
				if c.protocol != "" {
					h.Set("Sec-WebSocket-Protocol", c.protocol)
				}
				if c.key == "ada" {
					h.Set("Authorization", "Bearer ada")
				}
				w := g.askFrom(c.address, c.path, c.host, h)
				refused := w.Code == http.StatusForbidden && strings.Contains(w.Body.String(), `"code":"foreign_origin"`) && strings.Contains(w.Body.String(), "--allow-origin") &&
					strings.Contains(w.Body.String(), "$http_host")
				if refused != c.refused || g.engines[0].served.Load() == 1 != (!c.refused && c.path == posts) {
					t.Errorf("%d %s; the engine was asked %d times", w.Code, w.Body, g.engines[0].served.Load())
				}
				if shared := w.Header().Get("Access-Control-Allow-Origin") != ""; shared != c.shared {
					t.Errorf("the page may read the answer: %v", w.Header())
				}
			})
		})
	}
}

// An engine may check origins itself, as Ollama does, without knowing which ones the gateway
// allows. So the engine must not see Origin, and the client must not see the engine's CORS headers.
func TestEnginesDoNotDecideAboutOrigins(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1, with(func(c *rigConfig) { c.Tenants = people{"ada": {Name: "ada"}} }))
		g.engines[0].answer(func(w http.ResponseWriter, r *http.Request) {
			if r.Header["Origin"] != nil {
				w.WriteHeader(http.StatusForbidden)
				return
			}
			w.Header().Set("Access-Control-Allow-Origin", "*")
			chatAnswer(w, r)
		})
		for _, c := range []struct{ origin, shared []string }{
			{nil, nil},
			{[]string{"http://localhost:3000"}, []string{"http://localhost:3000"}},
			{[]string{"https://elsewhere.example"}, nil}, // served because it has a key
		} {
			w := g.askFrom("127.0.0.1", "/v1/chat/completions", "x", http.Header{"Origin": c.origin, "Authorization": {"Bearer ada"}})
			if w.Code != http.StatusOK || !slices.Equal(w.Header()["Access-Control-Allow-Origin"], c.shared) {
				t.Errorf("from %q: %d %v", c.origin, w.Code, w.Header())
			}
		}
	})
}
