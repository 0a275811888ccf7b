package upstream

import (
	"bufio"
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
	"sync"
	"syscall"
	"time"

	"kvca/proxy/socket"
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
	reusable   bool       // once the response has been read whole
	upload     chan error // the result of writeRest; nil if that is not needed
	body       io.Reader
	readErr    error // of all further reads
	ended      sync.Once

	// chunks is where readChunks reads next: the connection, or first what came with the headers. It is nil
	// if body is to be read instead.
	chunks io.Reader

	deadlineMu sync.Mutex
	gotHeaders bool // so writeRest must not start the header timeout
}

// do writes the request and reads the response's headers. On an error it closes the connection.
func (c *http1Call) do(e *roundTrip, head []byte) (*http.Response, error) {
	c.stopCancel = context.AfterFunc(c.ctx, func() { c.conn.Close() })
	// An engine may refuse a body by its length, and close. Its answer can still be read.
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

// maxInlineWrite is how long a request is written before its goroutine turns to the response. An
// engine that has answered early may never read the rest.
const maxInlineWrite = 20 * time.Millisecond

// errHasInput is for an idle connection that the backend has closed, or on which it has sent what would pass for the next answer.
var errHasInput = errors.New("the idle connection has input")

// write sends head and body by one system call, if the socket takes them. It may wait for the answer's first byte.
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

// wroteRequest tells the trace, and starts the header timeout.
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

// Close closes the connection, unless the body has been read whole.
func (c *http1Call) Close() error {
	c.end(false)
	return nil
}

// end gives the connection back, once. whole says that the response has been read to its end.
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
