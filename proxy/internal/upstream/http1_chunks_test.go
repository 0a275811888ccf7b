package upstream

import (
	"bufio"
	"bytes"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"kvca/bench/simtest"
)

const chunkedHead = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"

// openChunked returns the response of an engine that writes the pieces a second apart, and then closes.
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

// readLikeAnswers reads with a buffer as large as an answer's.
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
