package upstream

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/internal/socket"
)

// fetch makes one round trip and reads the whole response.
func fetch(ctx context.Context, via transport, method string, body []byte) (string, error) {
	e := &roundTrip{method: method, url: url.URL{Scheme: "http", Host: "x"}, header: http.Header{}, data: body}
	resp, err := via.roundTrip(ctx, e)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	return string(text) + resp.Trailer.Get("T"), err
}

func plainTransport(t *testing.T, address string, c Config) transport {
	if !socket.Supported {
		t.Skip("net/http carries all requests on this system")
	}
	c.Base = &url.URL{Scheme: "http", Host: address}
	c.MaxConns = cmp.Or(c.MaxConns, 8)
	c.ConnectTimeout = time.Minute
	c.IdleTimeout = time.Minute
	if c.Dial == nil {
		c.Dial = new(net.Dialer).DialContext
	}
	via := newTransport(c)
	t.Cleanup(via.CloseIdleConnections)
	return via
}

func TestAConnectionIsReusedOnlyAfterACleanResponse(t *testing.T) {
	const ok, sized, chunked = "HTTP/1.1 200 OK\r\n", "Content-Length: 2\r\n\r\nhi", "Transfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n"
	for name, c := range map[string]struct {
		method, response, want, wantErr string
		closes, reused                  bool
	}{
		"length":           {response: ok + sized, want: "hi", reused: true},
		"trailer":          {response: ok + chunked + "0\r\nT: !\r\n\r\n", want: "hi!", reused: true},
		"interim":          {response: "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Hints\r\n\r\n" + ok + sized, want: "hi", reused: true},
		"no content":       {response: "HTTP/1.1 204 None\r\n\r\n", reused: true},
		"HEAD":             {method: "HEAD", response: ok + "Content-Length: 2\r\n\r\n", reused: true},
		"announced close":  {response: ok + "Connection: close\r\n" + sized, want: "hi"},
		"HTTP/1.0":         {response: "HTTP/1.0 200 OK\r\n" + sized, want: "hi"},
		"ended by closing": {response: ok + "\r\nhi", closes: true, want: "hi"},
		"two responses":    {response: ok + sized + ok + sized, want: "hi"},
		"unasked switch":   {response: "HTTP/1.1 101 Switch\r\n\r\n"},
		"cut":              {response: ok + chunked, closes: true, want: "hi", wantErr: "unexpected EOF"},
		"two lengths":      {response: ok + "Content-Length: 1\r\n" + sized, wantErr: "Content-Length"},
		"no HTTP":          {response: "SSH-2.0\r\n", wantErr: "malformed"},
		"endless interim":  {response: strings.Repeat("HTTP/1.1 100 Continue\r\n\r\n", 50_000), wantErr: "headers exceed"},
	} {
		t.Run(name, func(t *testing.T) {
			simtest.Test(t, func(t *testing.T) {
				engine := script(t, func(conn net.Conn, r *bufio.Reader) {
					request(r)
					if io.WriteString(conn, c.response); !c.closes {
						serveOne(conn, r)
					}
				}, serveOne)
				via := plainTransport(t, "x", Config{Dial: engine.dial, MaxConns: 1})
				got, err := fetch(t.Context(), via, cmp.Or(c.method, "POST"), nil)
				if got != c.want || !strings.Contains(fmt.Sprint(err), cmp.Or(c.wantErr, "<nil>")) {
					t.Errorf("got %q, %v", got, err)
				}
				got, err = fetch(t.Context(), via, "POST", nil)
				if dials := engine.dials; err != nil || got == "hi" || (dials == 1) != c.reused {
					t.Errorf("the next request got %q, %v, after %d dials", got, err, dials)
				}
			})
		})
	}
}

func TestDataOnAnIdleConnectionIsNotTakenAsAResponse(t *testing.T) {
	for name, disturb := range map[string]func(net.Conn){
		"its end": func(c net.Conn) { c.Close() },
		"a 408":   func(c net.Conn) { io.WriteString(c, "HTTP/1.1 408 Timeout\r\nContent-Length: 0\r\n\r\n") },
	} {
		conns := make(chan net.Conn, 2)
		s := httptest.NewUnstartedServer(http.HandlerFunc(echo))
		s.Config.ConnContext = func(ctx context.Context, c net.Conn) context.Context { conns <- c; return ctx }
		s.Start()
		defer s.Close()
		via := plainTransport(t, s.Listener.Addr().String(), Config{})
		fetch(t.Context(), via, "POST", []byte("first"))
		for _, body := range []string{"short", strings.Repeat("x", 2*writeBufferBytes)} {
			disturb(<-conns)
			time.Sleep(20 * time.Millisecond) // lets the kernel deliver it
			if got, err := fetch(t.Context(), via, "POST", []byte(body)); got != body || err != nil {
				t.Errorf("%d bytes after %s: %.20q, %v", len(body), name, got, err)
			}
		}
	}
}

func TestSlowUploadCompletesBeforeTheHeaderTimeoutStarts(t *testing.T) {
	body := bytes.Repeat([]byte("0123456"), 10_000)
	for _, early := range []int64{0, 10, 5000} { // bytes read before the pause
		simtest.Test(t, func(t *testing.T) {
			engine := script(t, func(conn net.Conn, r *bufio.Reader) {
				first, _ := io.ReadAll(io.LimitReader(conn, early))
				time.Sleep(time.Minute)
				if _, got, err := request(bufio.NewReader(io.MultiReader(bytes.NewReader(first), r))); !bytes.Equal(got, body) {
					t.Errorf("the engine got %d bytes, %v", len(got), err)
				}
				io.Copy(io.Discard, r)
			})
			began := time.Now()
			_, err := fetch(t.Context(), plainTransport(t, "x", Config{Dial: engine.dial, HeaderTimeout: time.Second}), "POST", body)
			if took := time.Since(began); !isTimeout(err) || took != 61*time.Second {
				t.Errorf("%v after %v", err, took)
			}
		})
	}
}

func TestCancelledRequestsDoNotMixUpOtherResponses(t *testing.T) {
	longtest.SkipIfShort(t)
	s := httptest.NewServer(http.HandlerFunc(echo))
	defer s.Close()
	via := plainTransport(t, s.Listener.Addr().String(), Config{MaxConns: 4})
	var clients sync.WaitGroup
	for seed := range uint64(8) {
		clients.Go(func() {
			r := rand.New(rand.NewPCG(seed, 0))
			for range 200 {
				body, limit := strings.Repeat(fmt.Sprint(r.Uint64()), 1<<r.IntN(13)), time.Minute
				if r.IntN(2) == 0 {
					limit = time.Duration(r.IntN(3000)) * time.Microsecond
				}
				ctx, cancel := context.WithTimeout(t.Context(), limit)
				got, err := fetch(ctx, via, "POST", []byte(body))
				if cancel(); err == nil && got != body || err != nil && limit == time.Minute {
					t.Errorf("seed %d: %d of %d bytes, %v", seed, len(got), len(body), err)
					return
				}
			}
		})
	}
	clients.Wait()
	if n := len(via.http1.inUse); n != 0 {
		t.Errorf("%d connections are still in use", n)
	}
}

func TestAClientCannotChangeTheFramingOfItsRequest(t *testing.T) {
	e := &roundTrip{method: "POST", url: url.URL{Host: "x", Path: "/a", RawQuery: "b c\r\n"}, data: []byte("body"), header: http.Header{
		"Host": {"y"}, "Content-Length": {"1"}, "Transfer-Encoding": {"chunked"}, "User-Agent": {""}, "A": {"1", "2"},
	}}
	const want = "POST /a?b%20c%0D%0A HTTP/1.1\r\nHost: x\r\nContent-Length: 4\r\nA: 1\r\nA: 2\r\n\r\n"
	if head, err := e.appendHead(nil); string(head) != want || err != nil {
		t.Errorf("%q, %v", head, err)
	}
	for _, e.header = range []http.Header{{"A": {"1\r\nB: 2"}}, {"A: 1\r\nB": {"2"}}} {
		if _, err := e.appendHead(nil); err == nil {
			t.Errorf("%q is sent", e.header)
		}
	}
}

// Disaggregated prefill uses the context's cause to find out why the decode request ended.
func TestAnInterruptedBodyReportsTheContextsCause(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		engine := script(t, func(conn net.Conn, r *bufio.Reader) {
			request(r)
			io.WriteString(conn, "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhi")
			io.Copy(io.Discard, r)
		})
		cause := errors.New("the lease is over")
		ctx, cancel := context.WithTimeoutCause(t.Context(), time.Second, cause)
		defer cancel()
		if got, err := fetch(ctx, plainTransport(t, "x", Config{Dial: engine.dial}), "POST", nil); got != "hi" || err != cause {
			t.Errorf("%q, %v", got, err)
		}
	})
}

func TestAVanishedHostIsABrokenConnection(t *testing.T) {
	e := &roundTrip{gotAt: time.Now()}
	if got := e.failure(&net.OpError{Op: "read", Err: os.NewSyscallError("read", syscall.ETIMEDOUT)}); got != BrokenConnection {
		t.Errorf("got %v", got)
	}
}

func TestLackOfDescriptorsIsALocalFailure(t *testing.T) {
	lack := &net.OpError{Op: "dial", Err: os.NewSyscallError("socket", syscall.EMFILE)}
	if got := new(roundTrip).failure(lack); got != LocalFailure {
		t.Errorf("got %v", got)
	}
}

const chunkedHead = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"

// openChunked returns the response of an engine that writes the pieces a second apart, and then
// closes.
func openChunked(t *testing.T, pieces ...string) *http.Response {
	engine := script(t, func(conn net.Conn, r *bufio.Reader) {
		request(r)
		for _, piece := range pieces {
			if piece != "" {
				io.WriteString(conn, piece)
			}
			time.Sleep(time.Second)
		}
	})
	via := plainTransport(t, "x", Config{Dial: engine.dial})
	resp, err := via.roundTrip(t.Context(), &roundTrip{method: "POST", url: url.URL{Scheme: "http", Host: "x"}, header: http.Header{}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { resp.Body.Close() })
	return resp
}

// readLikeAnswers reads with the buffer size that the gateway uses for responses.
func readLikeAnswers(r io.Reader) (string, error) {
	var text bytes.Buffer
	_, err := io.CopyBuffer(struct{ io.Writer }{&text}, r, make([]byte, 32<<10))
	return text.String(), err
}

// The body arrives in pieces that end at each "|".
func FuzzChunkedBodyReadsAsInNetHTTP(f *testing.F) {
	for _, seed := range []string{
		"2\r\nhi\r\n0\r\n\r\n",
		"|2\r\nhi\r\n|A\r\n0123456789\r\nb\r\n0123456789a\r\n|0\r\n\r\n",
		"2\r\nhi\r\n2|\r\nho\r\n|0\r\n\r\n",
		"|2\r\nhi\r\n3\r\nh|ey\r|\n0\r\n|\r\n",
		"|2\r\nhi\r\n2;ext=1\r\nho\r\n0\r\nT: !\r\n\r\n",
		"|2\r\nhi\r\n|",
		"|2\r\nhiXX0\r\n\r\n",
		"|2XXhi\r\n0\r\n\r\n",
		"|2\nhi\r\n0\r\n\r\n",
		"|00002\r\nhi\r\n0\r\n\r\n",
		"|1\r\nx\r\n4000\r\n" + strings.Repeat("y", 0x4000) + "\r\n0\r\n\r\n",
		strings.Repeat("10\r\n0123456789abcdef\r\n", 1000) + "0\r\n\r\n",
	} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, body string) {
		pieces := strings.Split(chunkedHead+body, "|")
		reference, err := http.ReadResponse(bufio.NewReaderSize(strings.NewReader(strings.Join(pieces, "")), readBufferBytes), nil)
		if err != nil {
			t.Fatal(err)
		}
		want, wantErr := readLikeAnswers(reference.Body)
		simtest.Test(t, func(t *testing.T) {
			resp := openChunked(t, pieces...)
			got, err := readLikeAnswers(resp.Body)
			if got != want || (err == nil) != (wantErr == nil) || resp.Trailer.Get("T") != reference.Trailer.Get("T") {
				t.Errorf("got %q, %v, %v; want %q, %v, %v", got, err, resp.Trailer, want, wantErr, reference.Trailer)
			}
		})
	})
}

func TestChunksAreReadAsSoonAsTheyArrive(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		began := time.Now()
		resp := openChunked(t, chunkedHead+"1\r\na\r\n", "1\r\nb\r\n1\r\nc\r\n", "1\r\nd\r\n1\r", "\ne\r\n0\r\n\r\n")
		buf := make([]byte, 32<<10)
		for second, want := range []string{"a", "bc", "d", "e"} {
			n, err := resp.Body.Read(buf)
			if after := time.Since(began); string(buf[:n]) != want || after != time.Duration(second)*time.Second || (err == io.EOF) != (want == "e") {
				t.Errorf("read %q, %v after %v; want %q after %d s", buf[:n], err, after, want, second)
			}
		}
	})
}
