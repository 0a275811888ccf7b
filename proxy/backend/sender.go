package backend

import (
	"context"
	"crypto/tls"
	"io"
	"maps"
	"net/http"
	"net/url"
	"sync/atomic"

	"kvca/internal/credentials"
	"kvca/proxy/backend/dialect"
	"kvca/proxy/backend/upstream"
)

// sender sends requests to one engine, with that engine's keys in place of the client's. A request
// whose key is rejected goes out again with the engine's other keys, if it has any.
type sender struct {
	base   *url.URL
	client *upstream.Client
	loops  loopMarker

	probeHeader http.Header // for the gateway's own requests, without a key

	isProvider func() bool // see Backend.IsProvider

	// Backend.loadCredentials replaces these when a file or a setting changes.
	keys      atomic.Pointer[keyChoice]
	adminKeys atomic.Pointer[credentials.Keys] // nil for none
	tls       atomic.Pointer[tls.Config]
}

// loopMarker marks the requests that have passed this gateway, so that it can reject one that comes
// back.
type loopMarker interface {
	HasPassed(http.Header) bool
	MarkPassed(http.Header)
}

// acceptedKey is the key that the next request gets first, nil for none.
func (s *sender) acceptedKey() *apiKey { return s.keys.Load().accepted.Load() }

// sendWithKeys calls send with the outgoing header, and again for each further key while the engine
// returns 401. It returns the last response.
func (s *sender) sendWithKeys(target string, header http.Header, send func(http.Header) (*http.Response, error)) (resp *http.Response, err error) {
	header = s.filterRequestHeader(target, header)
	s.keys.Load().try(refusesRequestKey, func(key *apiKey) int {
		if resp != nil {
			_ = resp.Body.Close()
		}
		resp, err = send(s.headerWithKey(header, key))
		return statusOf(resp)
	})
	if resp != nil {
		s.FilterResponseHeader(resp.Header)
	}
	return resp, err
}

// statusOf is 0 for no response.
func statusOf(resp *http.Response) int {
	if resp == nil {
		return 0
	}
	return resp.StatusCode
}

// Do sends a request with the backend's key, and returns the response, whose body the caller
// closes. target is the path and query as the client sent them. The header is not changed. Failures
// are of type *Error, for Classify and ReportEnd, except for the context's own. See
// upstream.Client.Do for the rest.
func (s *sender) Do(ctx context.Context, method, target string, header http.Header, body []byte) (*http.Response, error) {
	return s.sendWithKeys(target, header, func(h http.Header) (*http.Response, error) { return s.client.Do(ctx, method, target, h, body) })
}

// DoCommand is Do for a control request. It has connections of its own, so it never waits for the
// requests that it would end.
func (s *sender) DoCommand(ctx context.Context, method, target string, header http.Header, body []byte) (*http.Response, error) {
	return s.sendWithKeys(target, header, func(h http.Header) (*http.Response, error) { return s.client.DoCommand(ctx, method, target, h, body) })
}

// DoAsAdmin is DoCommand with Config.AdminKey, if there is one. Of two admin keys, the second is
// sent after a 401.
func (s *sender) DoAsAdmin(ctx context.Context, method, target string, header http.Header, body []byte) (resp *http.Response, err error) {
	keys := s.adminKeys.Load()
	if keys == nil {
		return s.DoCommand(ctx, method, target, header, body)
	}
	for _, key := range *keys {
		if resp != nil {
			_ = resp.Body.Close()
		}
		resp, err = s.client.DoCommand(ctx, method, target, s.adminHeader(header, key), body)
		if !refusesRequestKey(statusOf(resp)) {
			break
		}
	}
	return resp, err
}

// adminHeader is outgoingHeader with an admin key as its bearer token.
func (s *sender) adminHeader(header http.Header, key string) http.Header {
	admin := make(http.Header, len(header))
	maps.Copy(admin, header)
	for _, name := range clientSecrets {
		delete(admin, name)
	}
	admin = s.outgoingHeader(admin)
	admin["Authorization"] = []string{"Bearer " + key}
	return admin
}

// PostOnce is Do for a request that must not arrive twice. Where Do would send it again, the error
// wraps ErrStaleConnection.
func (s *sender) PostOnce(ctx context.Context, target string, header http.Header, body []byte) (*http.Response, error) {
	return s.sendWithKeys(target, header, func(h http.Header) (*http.Response, error) { return s.client.PostOnce(ctx, target, h, body) })
}

// Upgrade is Do for a WebSocket. The body of a 101 is the connection itself: see
// upstream.Client.Upgrade.
func (s *sender) Upgrade(ctx context.Context, target string, header http.Header) (*http.Response, error) {
	return s.sendWithKeys(target, header, func(h http.Header) (*http.Response, error) { return s.client.Upgrade(ctx, target, h) })
}

// Delegate starts watching a request that another proxy sends. Close it, or the body that SetBody
// makes.
func (s *sender) Delegate(ctx context.Context) *upstream.Delegated { return s.client.Delegate(ctx) }

// LimitHeaderWait returns a context for the wait for a delegated request's headers. After
// PoolConfig.HeaderTimeout, if that is set, it ends with an *Error as its cause.
func (s *sender) LimitHeaderWait(ctx context.Context) (context.Context, context.CancelFunc) {
	return s.client.LimitHeaderWait(ctx)
}

// PlainAddress returns the IP:PORT at which another proxy reaches the backend: for a name, the
// address in the latest health check. It is "" before the first one, and for https, since the other
// proxy would not know that it has to encrypt.
func (s *sender) PlainAddress() string { return s.client.PlainAddress() }

// Outgoing returns the target and the header as Do would send them. It does not change header.
func (s *sender) Outgoing(target string, header http.Header) (string, http.Header) {
	return s.client.RequestURI(target), s.outgoingHeader(s.filterRequestHeader(target, header))
}

// outgoingHeader is the header that this backend gets: with the gateway's loop marker and the
// backend's key. The caller's map is left alone: it may go to another backend next.
func (s *sender) outgoingHeader(header http.Header) http.Header {
	return s.headerWithKey(header, s.acceptedKey())
}

// headerWithKey is outgoingHeader with a certain key, nil for none.
func (s *sender) headerWithKey(header http.Header, key *apiKey) http.Header {
	marked := s.loops.HasPassed(header)
	if marked && key == nil {
		return header
	}
	if header = maps.Clone(header); header == nil {
		header = make(http.Header, 2)
	}
	if !marked {
		s.loops.MarkPassed(header)
	}
	if key != nil {
		for _, name := range clientSecrets {
			delete(header, name)
		}
		if key.isAnthropics && header[versionHeader] != nil && s.isProvider() {
			header["X-Api-Key"] = []string{key.secret}
		} else {
			header[key.header] = key.value
		}
	}
	return header
}

// clientSecrets are the headers that carry clients' credentials, or name the account that those
// belong to. A backend with a key of its own has no use for them.
var clientSecrets = [...]string{"Authorization", "X-Api-Key", "Api-Key", "Cookie", "Openai-Organization", "Openai-Project"}

// CountRunning returns how many of this node's requests the engine has not ended, among those that
// match accepts. match must not call the backend.
func (s *sender) CountRunning(match func(*upstream.AbortTarget) bool) int {
	return s.client.CountRunning(match)
}

// Abort closes the connections of those requests, which makes the engine stop working on them.
func (s *sender) Abort(match func(*upstream.AbortTarget) bool) { s.client.Abort(match) }

// AbortWaiting ends the requests that still wait for a connection, so that the engine never gets
// them.
func (s *sender) AbortWaiting(match func(*upstream.AbortTarget) bool) { s.client.AbortWaiting(match) }

// HasKey reports whether requests carry the backend's own key in place of their client's.
func (s *sender) HasKey() bool { return s.acceptedKey() != nil }

// Secrets returns the backend's API keys, the newest first. It has one empty string if there are
// none.
func (s *sender) Secrets() []string {
	keys := s.keys.Load().keys
	secrets := make([]string, max(len(keys), 1))
	for i, key := range keys {
		secrets[i] = key.secret
	}
	return secrets
}

// Host is the host of the backend's URL.
func (s *sender) Host() string { return s.base.Hostname() }

// HostPort is the backend's address as HOST:PORT.
func (s *sender) HostPort() string { return hostPort(s.base) }

// sendProbe is upstream.Client.Probe with the key that the engine accepts.
func (s *sender) sendProbe(ctx context.Context, path string) (resp *http.Response, err error) {
	s.keys.Load().try(refusesProbeKey, func(key *apiKey) int {
		if resp != nil {
			discard(resp)
		}
		resp, err = s.client.Probe(ctx, path, s.headerWithKey(s.headerOfProbes(), key))
		return statusOf(resp)
	})
	return resp, err
}

// askAside is upstream.Client.AskAside with the key that the engine accepts.
func (s *sender) askAside(ctx context.Context, method, path string, data []byte) (status int, body []byte, err error) {
	return s.askAsideWith(ctx, method, path, s.probeHeader, data)
}

func (s *sender) askAsideWith(ctx context.Context, method, path string, header http.Header, data []byte) (status int, body []byte, err error) {
	s.keys.Load().try(refusesProbeKey, func(key *apiKey) int {
		status, body, err = s.client.AskAside(ctx, method, path, s.headerWithKey(header, key), data)
		return status
	})
	return status, body, err
}

// hasPostRoute reports whether the engine accepts a POST at a path, without sending one.
func (s *sender) hasPostRoute(ctx context.Context, path string) bool {
	status, _, _ := s.askAside(ctx, http.MethodGet, path, nil) // no response means no route
	return status == http.StatusMethodNotAllowed
}

// sendTestRequest asks for one token of a model, and waits for testRequestTimeout at most.
func (s *sender) sendTestRequest(ctx context.Context, c *dialect.TestRequest, model string, header http.Header) testRequestResult {
	ctx, cancel := context.WithTimeout(ctx, testRequestTimeout)
	defer cancel()
	method := http.MethodGet
	var body []byte
	if !c.IsHealthCheck() {
		method = http.MethodPost
		body = c.Body(model)
	}
	status, text, err := s.askAsideWith(ctx, method, c.Path, header, body)
	switch {
	case status == http.StatusOK:
		return testRequestAnswered
	// A proxy in front of the engine has timed out.
	case status == http.StatusGatewayTimeout, upstream.Classify(err, status) == upstream.BrokenConnection:
		return testRequestUnanswered
	case ctx.Err() != nil, c.IsHealthCheck() && status == http.StatusServiceUnavailable, dialect.ParseCause(status, text) == dialect.QueueFull:
		return testRequestUnanswered
	}
	return testRequestRefused
}

// testNewKey asks the engine once whether it accepts a key that is new in the file. An engine that
// accepts both keys would otherwise keep the old one forever.
func (s *sender) testNewKey(ctx context.Context) {
	choice := s.keys.Load()
	if !choice.untested.Load() {
		return
	}
	resp, err := s.client.Probe(ctx, dialect.ModelsPath, s.headerWithKey(s.headerOfProbes(), choice.keys[0]))
	if err != nil {
		return
	}
	discard(resp)
	if resp.StatusCode >= http.StatusInternalServerError {
		return
	}
	choice.untested.Store(false)
	if !refusesProbeKey(resp.StatusCode) {
		choice.accepted.Store(choice.keys[0])
	}
}

// discard reads a probe's response, so that its connection stays open, and closes it.
func discard(resp *http.Response) {
	_, _ = io.CopyN(io.Discard, resp.Body, maxProbeBytes) // only its status counts
	_ = resp.Body.Close()
}
