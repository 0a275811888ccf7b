package upstream

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"net/http/httptrace"
	"os"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	"golang.org/x/net/http/httpguts"

	"kvca/internal/socket"
)

// http1Conn is a connection of an http1Pool.
type http1Conn struct {
	timedConn
	limit     io.LimitedReader // bounds a response's headers
	reader    *bufio.Reader
	idleSince time.Time // zero until it has served
}

func newHTTP1Conn(conn timedConn) *http1Conn {
	c := &http1Conn{timedConn: conn, limit: io.LimitedReader{R: conn.Conn}}
	c.reader = bufio.NewReaderSize(&c.limit, readBufferBytes)
	return c
}

// http1Call is one request on one connection, and then the body of its response. Close and the
// end of the context interrupt a Read.
type http1Call struct {
	pool       *http1Pool
	conn       *http1Conn
	ctx        context.Context
	trace      *httptrace.ClientTrace // may be nil
	stopCancel func() bool
	sentSome   bool
	reusable   bool       // once the response has been fully read
	upload     chan error // the result of writeRest; nil if that is not needed
	body       io.Reader
	readErr    error // returned by all further reads
	ended      sync.Once

	// chunks is where readChunks reads next: the connection, or first what came with the headers.
	// It is nil if body is to be read instead.
	chunks io.Reader

	deadlineMu sync.Mutex
	gotHeaders bool // so writeRest must not start the header timeout
}

// do writes the request and reads the response's headers. On an error it closes the connection.
func (c *http1Call) do(e *roundTrip, head []byte) (*http.Response, error) {
	c.stopCancel = context.AfterFunc(c.ctx, func() { c.conn.Close() })
	// An engine may reject a body by its length, and close. Its response can still be read.
	writeErr := c.write(e, head)
	if writeErr != nil && (!c.sentSome || !errors.Is(writeErr, syscall.EPIPE) && !errors.Is(writeErr, syscall.ECONNRESET)) {
		c.end(false)
		return nil, cmp.Or(context.Cause(c.ctx), writeErr)
	}
	resp, err := c.readHeaders(e)
	if err != nil {
		c.end(false)
		return nil, cmp.Or(context.Cause(c.ctx), err)
	}
	c.reusable = writeErr == nil && !resp.Close && resp.StatusCode >= http.StatusOK
	if c.body, resp.Body = resp.Body, c; c.body == http.NoBody {
		c.end(true)
	} else if len(resp.TransferEncoding) > 0 { // net/http accepts only "chunked"
		c.chunks = c.conn.Conn
		if c.conn.reader.Buffered() > 0 {
			c.chunks = c.conn.reader
		}
	}
	return resp, nil
}

// maxInlineWrite is how long a request is written before its goroutine starts to read the response.
// An engine that has responded early may never read the rest.
const maxInlineWrite = 20 * time.Millisecond

// errHasInput is for an idle connection that the backend has closed, or on which it has sent bytes
// that would be mistaken for the next response.
var errHasInput = errors.New("the idle connection has input")

// write sends head and body by one system call, if the socket takes them. It may wait for the
// response's first byte.
func (c *http1Call) write(e *roundTrip, head []byte) error {
	if len(head)+len(e.data) <= writeBufferBytes { // fits every socket's buffer
		return c.writeShort(append(head, e.data...), e.reused)
	}
	if e.reused && socket.HasInput(c.conn.Conn) {
		return errHasInput
	}
	c.conn.SetWriteDeadline(time.Now().Add(maxInlineWrite))
	n, err := (&net.Buffers{head, e.data}).WriteTo(c.conn.Conn)
	c.conn.SetWriteDeadline(time.Time{})
	if !errors.Is(err, os.ErrDeadlineExceeded) {
		c.sentSome = n > 0
		c.wroteRequest(err)
		return err
	}
	ofHead := min(int(n), len(head))
	c.sentSome, c.upload, e.body.rest = true, make(chan error, 1), e.data[int(n)-ofHead:]
	go c.writeRest(string(head[ofHead:]), &e.body)
	return nil
}

func (c *http1Call) writeShort(request []byte, wasIdle bool) error {
	if wasIdle {
		sent, hasInput := socket.SendAndAwait(c.conn.Conn, request, func() { c.wroteRequest(nil) })
		c.sentSome = sent > 0
		request = request[sent:]
		switch {
		case hasInput:
			return errHasInput
		case len(request) == 0:
			return nil
		}
	}
	n, err := c.conn.Write(request)
	c.sentSome = c.sentSome || n > 0
	c.wroteRequest(err)
	return err
}

// writeRest finishes a slow upload. It ends with the connection at the latest; end waits for it.
func (c *http1Call) writeRest(head string, body *bodyReader) {
	var err error
	if head != "" {
		_, err = io.WriteString(c.conn, head)
	}
	if err == nil {
		err = body.writeAll(c.conn)
	}
	c.wroteRequest(err)
	c.upload <- err
}

// wroteRequest notifies the trace, and starts the header timeout.
func (c *http1Call) wroteRequest(err error) {
	if c.trace != nil && c.trace.WroteRequest != nil {
		c.trace.WroteRequest(httptrace.WroteRequestInfo{Err: err})
	}
	c.deadlineMu.Lock()
	defer c.deadlineMu.Unlock()
	if c.pool.headerTimeout > 0 && !c.gotHeaders {
		c.conn.SetReadDeadline(time.Now().Add(c.pool.headerTimeout))
	}
}

func (c *http1Call) stopHeaderTimeout() {
	c.deadlineMu.Lock()
	defer c.deadlineMu.Unlock()
	if c.gotHeaders = true; c.pool.headerTimeout > 0 {
		c.conn.SetReadDeadline(time.Time{})
	}
}

// headRequest tells http.ReadResponse that a response has no body.
var headRequest = &http.Request{Method: http.MethodHead}

// readHeaders reads up to the body of the final response. Interim responses are skipped, and count
// toward maxHeaderBytes.
func (c *http1Call) readHeaders(e *roundTrip) (*http.Response, error) {
	defer c.stopHeaderTimeout()
	c.conn.limit.N = maxHeaderBytes
	if _, err := c.conn.reader.Peek(1); err != nil {
		return nil, err
	}
	e.answered.Store(true)
	var request *http.Request
	if e.method == http.MethodHead {
		request = headRequest
	}
	for {
		switch resp, err := http.ReadResponse(c.conn.reader, request); {
		case err != nil && c.conn.limit.N == 0:
			return nil, fmt.Errorf("response headers exceed %d bytes", maxHeaderBytes)
		case err != nil || resp.StatusCode/100 != 1 || resp.StatusCode == http.StatusSwitchingProtocols:
			c.conn.limit.N = math.MaxInt64
			return resp, err
		}
	}
}

// Read reads the response's body. With its last byte the connection is free for the next request.
func (c *http1Call) Read(b []byte) (int, error) {
	if c.readErr != nil {
		return 0, c.readErr
	}
	n, err := c.readBody(b)
	if c.readErr = err; err == io.EOF {
		c.end(true)
	} else if err != nil {
		c.end(false)
		c.readErr = cmp.Or(context.Cause(c.ctx), err)
	}
	return n, c.readErr
}

func (c *http1Call) readBody(b []byte) (int, error) {
	if c.chunks != nil {
		return c.readChunks(b)
	}
	return c.body.Read(b)
}

// Close closes the connection, unless the body has been fully read.
func (c *http1Call) Close() error {
	c.end(false)
	return nil
}

// end returns the connection to the pool, once. whole says that the response has been read to its
// end.
func (c *http1Call) end(whole bool) {
	c.ended.Do(func() {
		reusable := c.stopCancel() && whole && c.reusable && c.conn.reader.Buffered() == 0
		if c.upload != nil {
			if len(c.upload) == 0 {
				reusable = false
				c.conn.Close()
			}
			reusable = <-c.upload == nil && reusable
		}
		c.pool.put(c.conn, reusable)
	})
}

// lastChunk ends a chunked body that has no trailers.
const lastChunk = "0\r\n\r\n"

// readChunks reads a chunked body as long as it arrives in whole chunks, which a stream of tokens
// does. At the first exception it leaves the rest to net/http's reader, which has read nothing so
// far.
//
// A stream sleeps between two tokens, so its memory is out of the CPU's caches when it wakes.
// Decoding in the caller's buffer spares it net/http's four readers and their buffer.
func (c *http1Call) readChunks(b []byte) (int, error) {
	if len(b) < readBufferBytes { // it may not hold what came with the headers
		c.chunks = nil
		return c.body.Read(b)
	}
	n, err := c.chunks.Read(b[:readBufferBytes])
	if _, buffered := c.chunks.(*bufio.Reader); buffered {
		c.chunks = c.conn.Conn
	}
	if n == 0 && err == io.EOF {
		return 0, io.ErrUnexpectedEOF
	}
	if n == 0 {
		return 0, err
	}
	n, rest := decodeChunks(b[:n])
	if string(rest) == lastChunk {
		return n, io.EOF
	}
	if len(rest) > 0 {
		c.chunks = nil
		c.conn.unread(rest)
	}
	if n == 0 {
		return c.body.Read(b)
	}
	return n, nil
}

// unread puts at most readBufferBytes into the empty reader.
func (c *http1Conn) unread(b []byte) {
	c.limit.R = bytes.NewReader(b)
	_, _ = c.reader.Peek(len(b)) // they fit, so this can't fail
	c.limit.R = c.Conn
}

// decodeChunks moves the data of the whole chunks that b begins with to its start, and returns
// their length. rest begins at the first chunk that is incomplete, empty, malformed or has an
// extension.
func decodeChunks(b []byte) (n int, rest []byte) {
	for rest = b; ; {
		size, digits := parseChunkSize(rest)
		start := digits + len("\r\n")
		end := start + size
		if size == 0 || len(rest) < end+len("\r\n") || string(rest[digits:start]) != "\r\n" || string(rest[end:end+2]) != "\r\n" {
			return n, rest
		}
		n += copy(b[n:], rest[start:end])
		rest = rest[end+len("\r\n"):]
	}
}

// parseChunkSize reads up to four hexadecimal digits, which is enough for a chunk that one read can
// hold.
func parseChunkSize(b []byte) (size, digits int) {
	for ; digits < min(len(b), 4); digits++ {
		switch c := b[digits]; {
		case '0' <= c && c <= '9':
			size = size<<4 | int(c-'0')
		case 'a' <= c && c <= 'f':
			size = size<<4 | int(c-'a'+10)
		case 'A' <= c && c <= 'F':
			size = size<<4 | int(c-'A'+10)
		default:
			return size, digits
		}
	}
	return size, digits
}

// headBuffers hold a request's line and headers, and a short body after them.
var headBuffers = sync.Pool{New: func() any { return new(make([]byte, 0, writeBufferBytes)) }}

// appendHead appends the request line and the headers of HTTP/1.1. Host and length are always the
// gateway's own. It fails on a header that HTTP does not allow.
func (e *roundTrip) appendHead(b []byte) ([]byte, error) {
	b = append(append(b, e.method...), ' ')
	for _, c := range []byte(e.url.RequestURI()) {
		if c <= ' ' || c == 0x7f { // HTTP/2 lets a space into a query
			b = fmt.Appendf(b, "%%%02X", c)
		} else {
			b = append(b, c)
		}
	}
	b = append(append(b, " HTTP/1.1\r\nHost: "...), e.url.Host...)
	if len(e.data) > 0 || e.method == http.MethodPost || e.method == http.MethodPut || e.method == http.MethodPatch {
		b = strconv.AppendInt(append(b, "\r\nContent-Length: "...), int64(len(e.data)), 10)
	}
	for name, values := range e.header {
		if name == "Host" || name == "Content-Length" || name == "Transfer-Encoding" || name == "Trailer" {
			continue
		}
		for _, value := range values {
			if !httpguts.ValidHeaderFieldName(name) || !httpguts.ValidHeaderFieldValue(value) {
				return b, fmt.Errorf("header %q has a character that HTTP does not allow", name)
			}
			if value != "" || name != "User-Agent" { // as in net/http
				b = append(append(b, "\r\n"...), name...)
				b = append(append(b, ": "...), value...)
			}
		}
	}
	return append(b, "\r\n\r\n"...), nil
}

// http1Pool holds the plain HTTP/1.1 connections to one backend. A request is written and read on
// its caller's goroutine. http.Transport has two more goroutines for each connection, and handing a
// short request between them takes 20 % of the gateway's CPU time.
type http1Pool struct {
	dial          DialFunc
	address       string
	idleTimeout   time.Duration
	headerTimeout time.Duration // 0 for none
	// inUse has an element for each request. A request dials only if no connection is idle, so
	// the capacity bounds all connections.
	inUse chan struct{}

	mu       sync.Mutex
	idle     []*http1Conn // oldest first
	timerSet bool         // closeExpired is due within idleTimeout
	closing  bool         // no connection is kept until the next request
}

// roundTrip sends the request and returns its response. If a reused connection fails before its
// response, another takes over, provided that nothing was sent or the method is GET. Of an
// httptrace.ClientTrace in ctx it calls GetConn and WroteRequest.
func (p *http1Pool) roundTrip(ctx context.Context, e *roundTrip) (*http.Response, error) {
	head := headBuffers.Get().(*[]byte)
	defer headBuffers.Put(head)
	var err error
	if *head, err = e.appendHead((*head)[:0]); err != nil {
		return nil, err
	}
	trace := httptrace.ContextClientTrace(ctx)
	for {
		if trace != nil && trace.GetConn != nil {
			trace.GetConn(p.address)
		}
		e.gotAt = time.Time{}
		c, err := p.get(ctx)
		if err != nil {
			return nil, err
		}
		e.setConnection(c.timedConn, !c.idleSince.IsZero())
		call := &http1Call{pool: p, conn: c, ctx: ctx, trace: trace}
		resp, err := call.do(e, *head)
		if err == nil || !e.reused || e.answered.Load() || isTimeout(err) || call.sentSome && e.method != http.MethodGet {
			return resp, err
		}
	}
}

// get returns the most recently used connection, or a new one. At the bound it waits as long as ctx
// lasts.
func (p *http1Pool) get(ctx context.Context) (*http1Conn, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if !p.acquire(ctx) {
		return nil, ctx.Err()
	}
	if c := p.popIdle(); c != nil {
		return c, nil
	}
	conn, err := p.dial(ctx, "tcp", p.address)
	if err != nil {
		<-p.inUse
		return nil, err
	}
	return newHTTP1Conn(conn.(timedConn)), nil
}

// acquire adds an element to inUse, unless ctx ends first.
func (p *http1Pool) acquire(ctx context.Context) bool {
	select {
	case p.inUse <- struct{}{}: // much cheaper than a select of two channels
		return true
	default:
	}
	select {
	case p.inUse <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}

func (p *http1Pool) popIdle() *http1Conn {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closing = false
	last := len(p.idle) - 1
	if last < 0 {
		return nil
	}
	c := p.idle[last]
	p.idle = slices.Delete(p.idle, last, last+1)
	return c
}

// put ends a request's use of the connection, and closes it unless it is reusable.
func (p *http1Pool) put(c *http1Conn, reusable bool) {
	p.mu.Lock()
	if reusable = reusable && !p.closing; reusable {
		c.idleSince, p.idle = time.Now(), append(p.idle, c)
		if !p.timerSet {
			p.timerSet = true
			time.AfterFunc(p.idleTimeout, p.closeExpired)
		}
	}
	p.mu.Unlock()
	if !reusable {
		c.Close()
	}
	<-p.inUse
}

// closeExpired closes the connections that have been idle too long, and sets the timer for the
// next.
func (p *http1Pool) closeExpired() {
	p.mu.Lock()
	defer p.mu.Unlock()
	n := 0
	for ; n < len(p.idle) && time.Since(p.idle[n].idleSince) >= p.idleTimeout; n++ {
		p.idle[n].Close()
	}
	p.idle = slices.Delete(p.idle, 0, n)
	if p.timerSet = len(p.idle) > 0; p.timerSet {
		time.AfterFunc(p.idleTimeout-time.Since(p.idle[0].idleSince), p.closeExpired)
	}
}

// closeIdle closes the idle connections, and those that become idle before the next request.
func (p *http1Pool) closeIdle() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.idle {
		c.Close()
	}
	p.idle, p.closing = nil, true
}
