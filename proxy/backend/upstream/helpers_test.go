package upstream

import (
	"bufio"
	"context"
	"io"
	"net"
	"net/http"
	"sync"
	"syscall"
	"testing"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// scriptedEngine runs the next function of acts on each new connection, and then closes the
// connection.
type scriptedEngine struct {
	acts    []func(net.Conn, *bufio.Reader)
	dials   int
	running sync.WaitGroup
}

func script(t *testing.T, acts ...func(net.Conn, *bufio.Reader)) *scriptedEngine {
	e := &scriptedEngine{acts: acts}
	t.Cleanup(e.running.Wait)
	return e
}

func (e *scriptedEngine) dial(context.Context, string, string) (net.Conn, error) {
	if e.dials == len(e.acts) {
		return nil, syscall.ECONNREFUSED
	}
	act := e.acts[e.dials]
	e.dials++
	near, far := net.Pipe()
	e.running.Go(func() {
		defer far.Close()
		act(far, bufio.NewReader(far))
	})
	return near, nil
}

// request reads one request off a raw connection.
func request(r *bufio.Reader) (*http.Request, []byte, error) {
	req, err := http.ReadRequest(r)
	if err != nil {
		return nil, nil, err
	}
	body, err := io.ReadAll(req.Body)
	return req, body, err
}

// serveOne answers one request.
func serveOne(conn net.Conn, r *bufio.Reader) {
	if _, _, err := request(r); err == nil {
		io.WriteString(conn, "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
	}
}

func echo(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	w.Write(body)
}
