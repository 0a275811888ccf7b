// Package upstream is the HTTP client of one backend: its connections, the round trip of a request, the
// watch on requests that stall, and the bodies of errors. It knows neither engines nor the pool.
//
// A Client owns three transports: one for requests, bounded by Config.MaxConns, one for commands, and one of a
// single connection for probes. So neither a command nor a probe queues behind requests.
//
// Do speaks plain HTTP/1.1 on its caller's goroutine (http1Pool), and sends a long body without a copy. Only
// a slow upload has a goroutine. TLS, HTTP/2 and WebSockets go through http.Transport. A request that meets
// an idle connection which the engine has just closed is sent once more. One that breaks later than a
// connect may take is not, since the engine may have worked on it.
//
// This client is written here because http.Transport hands each request between three goroutines, which takes
// 20 % of the gateway's CPU time for a short request. Each of net/http's layers also costs a cache miss per
// token, so a stream's whole, plain chunks take a short path, here and in package listen.
//
// Bounds: a connection has up to 16 KiB of buffers, and requests beyond MaxConns wait as long as their
// context. Response headers: 1 MiB. Errors' bodies: 64 KiB, 2 s. The first byte of an answer has no deadline
// unless HeaderTimeout is set, but stallWatch ends the requests of a frozen engine or a vanished host.
package upstream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
	"sync/atomic"
)

// Client sends requests to one backend. Its methods may be called from any goroutine.
type Client struct {
	config       Config
	base         *url.URL // with the scheme that is spoken
	data         transport
	commands     transport
	probes       transport
	stalls       stallWatch
	address      atomic.Pointer[string] // see PlainAddress
	staleRetries atomic.Uint64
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

// CloseIdleConnections also closes those that become idle before the next request.
func (c *Client) CloseIdleConnections() {
	c.data.CloseIdleConnections()
	c.commands.CloseIdleConnections()
	c.probes.CloseIdleConnections()
}

// Do sends a request and returns the response, whose body the caller closes. target is a path and query,
// which are joined to the base URL as they are spelled. The body is read no more once Do has failed or the
// response's body is closed. The header is not changed. The body of an error is read at once (errorBody),
// and a wait on a lost backend ends with ErrLost.
//
// A request that meets a connection which the backend has just closed is sent once more, on another one.
// Every other failure is returned as an *Error, except for the context's own.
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
		t.CloseIdleConnections() // the others are as old
		resp, _, err = c.attempt(ctx, t, method, target, header, body)
	}
	return resp, err
}

// StaleRetries returns how many requests Do has sent once more.
func (c *Client) StaleRetries() uint64 { return c.staleRetries.Load() }

// ErrStaleConnection says that a request met a connection which the backend had just closed. The
// backend is probably well, and probably never saw the request.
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

// attempt sends the request once, and reports whether it is worth another try on a fresh connection.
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
	if err == nil { // a 101 that was not asked for, and what is below 100 is no status
		resp.Body.Close()
		err = fmt.Errorf("status %d: want an answer of 200 to 599", resp.StatusCode)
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

// joinURL sets u to the base URL with the client's path and query behind it, as they
// are spelled.
func (c *Client) joinURL(u *url.URL, target string) {
	*u = *c.base
	path, query, found := strings.Cut(target, "?")
	u.RawQuery, u.ForceQuery = query, found && query == ""
	if path == "" || path[0] != '/' {
		path = "/" + path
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
