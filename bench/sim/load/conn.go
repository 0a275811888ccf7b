package load

import (
	"bufio"
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"strconv"
	"time"
)

// conn is one client: a keep-alive connection that is made when needed. It is not safe for
// concurrent use.
type conn struct {
	addr    string
	timeout time.Duration
	c       net.Conn
	br      *bufio.Reader
	body    bytes.Buffer
}

// Reply is a response. Body is valid until the connection's next use.
type Reply struct {
	Status int
	Body   []byte
}

// errUnanswered means that no byte of a response arrived.
var errUnanswered = errors.New("no answer")

func newConn(addr string, timeout time.Duration) *conn {
	return &conn{addr: addr, timeout: timeout, br: bufio.NewReaderSize(nil, 16<<10)}
}

// do sends one request and reads its response. If a reused connection gives no response at all, the
// server has closed it while idle, and the request is retried once.
func (c *conn) do(request []byte) (Reply, error) {
	reused := c.c != nil
	reply, err := c.try(request)
	if reused && errors.Is(err, errUnanswered) && !isTimeout(err) {
		reply, err = c.try(request)
	}
	return reply, err
}

func (c *conn) try(request []byte) (Reply, error) {
	reply, err := c.exchange(request)
	if err != nil {
		c.close()
	}
	return reply, err
}

// send writes a request and reads the response's status and headers.
func (c *conn) send(request []byte) (*http.Response, error) {
	if err := c.open(); err != nil {
		return nil, err
	}
	if _, err := c.c.Write(request); err != nil {
		return nil, fmt.Errorf("send request: %w: %w", errUnanswered, err)
	}
	if _, err := c.br.Peek(1); err != nil {
		return nil, fmt.Errorf("read response: %w: %w", errUnanswered, err)
	}
	return http.ReadResponse(c.br, nil)
}

func (c *conn) exchange(request []byte) (Reply, error) {
	resp, err := c.send(request)
	if err != nil {
		return Reply{}, err
	}
	c.body.Reset()
	if _, err := c.body.ReadFrom(resp.Body); err != nil {
		return Reply{}, fmt.Errorf("read response body: %w", err)
	}
	if resp.Close {
		c.close()
	}
	return Reply{Status: resp.StatusCode, Body: c.body.Bytes()}, nil
}

// open makes the connection if there is none and starts the request's deadline.
func (c *conn) open() error {
	if c.c == nil {
		d, err := net.DialTimeout("tcp", c.addr, c.timeout)
		if err != nil {
			return fmt.Errorf("connect: %w", err)
		}
		c.c = d
		c.br.Reset(d)
	}
	return c.c.SetDeadline(time.Now().Add(c.timeout))
}

func (c *conn) close() {
	if c.c != nil {
		_ = c.c.Close()
		c.c = nil
	}
}

func isTimeout(err error) bool {
	var t net.Error
	return errors.As(err, &t) && t.Timeout()
}

// Request is a chat completion request as it goes over the wire.
func Request(body []byte) []byte {
	b := make([]byte, 0, len(body)+160)
	b = append(b, "POST /v1/chat/completions HTTP/1.1\r\nHost: gateway\r\nContent-Type: application/json\r\nContent-Length: "...)
	b = strconv.AppendInt(b, int64(len(body)), 10)
	b = append(b, "\r\n\r\n"...)
	return append(b, body...)
}

// Once sends one body on a new connection. A status other than 200 is an error.
func Once(addr string, body []byte, timeout time.Duration) error {
	c := newConn(addr, timeout)
	defer c.close()
	return check(c.do(Request(body)))
}

// Hold sends a streaming request and returns when the response has begun. The client then stays
// connected without reading, until leave is called.
func Hold(addr string, body []byte, timeout time.Duration) (leave func(), err error) {
	c := newConn(addr, timeout)
	resp, err := c.send(Request(body))
	if err == nil {
		_, err = resp.Body.Read(make([]byte, 1))
		err = check(Reply{Status: resp.StatusCode}, err)
	}
	if err != nil {
		c.close()
		return nil, fmt.Errorf("hold a stream at %s: %w", addr, err)
	}
	return c.close, nil
}

// Leave sends a request or a part of one, reads for a while and disconnects, by a reset or a normal
// close at random. It returns when it left, or an error if the gateway disconnected first.
func Leave(addr string, request []byte, stay time.Duration) (left time.Time, err error) {
	c := newConn(addr, 30*time.Second)
	defer c.close()
	if err := c.open(); err != nil {
		return left, err
	}
	if rand.IntN(2) == 0 {
		_ = c.c.(*net.TCPConn).SetLinger(0)
	}
	if _, err := c.c.Write(request); err != nil {
		return left, fmt.Errorf("send request: %w", err)
	}
	_ = c.c.SetReadDeadline(time.Now().Add(stay))
	if _, err := io.Copy(io.Discard, c.c); !isTimeout(err) {
		return left, fmt.Errorf("the gateway closed the connection: %w", cmp.Or(err, io.EOF))
	}
	return time.Now(), nil
}
