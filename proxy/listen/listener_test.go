package listen

import (
	"bufio"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"

	"kvca/cmd/kvca/test/simtest"
)

// gateway is a server behind a Listener, on a network in memory.
type gateway struct {
	*testing.T
	network
	listener *Listener
	metrics  *Metrics
	log      *logText
	release  chan struct{} // ends a request for /slow
}

// withGateway runs a test in virtual time.
func withGateway(t *testing.T, cfg Config, test func(g *gateway)) {
	t.Helper()
	simtest.Test(t, func(t *testing.T) {
		g := &gateway{T: t, network: newNetwork(t), metrics: NewMetrics(prometheus.NewRegistry()), log: new(logText), release: make(chan struct{})}
		cfg.Name, cfg.Metrics, cfg.Logger = "listen", g.metrics, slog.New(slog.NewTextHandler(g.log, nil))
		g.listener = NewListener(g.Listener, cfg)
		server := &http.Server{Handler: g, ReadHeaderTimeout: HeaderTimeout, IdleTimeout: IdleTimeout}
		Attach(server)
		var serving sync.WaitGroup
		serving.Go(func() { server.Serve(g.listener) })
		test(g)
		server.Close()
		serving.Wait()
		synctest.Wait()
		if n := g.open(); n != 0 {
			t.Errorf("%v connections are open after the server was closed", n)
		}
	})
}

func (g *gateway) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch r.URL.Path {
	case "/slow":
		<-g.release
	case "/unauthorized":
		w.Header().Set("WWW-Authenticate", "Bearer")
		w.WriteHeader(http.StatusUnauthorized)
	}
}

func (g *gateway) open() float64 { return testutil.ToFloat64(g.metrics.connections) }

func (g *gateway) closed(reason string) float64 {
	return testutil.ToFloat64(g.metrics.closed.WithLabelValues("listen", reason))
}

// ask sends a request and returns its status, or 0 if there is no response within 5 s.
func ask(t *testing.T, c net.Conn, path string) int {
	t.Helper()
	if _, err := io.WriteString(c, "GET "+path+" HTTP/1.1\r\nHost: x\r\n\r\n"); err != nil {
		return 0
	}
	c.SetReadDeadline(time.Now().Add(5 * time.Second))
	answer, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		return 0
	}
	answer.Body.Close()
	synctest.Wait() // the server marks the connection as idle only after it has answered
	return answer.StatusCode
}

// isClosed reports whether the other side has closed the connection.
func isClosed(c net.Conn) bool {
	c.SetReadDeadline(time.Now().Add(time.Millisecond))
	_, err := c.Read(make([]byte, 1))
	var late net.Error
	return err != nil && !(errors.As(err, &late) && late.Timeout())
}

func TestLongestIdleConnectionIsClosedAtTheLimit(t *testing.T) {
	withGateway(t, Config{MaxConnections: 3}, func(g *gateway) {
		silent, answered, arriving := g.dial(g.T), g.dial(g.T), g.dial(g.T)
		ask(g.T, answered, "/")
		io.WriteString(arriving, "GET / HT") // a request has begun to arrive
		time.Sleep(2 * time.Second)
		if status := ask(g.T, g.dial(g.T), "/"); status != 200 || !isClosed(silent) || isClosed(answered) || isClosed(arriving) {
			g.Errorf("the first client too many: %d; closed: %v %v %v", status, isClosed(silent), isClosed(answered), isClosed(arriving))
		}
		if status := ask(g.T, g.dial(g.T), "/"); status != 200 || !isClosed(answered) || isClosed(arriving) {
			g.Errorf("the second: %d; closed: %v %v", status, isClosed(answered), isClosed(arriving))
		}
		if io.WriteString(arriving, "TP/1.1\r\nHost: x\r\n\r\n"); isClosed(arriving) {
			g.Error("a request that arrives slowly gets no answer")
		}
		if g.open() != 3 || g.closed("connections") != 2 || strings.Count(g.log.String(), "level=WARN") != 1 || !strings.Contains(g.log.String(), "limit=3") {
			g.Errorf("%v open, %v closed, log %s", g.open(), g.closed("connections"), g.log)
		}
	})
}

func TestConnectionThatGot401IsClosedFirstAtTheLimit(t *testing.T) {
	withGateway(t, Config{MaxConnections: 3}, func(g *gateway) {
		silent, refused, reformed := g.dial(g.T), g.dial(g.T), g.dial(g.T)
		time.Sleep(time.Minute)
		ask(g.T, refused, "/unauthorized")
		ask(g.T, reformed, "/unauthorized")
		ask(g.T, reformed, "/")
		if status := ask(g.T, g.dial(g.T), "/"); status != 200 || !isClosed(refused) || isClosed(silent) || isClosed(reformed) {
			g.Errorf("%d; closed: %v, others %v %v", status, isClosed(refused), isClosed(silent), isClosed(reformed))
		}
	})
}

func TestNoActiveRequestIsClosedAtTheLimit(t *testing.T) {
	withGateway(t, Config{MaxConnections: 2}, func(g *gateway) {
		var asking sync.WaitGroup
		for range 2 {
			c := g.dial(g.T)
			asking.Go(func() {
				io.WriteString(c, "GET /slow HTTP/1.1\r\nHost: x\r\n\r\n")
				if answer, err := http.ReadResponse(bufio.NewReader(c), nil); err != nil || answer.StatusCode != 200 {
					g.Errorf("a request in flight: %v", err)
				}
			})
		}
		synctest.Wait()
		waiting := g.dial(g.T)
		if status := ask(g.T, waiting, "/"); status != 0 || g.open() != 2 {
			g.Errorf("a client too many was answered %d; %v connections", status, g.open())
		}
		if !strings.Contains(g.log.String(), "new ones wait") {
			g.Errorf("log: %s", g.log)
		}
		close(g.release)
		asking.Wait()
		waiting.SetReadDeadline(time.Now().Add(5 * time.Second))
		if answer, err := http.ReadResponse(bufio.NewReader(waiting), nil); err != nil || answer.StatusCode != 200 {
			g.Errorf("once one was idle: %v", err)
		}
	})
}

// A burst of clients that all send a request at once is served one after another.
func TestNewConnectionsAreNotClosedAtTheLimit(t *testing.T) {
	withGateway(t, Config{MaxConnections: 2}, func(g *gateway) {
		var asking sync.WaitGroup
		for range 10 {
			c := g.dial(g.T)
			asking.Go(func() {
				io.WriteString(c, "GET / HTTP/1.1\r\nHost: x\r\n\r\n")
				if answer, err := http.ReadResponse(bufio.NewReader(c), nil); err != nil || answer.StatusCode != 200 {
					g.Errorf("one of ten: %v", err)
				}
			})
		}
		asking.Wait()
	})
}

func TestHTTP2IsIdleWithoutStreams(t *testing.T) {
	withGateway(t, Config{MaxConnections: 2}, func(g *gateway) {
		client := func() *http.Client {
			transport := &http.Transport{Protocols: new(http.Protocols), DialContext: func(ctx context.Context, _, address string) (net.Conn, error) {
				return g.from.Dial(ctx, address)
			}}
			transport.Protocols.SetUnencryptedHTTP2(true)
			g.Cleanup(transport.CloseIdleConnections)
			return &http.Client{Transport: transport}
		}
		busy, idle := client(), client()
		var asking sync.WaitGroup
		asking.Go(func() {
			if answer, err := busy.Get("http://gateway:8443/slow"); err != nil || answer.ProtoMajor != 2 {
				g.Errorf("a stream in flight: %v, %v", answer, err)
			}
		})
		synctest.Wait()
		if _, err := idle.Get("http://gateway:8443/"); err != nil {
			g.Error(err)
		}
		time.Sleep(5 * time.Second)
		if status := ask(g.T, g.dial(g.T), "/"); status != 200 || g.closed("connections") != 1 {
			g.Errorf("%d, %v closed", status, g.closed("connections"))
		}
		close(g.release)
		asking.Wait()
		busy.CloseIdleConnections()
		idle.CloseIdleConnections()
	})
}

// The server learns of a stream a moment after its first bytes were read.
func TestStreamThatBeginsAfterA401IsNotClosed(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		l := NewListener(n, Config{MaxConnections: 1})
		n.dial(t)
		c := accept(t, l).(*Conn)
		c.received([]byte("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"))
		c.setState(http.StateActive)
		c.unauthorized.Store(true)
		c.setState(http.StateIdle)
		time.Sleep(time.Minute)
		c.received([]byte("a frame"))
		if evicted, retry, ok := l.permits.acquire(time.Now()); evicted != nil || retry != minIdleTime || ok {
			t.Errorf("just when a frame came: closed %v, retry in %v", evicted != nil, retry)
		}
		time.Sleep(minIdleTime)
		if evicted, _, ok := l.permits.acquire(time.Now()); evicted != c || !ok {
			t.Error("an idle connection keeps its place")
		}
	})
}

func TestClosingTheListenerEndsAWaitForAConnectionSlot(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		l := NewListener(n, Config{MaxConnections: 1})
		n.dial(t)
		c := accept(t, l)
		go n.from.Dial(t.Context(), "gateway:8443")
		c.(*Conn).received([]byte("GET"))
		ended := make(chan error, 1)
		go func() {
			_, err := l.Accept()
			ended <- err
		}()
		synctest.Wait()
		l.Close()
		if err := <-ended; !errors.Is(err, net.ErrClosed) {
			t.Errorf("got %v", err)
		}
		if _, err := l.Accept(); !errors.Is(err, net.ErrClosed) {
			t.Errorf("later: %v", err)
		}
	})
}

func TestWithoutABoundConnectionsAreCounted(t *testing.T) {
	withGateway(t, Config{}, func(g *gateway) {
		for range 20 {
			g.dial(g.T)
		}
		synctest.Wait()
		if g.open() != 20 {
			g.Errorf("%v connections", g.open())
		}
	})
}

// failing is a listener of a process that has no file descriptor left.
type failing struct{ net.Listener }

func (failing) Accept() (net.Conn, error) {
	return nil, &net.OpError{Op: "accept", Err: syscall.EMFILE}
}

func TestOutOfDescriptorsIsLoggedAndClosesIdleConnections(t *testing.T) {
	withGateway(t, Config{}, func(g *gateway) {
		var idle []net.Conn
		for range 8 {
			idle = append(idle, g.dial(g.T))
		}
		time.Sleep(2 * time.Second)
		log := new(logText)
		l := NewListener(failing{g.Listener}, Config{Name: "admin", OutOfDescriptors: g.listener.CloseIdle, Logger: slog.New(slog.NewTextHandler(log, nil))})
		for range 2 {
			if _, err := l.Accept(); !errors.Is(err, syscall.EMFILE) {
				g.Errorf("got %v", err)
			}
		}
		if text := log.String(); strings.Count(text, "level=ERROR") != 1 || !strings.Contains(text, "out of file descriptors") {
			g.Errorf("log: %s", text)
		}
		if !isClosed(idle[0]) || !isClosed(idle[3]) || isClosed(idle[4]) || g.open() != 4 || g.closed("descriptors") != 4 {
			g.Errorf("%v open, %v closed", g.open(), g.closed("descriptors"))
		}
	})
}

// net/http half-closes a TCP connection first, so that the response is not lost.
func TestHalfCloseWorksThroughAllLayers(t *testing.T) {
	inner, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer inner.Close()
	for _, trusted := range []string{"127.0.0.0/8", "192.0.2.0/24"} {
		l := NewListener(ProxyProtocol(inner, prefixes(trusted), nil), Config{})
		far, err := net.Dial("tcp", inner.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		near, err := l.Accept()
		if err != nil {
			t.Fatal(err)
		}
		if err := closeWrite(near); err != nil {
			t.Error(err)
		}
		if text, err := readN(far, 1); err == nil {
			t.Errorf("read %q after the end", text)
		}
		send(t, far, "GET ")
		if text, err := readN(near, 4); text != "GET " {
			t.Errorf("the other half: %q, %v", text, err)
		}
		near.Close()
		far.Close()
	}
}
