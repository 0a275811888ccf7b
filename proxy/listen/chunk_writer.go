package listen

import (
	"net"
	"net/http"
	"reflect"
	"strconv"
	"sync"
)

// ChunkWriter sends the chunks of an HTTP/1.1 response straight to its connection. That spares each
// token of a stream two buffers and ten calls in net/http, whose memory is cold by the time the
// token comes. The response's write deadline holds, and net/http still ends the response.
type ChunkWriter struct {
	plain     net.Conn // above TLS
	transport net.Conn
}

// NewChunkWriter returns the writer for a response that has flushed some of its body. All later
// writes to w but the last must be flushed too. ok is false unless the response is chunked, its
// connection is a Listener's, and w is net/http's own: a wrapper may want to see the body.
func NewChunkWriter(w http.ResponseWriter, r *http.Request) (_ ChunkWriter, ok bool) {
	c, h := connOf(r), w.Header()
	chunked := r.ProtoAtLeast(1, 1) && r.Method != http.MethodHead && h["Content-Length"] == nil && h["Transfer-Encoding"] == nil
	if c == nil || !chunked || reflect.TypeOf(w).String() != "*http.response" {
		return ChunkWriter{}, false
	}
	// The firstByteConn only handles deadlines of reads, so writes can skip it.
	return ChunkWriter{plain: c.Conn.(*firstByteConn).Conn, transport: c.transport}, true
}

// frames are shared by all streams, so they stay in the CPU's caches. Each grows to the longest
// chunk.
var frames = sync.Pool{New: func() any { return new([]byte) }}

// WriteChunk sends b at once. After an error the connection is closed, since it may be in the
// middle of a chunk.
func (w *ChunkWriter) WriteChunk(b []byte) error {
	if len(b) == 0 { // an empty chunk would end the body
		return nil
	}
	frame := frames.Get().(*[]byte)
	defer frames.Put(frame)
	f := strconv.AppendInt((*frame)[:0], int64(len(b)), 16)
	f = append(f, "\r\n"...)
	f = append(f, b...)
	*frame = append(f, "\r\n"...)
	_, err := w.plain.Write(*frame)
	if err != nil {
		_ = w.transport.Close() // the write's error says more
	}
	return err
}
