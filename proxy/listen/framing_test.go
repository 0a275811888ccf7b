package listen

import (
	"bufio"
	"bytes"
	"io"
	"math/rand/v2"
	"net/http"
	"net/textproto"
	"strings"
	"testing"

	"golang.org/x/net/http/httpguts"
)

// framingSeeds describe connections: what a client sends, and which request has an ambiguous
// length.
var framingSeeds = []struct {
	name, sent string
	requests   int64
	ambiguous  int64
}{
	{"length", "POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\nhello", 1, 0},
	{"chunks", "POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n", 1, 0},
	{"both", "POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", 1, 1},
	{"both, the other way round", "POST / HTTP/1.1\r\ntransfer-encoding: Chunked\r\nHost: x\r\nCONTENT-LENGTH: 5\r\n\r\n0\r\n\r\n", 1, 1},
	{"both on folded lines", "POST / HTTP/1.1\r\nContent-Length:\r\n 5\r\nTransfer-Encoding:\r\n\tchunked\r\n\r\n0\r\n\r\n", 1, 1},
	{"both with bare line feeds", "POST / HTTP/1.1\nContent-Length: 5\nTransfer-Encoding: chunked\n\n0\r\n\r\n", 1, 1},
	{"both in the second of three", "GET /a HTTP/1.1\r\n\r\nPOST /b HTTP/1.1\r\nContent-Length: 0\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\nGET /c HTTP/1.1\r\n\r\n", 3, 2},
	{"coding in HTTP/1.0", "POST / HTTP/1.0\r\nConnection: keep-alive\r\nTransfer-Encoding: chunked\r\n\r\nGET / HTTP/1.1\r\n\r\n", 2, 1},
	{"both in HTTP/1.0", "POST / HTTP/1.0\r\nContent-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\nhelloGET / HTTP/1.1\r\n\r\n", 2, 1},
	{"both in a body", "POST / HTTP/1.1\r\nContent-Length: 48\r\n\r\n\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\nGET / HTTP/1.1\r\n\r\n", 2, 0},
	{"a length in a chunk", "POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n17\r\n\r\nContent-Length: 1\r\n\r\n\r\n0\r\n\r\nGET / HTTP/1.1\r\n\r\n", 2, 0},
	{"a length in trailers", "POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n1;a=b\r\nx\r\n0;c\r\nContent-Length: 1\r\nX: y\r\n z\r\n\r\nGET / HTTP/1.1\r\n\r\n", 2, 0},
	{"a length on a folded line of another header", "POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\nX: y\r\n Content-Length: 1\r\n\r\n0\r\n\r\n", 1, 0},
	{"names that only begin alike", "POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\nContent-Lengths: 1\r\nContent-Length-X: 1\r\nContent: 1\r\nC: 1\r\n\r\n0\r\n\r\n", 1, 0},
	{"line ends behind a POST", "POST / HTTP/1.1\r\nContent-Length: 1\r\n\r\nx\r\n\r\nGET / HTTP/1.1\r\n\r\n", 2, 0},
	{"expectation", "POST / HTTP/1.1\r\nExpect: 100-continue\r\nContent-Length: 2\r\n\r\nxxGET / HTTP/1.1\r\n\r\n", 2, 0},
	{"large chunks", "POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n1000\r\n" + strings.Repeat("\n", 4096) + "\r\n0\r\n\r\nGET / HTTP/1.1\r\n\r\n", 2, 0},
}

func TestFramingFindsRequestsWithAnAmbiguousLength(t *testing.T) {
	for _, c := range framingSeeds {
		t.Run(c.name, func(t *testing.T) {
			for size := range len(c.sent) { // the size of the pieces in which the input arrives
				f := scanInPieces([]byte(c.sent), func() int { return size + 1 })
				if f.requests != c.requests || f.ambiguous != c.ambiguous || f.part != betweenRequests {
					t.Fatalf("in pieces of %d: %d requests, number %d in doubt, want %d and %d", size+1, f.requests, f.ambiguous, c.requests, c.ambiguous)
				}
			}
		})
	}
}

func scanInPieces(sent []byte, size func() int) *framing {
	f := new(framing)
	for len(sent) > 0 {
		n := min(size(), len(sent))
		f.scan(sent[:n])
		sent = sent[n:]
	}
	return f
}

func TestFramingLeavesHTTP2Alone(t *testing.T) {
	f := scanInPieces([]byte("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\nPOST / HTTP/1.0\r\nTransfer-Encoding: chunked\r\n\r\n"), func() int { return 7 })
	if f.part != notHTTP1 || f.ambiguous != 0 {
		t.Errorf("%+v", f)
	}
}

// FuzzFramingAgreesWithNetHTTP gives net/http the same input. As long as net/http accepts requests,
// it and framing must agree on where they begin and end.
func FuzzFramingAgreesWithNetHTTP(f *testing.F) {
	for i, c := range framingSeeds {
		f.Add([]byte(c.sent), uint64(i))
	}
	f.Fuzz(func(t *testing.T, sent []byte, seed uint64) {
		random := rand.New(rand.NewPCG(seed, 1))
		source := bytes.NewReader(sent)
		r := bufio.NewReader(source)
		scanned, ambiguous, afterPOST := 0, int64(0), false
		scanner := new(framing)
		for number := int64(1); ; number++ {
			if afterPOST { // as net/http does
				peek, _ := r.Peek(4)
				r.Discard(len(peek) - len(bytes.TrimLeft(peek, "\r\n")))
			}
			start := len(sent) - source.Len() - r.Buffered()
			request, err := http.ReadRequest(r)
			if err != nil || request.ProtoMajor != 1 || !validNames(request.Header) {
				return
			}
			if ambiguous == 0 && hasTwoLengths(sent[start:], request) {
				ambiguous = number
			}
			if _, err := io.Copy(io.Discard, request.Body); err != nil {
				return
			}
			afterPOST = request.Method == http.MethodPost
			end := len(sent) - source.Len() - r.Buffered()
			for scanned < end {
				n := min(1+random.IntN(40), end-scanned)
				scanner.scan(sent[scanned : scanned+n])
				scanned += n
			}
			if scanner.requests != number || scanner.ambiguous != ambiguous || scanner.part != betweenRequests {
				t.Fatalf("behind %q: %+v, want request %d to have ended, and %d to be in doubt", sent[:end], scanner, number, ambiguous)
			}
		}
	})
}

// validNames checks the header names, as the server does in addition to ReadRequest.
func validNames(h http.Header) bool {
	for name := range h {
		if !httpguts.ValidHeaderFieldName(name) {
			return false
		}
	}
	return true
}

// hasTwoLengths reads the header of a request again, without net/http's corrections.
func hasTwoLengths(sent []byte, request *http.Request) bool {
	r := textproto.NewReader(bufio.NewReader(bytes.NewReader(sent)))
	r.ReadLine()
	h, _ := r.ReadMIMEHeader()
	return h["Transfer-Encoding"] != nil && (h["Content-Length"] != nil || !request.ProtoAtLeast(1, 1))
}

const smallRequest = "POST /v1/chat/completions HTTP/1.1\r\nHost: gateway:8080\r\nAccept: application/json\r\nContent-Type: application/json\r\n" +
	"User-Agent: OpenAI/Python 2.3.0\r\nX-Stainless-Lang: python\r\nX-Stainless-Os: Linux\r\nAuthorization: Bearer kvca-0123456789abcdef0123456789abcdef\r\n" +
	"Connection: keep-alive\r\nAccept-Encoding: gzip, deflate\r\nContent-Length: 72\r\n\r\n" +
	`{"model":"m","max_tokens":1,"messages":[{"role":"user","content":"hi"}]}`

func BenchmarkFramingOfASmallRequest(b *testing.B) {
	sent := []byte(smallRequest)
	b.ReportAllocs()
	var f framing
	for b.Loop() {
		f.scan(sent)
	}
}

func BenchmarkFramingOfALargeBody(b *testing.B) {
	body := bytes.Repeat([]byte("a body\n"), 4096/7)
	f := framing{part: bodyBytes, unread: 1 << 62}
	b.SetBytes(int64(len(body)))
	b.ReportAllocs()
	for b.Loop() {
		f.scan(body)
	}
}
