// Package upstream is the HTTP client of one backend: its connections, the round trip of a request,
// the watch on requests that stall, and the bodies of errors. It knows neither engines nor the
// pool.
//
// A Client owns three transports: one for requests, bounded by Config.MaxConns, one for commands,
// and one for probes. So neither a command nor a probe queues behind requests.
//
// Do speaks plain HTTP/1.1 on its caller's goroutine (http1Pool), and sends a long body without a
// copy. Only a slow upload has a goroutine. TLS, HTTP/2 and WebSockets go through http.Transport. A
// request that meets an idle connection which the engine has just closed is sent once more. A
// request whose connection breaks later than a connect may take is not repeated, since the engine
// may have worked on it. A request that HTTP/2 returns unprocessed is repeated however late that
// happens.
//
// This client is written here because http.Transport hands each request between three goroutines,
// which takes 20 % of the gateway's CPU time for a short request. Each of net/http's layers also
// costs a cache miss per token, so a stream's whole, plain chunks take a short path, here and in
// package listen.
//
// Bounds: a connection has up to 16 KiB of buffers, and requests beyond MaxConns wait as long as
// their context lasts. Response headers: 1 MiB. Errors' bodies: 64 KiB, 2 s. The first byte of a
// response has no deadline unless HeaderTimeout is set, but stallWatch ends the requests of a
// frozen engine or a vanished host.
package upstream

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"strings"
	"sync/atomic"
	"time"
)

// Client sends requests to one backend. Its methods may be called from any goroutine.
type Client struct {
	config       Config
	base         *url.URL // with the scheme that is used on the wire
	data         transport
	commands     transport
	probes       transport
	stalls       stallWatch
	address      atomic.Pointer[string] // see PlainAddress
	staleRetries atomic.Uint64

	lacksCertificate atomic.Bool // see LacksCertificate
}

// New makes a client, which has no connection yet.
func New(config Config) *Client {
	base := *config.Base
	if base.Scheme == "h2c" {
		base.Scheme = "http"
	}
	c := &Client{config: config, base: &base, data: newTransport(config)}
	config.MaxConns = maxCommandConns
	c.commands = newTransport(config)
	c.probes = c.newProbeTransport()
	c.stalls = stallWatch{client: c, requests: make(map[*roundTrip]struct{})}
	if literal, err := netip.ParseAddrPort(base.Host); err == nil {
		c.address.Store(new(literal.String()))
	}
	return c
}

// CloseIdleConnections also closes the connections that become idle before the next request.
func (c *Client) CloseIdleConnections() {
	c.data.CloseIdleConnections()
	c.commands.CloseIdleConnections()
	c.probes.CloseIdleConnections()
}

// Do sends a request and returns the response, whose body the caller closes. target is a path and
// query, which are joined to the base URL as they are spelled. The body is no longer read once Do
// has failed or the response's body is closed. The header is not changed. The body of an error is
// read at once (errorBody), and a wait on a lost backend ends with ErrLost.
//
// A request that meets a connection which the backend has just closed is sent once more, on another
// one. Every other failure is returned as an *Error, except for the context's own.
func (c *Client) Do(ctx context.Context, method, target string, header http.Header, body []byte) (*http.Response, error) {
	return c.send(ctx, &c.data, method, target, header, body)
}

// DoCommand is Do for a request that must not wait behind others, since it may be what ends them.
func (c *Client) DoCommand(ctx context.Context, method, target string, header http.Header, body []byte) (*http.Response, error) {
	return c.send(ctx, &c.commands, method, target, header, body)
}

func (c *Client) send(ctx context.Context, t *transport, method, target string, header http.Header, body []byte) (*http.Response, error) {
	resp, again, err := c.attempt(ctx, t, method, target, header, body)
	if again {
		c.staleRetries.Add(1)
		t.CloseIdleConnections() // the other idle connections are just as old
		resp, _, err = c.attempt(ctx, t, method, target, header, body)
	}
	return resp, err
}

// StaleRetries returns how many requests Do has sent once more.
func (c *Client) StaleRetries() uint64 { return c.staleRetries.Load() }

// ErrStaleConnection says that a request met a connection which the backend had just closed. The
// backend is probably healthy, and probably never saw the request.
var ErrStaleConnection = errors.New("the backend closed an idle connection")

// PostOnce is Do for a request that must not arrive twice. Where Do would send it again, the error
// wraps ErrStaleConnection.
func (c *Client) PostOnce(ctx context.Context, target string, header http.Header, body []byte) (*http.Response, error) {
	resp, stale, err := c.attempt(ctx, &c.data, http.MethodPost, target, header, body)
	if stale {
		c.data.CloseIdleConnections()
		err = fmt.Errorf("%w: %w", ErrStaleConnection, err)
	}
	return resp, err
}

// attempt sends the request once, and reports whether it is worth another try on a fresh
// connection.
func (c *Client) attempt(ctx context.Context, t *transport, method, target string, header http.Header, body []byte) (*http.Response, bool, error) {
	e := &roundTrip{method: method, header: header, data: body}
	c.joinURL(&e.url, target)
	watched := c.stalls.add(ctx, e)
	if t == &c.data {
		c.stalls.connections.begin(e, c.config.MaxConns)
	}
	resp, err := t.roundTrip(watched, e)
	if err == nil && resp.StatusCode == http.StatusSwitchingProtocols && e.isUpgrade() {
		c.stalls.remove(e) // a WebSocket has an idle limit of its own
		return resp, false, nil
	}
	if err == nil && resp.StatusCode >= 200 {
		e.adopt(resp)
		return resp, false, nil
	}
	if err == nil { // an unrequested 101, or an invalid status below 100
		resp.Body.Close()
		err = fmt.Errorf("status %d: want a status from 200 to 599", resp.StatusCode)
	}
	err = e.stallError(err)
	e.end()
	if ctx.Err() != nil || err == ErrAborted {
		return nil, false, cmp.Or(ctx.Err(), err)
	}
	failure := e.failure(err)
	if failure == ConnectFailure && IsRefused(err) {
		t.CloseIdleConnections()
		c.config.OnRefused(err)
	}
	again := failure == BrokenConnection && e.stale() && !isStreamReset(err)
	return nil, again, &Error{Backend: c.config.Backend, Failure: failure, Err: err}
}

// joinURL sets u to the base URL with the client's path and query after it, as they are spelled.
func (c *Client) joinURL(u *url.URL, target string) {
	*u = *c.base
	path, query, found := strings.Cut(target, "?")
	u.RawQuery, u.ForceQuery = query, found && query == ""
	if path == "" || path[0] != '/' {
		path = "/" + path
	}
	if c.config.MapPath != nil {
		path = c.config.MapPath(path)
	}
	if !strings.Contains(path, "%") && u.RawPath == "" {
		u.Path += path
		return
	}
	escaped := c.base.EscapedPath() + path
	if plain, err := url.PathUnescape(escaped); err == nil {
		u.Path, u.RawPath = plain, escaped
		return
	}
	u.Path, u.RawPath = u.Path+path, ""
}

// RequestURI returns the path and query that Do sends for a target.
func (c *Client) RequestURI(target string) string {
	var u url.URL
	c.joinURL(&u, target)
	return u.RequestURI()
}

// Config describes the connection to one backend. It has no defaults: the pool fills every field
// that is not marked as optional, and backend.PoolConfig explains the limits.
type Config struct {
	// Backend is the backend's ID, for errors and logs.
	Backend string
	// Base is what targets are joined to. Its scheme is http, https or h2c.
	Base *url.URL
	// MapPath returns what is appended to Base for a path, from any goroutine. It is optional.
	MapPath func(path string) string
	// TLS returns the settings for the next handshake, from any goroutine. Only https needs it.
	TLS func() *tls.Config
	// Dial connects to HOST:PORT, and looks up a name.
	Dial DialFunc

	MaxConns       int
	ConnectTimeout time.Duration
	HeaderTimeout  time.Duration // 0 for none
	IdleTimeout    time.Duration
	UpgradeTimeout time.Duration
	LostAfter      time.Duration

	// PingHeader returns the header of a ping, from any goroutine.
	PingHeader func() http.Header
	// PingPath is requested from a backend that is silent. The engine must answer it without its
	// scheduler.
	PingPath string

	// OnRefused is called when a request's connection is refused or has no route, before Do
	// returns.
	OnRefused func(err error)
	// HasOtherBackend reports whether another backend could take a request for the model. It is
	// called under the stall watch's lock, and must not call the Client.
	HasOtherBackend func(model string) bool
	// ClosesPortLast reports whether a refused connection shows that the engine will finish none of
	// its requests.
	ClosesPortLast func() bool

	// RankHeader is the header by which a request specifies a data-parallel rank.
	RankHeader string

	Logger *slog.Logger
}

// DialFunc is the signature of net.Dialer.DialContext.
type DialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

// Delegated is a request that another proxy sends to a backend, under the same stall watch as a
// request of Do.
type Delegated struct{ trip roundTrip }

// Delegate starts watching a request. Close it, or the body that SetBody makes.
func (c *Client) Delegate(ctx context.Context) *Delegated {
	d := new(Delegated)
	c.stalls.add(ctx, &d.trip)
	return d
}

// Context ends with the cause ErrLost or ErrPaused when further waiting for the backend is futile.
func (d *Delegated) Context() context.Context { return d.trip.ctx }

// LimitHeaderWait returns a context for the wait for the response's headers. After
// Config.HeaderTimeout, if that is set, it ends with an *Error as its cause.
func (c *Client) LimitHeaderWait(ctx context.Context) (context.Context, context.CancelFunc) {
	limit := c.config.HeaderTimeout
	if limit <= 0 {
		return ctx, func() {}
	}
	return context.WithTimeoutCause(ctx, limit, &Error{Backend: c.config.Backend, Failure: HeaderTimeout, Err: os.ErrDeadlineExceeded})
}

// SetBody gives resp a body that behaves like a body from Do. Reads of body must fail when Context
// ends. request is the header that the backend was sent.
func (d *Delegated) SetBody(resp *http.Response, body io.Reader, request http.Header) {
	d.trip.header = request
	resp.Body = io.NopCloser(body)
	d.trip.adopt(resp)
}

// Close ends the watch. It may be called more than once.
func (d *Delegated) Close() { d.trip.end() }

// maxAsideBytes bounds what AskAside reads of a response.
const maxAsideBytes = 4 << 10

// maxProbeHandshakes bounds the TLS connections for probes. A handshake continues when its probe
// has given up, so that the next probe can use it. That probe also starts one of its own, in case
// the first never ends.
const maxProbeHandshakes = 4

// newProbeTransport makes a transport for one request at a time, which records where it has
// connected to.
func (c *Client) newProbeTransport() transport {
	config := c.config
	config.MaxConns = 1
	if c.base.Scheme == "https" {
		config.MaxConns = maxProbeHandshakes
	}
	config.HeaderTimeout = 0
	if _, err := netip.ParseAddrPort(c.base.Host); err != nil {
		config.Dial = c.dialAndRecord
	}
	return newTransport(config)
}

func (c *Client) dialAndRecord(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := c.config.Dial(ctx, network, address)
	if err == nil {
		c.address.Store(new(conn.RemoteAddr().String()))
	}
	return conn, err
}

// PlainAddress returns the backend's IP:PORT: for a name, the address in the latest probe. It is ""
// before the first one, and for https.
func (c *Client) PlainAddress() string {
	if address := c.address.Load(); address != nil && c.base.Scheme != "https" {
		return *address
	}
	return ""
}

// Probe sends a GET on the connection for probes, and waits as long as ctx lasts. The caller closes
// the response's body. Any response is a sign of life.
func (c *Client) Probe(ctx context.Context, path string, header http.Header) (*http.Response, error) {
	e := &roundTrip{method: http.MethodGet, header: header}
	c.joinURL(&e.url, path)
	resp, err := c.probes.roundTrip(ctx, e)
	if err == nil {
		c.stalls.markAlive()
		c.lacksCertificate.Store(e.tls != nil && e.tls.handshake.Load().lacksCertificate())
	}
	return resp, err
}

// AskAside sends a request on a connection of its own, so that it waits behind no other. It returns
// the response's status, 0 for none, and up to 4 KiB of its body. data is JSON, or nil.
func (c *Client) AskAside(ctx context.Context, method, path string, header http.Header, data []byte) (status int, body []byte, err error) {
	t := c.newProbeTransport()
	defer t.CloseIdleConnections()
	e := &roundTrip{method: method, header: header, data: data}
	if data != nil {
		e.header = header.Clone()
		e.header.Set("Content-Type", "application/json")
	}
	c.joinURL(&e.url, path)
	resp, err := t.roundTrip(ctx, e)
	if err != nil {
		return 0, nil, err
	}
	defer resp.Body.Close()
	body, err = io.ReadAll(io.LimitReader(resp.Body, maxAsideBytes))
	return resp.StatusCode, body, err
}

// Upgrade asks for a WebSocket and returns the response. The body of a 101 is the connection
// itself, an io.ReadWriteCloser that can also CloseWrite. It belongs to the caller, ends only with
// its Close or with ctx, and no longer counts among MaxConns. A backend that speaks only HTTP/2 has
// no WebSockets. A backend that does not respond within UpgradeTimeout has failed.
func (c *Client) Upgrade(ctx context.Context, target string, header http.Header) (*http.Response, error) {
	if !c.data.netHTTP.Protocols.HTTP1() {
		return nil, &Error{Backend: c.config.Backend, Failure: LocalFailure, Err: fmt.Errorf("open WebSocket: %s speaks HTTP/2 only", c.config.Base)}
	}
	if header = maps.Clone(header); header == nil {
		header = make(http.Header, 2)
	}
	header["Connection"], header["Upgrade"] = []string{"Upgrade"}, []string{"websocket"}
	// The context lives as long as the connection, so it must not end with the wait.
	ctx, cut := context.WithCancelCause(ctx)
	wait := time.AfterFunc(c.config.UpgradeTimeout, func() { cut(errNoUpgrade) })
	resp, err := c.Do(ctx, http.MethodGet, target, header, nil)
	if wait.Stop() || context.Cause(ctx) != errNoUpgrade {
		return resp, err
	}
	if err == nil {
		resp.Body.Close()
	}
	return nil, &Error{Backend: c.config.Backend, Failure: HeaderTimeout, Err: fmt.Errorf("open WebSocket: %w within %v", errNoUpgrade, c.config.UpgradeTimeout)}
}

var errNoUpgrade = errors.New("no response to the handshake")

func (e *roundTrip) isUpgrade() bool { return e.header["Upgrade"] != nil }

// maxCommandConns bounds the connections for commands, which Config.MaxConns does not count.
const maxCommandConns = 256

// Waiter is told how long its request waits for one of Config.MaxConns connections.
type Waiter interface {
	BeginWait()
	EndWait()
}

// connectionWaits counts the requests beyond Config.MaxConns, until they have a connection. With
// HTTP/2 they have one at once.
type connectionWaits struct {
	requests atomic.Int64 // the requests under the limit, waiting or not
	waiting  atomic.Int64
	// lasted is how long some request has waited at each tick of the stall watch, in nanoseconds.
	lasted atomic.Int64
}

// begin counts a request that is about to ask for a connection.
func (c *connectionWaits) begin(e *roundTrip, limit int) {
	e.limited.Store(true)
	if c.requests.Add(1) <= int64(limit) {
		return
	}
	c.waiting.Add(1)
	e.waitsForConnection.Store(true)
	if e.work.Waiter != nil {
		e.work.Waiter.BeginWait()
	}
}

// endWait notes that a request has its connection, or needs none any more. It may be called more
// than once.
func (c *connectionWaits) endWait(e *roundTrip) {
	if !e.waitsForConnection.CompareAndSwap(true, false) {
		return
	}
	c.waiting.Add(-1)
	if e.work.Waiter != nil {
		e.work.Waiter.EndWait()
	}
}

// end ends what begin has begun, if anything. It may be called more than once.
func (c *connectionWaits) end(e *roundTrip) {
	if e.limited.CompareAndSwap(true, false) {
		c.endWait(e)
		c.requests.Add(-1)
	}
}

func (c *connectionWaits) tick(step time.Duration) {
	if c.waiting.Load() == 0 {
		c.lasted.Store(0)
		return
	}
	c.lasted.Add(int64(step))
}

// ConnectionWaits returns how many requests wait for a connection, and about how long requests have
// been waiting without a break.
func (c *Client) ConnectionWaits() (requests int, lasted time.Duration) {
	waits := &c.stalls.connections
	return int(waits.waiting.Load()), time.Duration(waits.lasted.Load())
}

// AbortWaiting is Abort for the requests that wait for a connection.
func (c *Client) AbortWaiting(match func(*AbortTarget) bool) {
	if c.stalls.connections.waiting.Load() == 0 {
		return
	}
	c.stalls.eachRunning(match, func(e *roundTrip) {
		if e.waitsForConnection.Load() {
			e.cancel(ErrAborted)
		}
	})
}
