package backend

import (
	"bytes"
	"io"
	"net"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"kvca/cmd/kvca/test/simtest"
	"kvca/proxy/backend/upstream"
)

// http2Refusal is how a server rejects a request instead of answering it.
type http2Refusal func(f *http2.Framer, stream uint32)

func goAway(f *http2.Framer, stream uint32) { f.WriteGoAway(max(stream, 2)-2, http2.ErrCodeNo, nil) }

func resetWith(code http2.ErrCode) http2Refusal {
	return func(f *http2.Framer, stream uint32) { f.WriteRSTStream(stream, code) }
}

// refusingServer speaks HTTP/2 without TLS. It rejects its first POSTs, each one second after its
// body has arrived.
type refusingServer struct {
	refuse    http2Refusal
	refusals  int64
	posts     atomic.Int64
	lastBytes atomic.Int64 // of the last POST's body
}

func (s *refusingServer) serve(conn net.Conn) {
	defer conn.Close()
	io.CopyN(io.Discard, conn, int64(len(http2.ClientPreface)))
	f := http2.NewFramer(conn, conn)
	f.WriteSettings()
	answer := func(stream uint32) {
		const status200 = 0x88 // in HPACK's static table
		f.WriteHeaders(http2.HeadersFrameParam{StreamID: stream, BlockFragment: []byte{status200}, EndHeaders: true, EndStream: true})
	}
	received := make(map[uint32]int64)
	for frame, err := f.ReadFrame(); err == nil; frame, err = f.ReadFrame() {
		stream := frame.Header().StreamID
		switch frame := frame.(type) {
		case *http2.HeadersFrame:
			if frame.StreamEnded() {
				answer(stream)
			}
		case *http2.DataFrame:
			received[stream] += int64(len(frame.Data()))
			if len(frame.Data()) > 0 {
				f.WriteWindowUpdate(0, uint32(len(frame.Data())))
			}
			if !frame.StreamEnded() {
				continue
			}
			s.lastBytes.Store(received[stream])
			if s.posts.Add(1) > s.refusals {
				answer(stream)
				continue
			}
			time.Sleep(time.Second)
			s.refuse(f, stream)
		}
	}
}

func TestHTTP2RequestIsRepeatedOnlyIfItWasNotProcessed(t *testing.T) {
	for name, c := range map[string]struct {
		refuse          http2Refusal
		refusals, posts int64
		failure         upstream.Failure
	}{
		"GOAWAY":                  {goAway, 3, 4, upstream.NoFailure},
		"REFUSED_STREAM":          {resetWith(http2.ErrCodeRefusedStream), 3, 4, upstream.NoFailure},
		"GOAWAY for ever":         {goAway, 100, 9, upstream.ConnectFailure},
		"REFUSED_STREAM for ever": {resetWith(http2.ErrCodeRefusedStream), 100, 9, upstream.ConnectFailure},
		"PROTOCOL_ERROR":          {resetWith(http2.ErrCodeProtocol), 1, 1, upstream.BrokenConnection},
		"INTERNAL_ERROR":          {resetWith(http2.ErrCodeInternal), 1, 1, upstream.BrokenConnection},
	} {
		for _, size := range []int{100, 40 << 10} {
			withSecureEngine(t, func(t *testing.T, e *secureEngine) {
				s := &refusingServer{refuse: c.refuse, refusals: c.refusals}
				s.listen(t, e.host)
				b := e.add("h2c", Config{Models: []string{"m"}})
				resp, err := b.PostOnce(t.Context(), "/v1/completions", http.Header{}, bytes.Repeat([]byte("x"), size))
				if err == nil {
					resp.Body.Close()
				}
				if upstream.Classify(err, 0) != c.failure || s.posts.Load() != c.posts || s.lastBytes.Load() != int64(size) {
					t.Errorf("%s: sent %d times, last with %d of %d bytes, and ended as %v: %v; want %d times and %v",
						name, s.posts.Load(), s.lastBytes.Load(), size, upstream.Classify(err, 0), err, c.posts, c.failure)
				}
			})
		}
	}
}

// listen serves the host's port 80 until the test ends.
func (s *refusingServer) listen(t *testing.T, host *simtest.Host) {
	listener, err := host.Listen(80)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			go s.serve(conn)
		}
	}()
}
