package proxy

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/websocket"
	"kvca/proxy/listen"
	"kvca/proxy/observe"
	"kvca/router"
	"kvca/state/cbr"
)

// client is the client's side of a call: its request, and the header of its response.
// It knows nothing of models, tenants or backends.
type client struct {
	cfg      *activeConfig
	r        *http.Request
	upload   readDeadline // of r.Body
	id       string
	ownID    bool      // the client has chosen id
	endpoint *endpoint // nil for an unknown path

	header   http.Header // of the response
	record   *record
	bodyRead bool
}

// readDeadline bounds the reads of a request's body.
type readDeadline interface {
	// SetReadDeadline makes reads fail with os.ErrDeadlineExceeded from that time on; zero is never.
	SetReadDeadline(time.Time) error
}

// open finds the endpoint, and sets the request's id under each name that clients look for.
func (c *client) open(cfg *activeConfig) {
	c.cfg = cfg
	c.cfg.stripPrefix(c.r.URL)
	c.id, c.ownID = requestID(c.r.Header)
	c.endpoint = c.cfg.endpointOf(c.r.URL.Path)
	h := c.header
	h["X-Request-Id"] = []string{c.id}
	if strings.HasPrefix(c.r.URL.Path, "/v1/messages") { // Anthropic's
		h["Request-Id"] = h["X-Request-Id"]
	}
}

// checkRequest refuses a request by its path, method or framing.
func (c *client) checkRequest(pool *backend.Pool) error {
	switch e, h := c.endpoint, c.header; {
	case pool.HasPassed(c.r.Header): // comes first: health checks loop too, on paths that are not served
		return &apierror.Error{Status: http.StatusLoopDetected, Code: "loop_detected", Message: "The request has passed this gateway before: one of its backends leads back to it."}
	case e == nil:
		return &apierror.Error{Status: http.StatusNotFound, Code: "unknown_path", Message: "There is nothing at " + apierror.Quote(c.r.URL.Path) + ". " + c.cfg.pathHint(c.r.URL.Path)}
	case e.cbr == cbr.Responses && websocket.IsRequested(c.r):
		// On this status Codex switches to HTTP at once. On others it tries again.
		h["Upgrade"], h["Connection"] = []string{"HTTP/1.1"}, []string{"Upgrade"}
		return &apierror.Error{Status: http.StatusUpgradeRequired, Code: "no_websocket", Message: "The path " + e.path + " has no WebSocket: send requests as POST."}
	case !slices.Contains(e.methods, c.r.Method):
		h["Allow"] = e.methods
		return &apierror.Error{Status: http.StatusMethodNotAllowed, Code: "method_not_allowed", Message: "The path " + e.path + " does not take " + apierror.Quote(c.r.Method) + "."}
	case listen.AmbiguousLength(c.r):
		// A proxy in front may see another end, so the next client's request could land in this body.
		return apierror.BadRequest("ambiguous_length", "The request has a Transfer-Encoding beside a Content-Length, or in HTTP/1.0, so its length is ambiguous: send one of them, by HTTP/1.1.", "")
	}
	return nil
}

// ErrShuttingDown ends requests at the end of a drain. Cancel the server's base context with it as
// the cause: clients then get 503, or their API's error event.
var ErrShuttingDown = errors.New("the gateway is shutting down")

// shuttingDown is the client's error for ErrShuttingDown.
func shuttingDown() *apierror.Error {
	return apierror.Unavailable("shutting_down", "The gateway is shutting down, and the request outlasted its --drain-timeout. Try again.")
}

// isCutOff reports whether the gateway has ended the request, whose client is still there.
func (c *client) isCutOff() bool { return context.Cause(c.r.Context()) == ErrShuttingDown }

// hasLeft reports whether the client has closed its connection or stream.
func (c *client) hasLeft() bool { return c.r.Context().Err() != nil && !c.isCutOff() }

// style is the shape of the errors of the request's API.
func (c *client) style() apierror.Style {
	if c.endpoint == nil {
		return apierror.OpenAI
	}
	return c.endpoint.style
}

// faultFor returns the client's error for err. It returns nil, and notes that, if the client has left.
func (c *client) faultFor(err error) *apierror.Error {
	if c.isCutOff() {
		return shuttingDown()
	}
	fault := apierror.From(err)
	// A read deadline that passes ends the context too, but the client is there.
	if errors.Is(err, errClientGone) || c.hasLeft() && fault.Status != http.StatusRequestTimeout {
		c.record.Status = observe.StatusClientGone
		return nil
	}
	return fault
}

// checkOperator keeps clients from the routes that change the fleet or reveal it. A web page is no
// operator, even if its browser can reach the trusted listener.
func (c *client) checkOperator() error {
	if !c.endpoint.operator || isTrusted(c.r) && c.r.Header["Origin"] == nil {
		return nil
	}
	message := "The path " + c.endpoint.path + " changes the fleet or reveals it, so only the admin API and --trusted-listen serve it, and not to web pages."
	if c.endpoint.command != nil {
		message += " --path " + c.endpoint.path + " opens it to all clients."
	}
	return apierror.Forbidden("operator_only", message, "")
}

// responsePath splits the path of a stored response into its id and what follows. Both are empty for
// other endpoints.
func (c *client) responsePath() (id, below string) {
	if c.endpoint.hasResponseID {
		id, below, _ = strings.Cut(c.r.URL.Path[len(responsesPrefix):], "/")
	}
	return id, below
}

// work returns what an engine has to do for the request.
func (c *client) work() router.Work {
	switch e := c.endpoint; {
	case e.socket:
		return router.WorkAnswer
	case !e.computes, c.r.Method == http.MethodGet:
		return router.WorkNone
	case e.promptOnly:
		return router.WorkPrompt
	}
	return router.WorkAnswer
}
