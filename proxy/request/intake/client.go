package intake

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"mime"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/listen"
	"kvca/proxy/request/apierror"
	"kvca/proxy/request/setup"
	"kvca/proxy/request/stored"
	"kvca/proxy/request/websocket"
	"kvca/proxy/status/observe"
	"kvca/router/query"
	"kvca/state/cbr"
)

// Client is the client's side of a call: its request, and the header of its response.
// It knows nothing of models, tenants or backends.
type Client struct {
	Config   *setup.ActiveConfig
	Request  *http.Request
	upload   ReadDeadline // of r.Body
	ID       string
	OwnID    bool            // the client has chosen the ID
	Endpoint *setup.Endpoint // nil for an unknown path

	Header http.Header // of the response
	record *Record
	// HasRateHeaders says that Header describes the rate limits already.
	HasRateHeaders bool
	BodyRead       bool
}

// ReadDeadline bounds the reads of a request's body.
type ReadDeadline interface {
	// SetReadDeadline makes reads fail with os.ErrDeadlineExceeded from that time on. The zero time
	// means no deadline.
	SetReadDeadline(time.Time) error
}

// open finds the endpoint, and sets the request's id under each name that clients look for.
func (c *Client) open(cfg *setup.ActiveConfig) {
	c.Config = cfg
	c.Config.StripPrefix(c.Request.URL)
	c.ID, c.OwnID = RequestID(c.Request.Header)
	c.Endpoint = c.Config.EndpointOf(c.Request.URL.Path)
	h := c.Header
	h["X-Request-Id"] = []string{c.ID}
	if strings.HasPrefix(c.Request.URL.Path, "/v1/messages") { // Anthropic's
		h["Request-Id"] = h["X-Request-Id"]
	}
}

// checkRequest rejects a request by its path, method or framing.
func (c *Client) checkRequest(pool *backend.Pool) error {
	switch e, h := c.Endpoint, c.Header; {
	// This comes first, since health checks loop too, on paths that are not served.
	case pool.HasPassed(c.Request.Header):
		return &apierror.Error{Status: http.StatusLoopDetected, Code: "loop_detected", Message: "The request has passed this gateway before: one of its backends forwards requests back to it."}
	case e == nil:
		return &apierror.Error{Status: http.StatusNotFound, Code: "unknown_path", Message: "There is nothing at " + apierror.Quote(c.Request.URL.Path) + ". " + c.Config.PathHint(c.Request.URL.Path)}
	case e.CBR == cbr.Responses && websocket.IsRequested(c.Request):
		// On this status Codex switches to HTTP at once. On others it tries again.
		h["Upgrade"], h["Connection"] = []string{"HTTP/1.1"}, []string{"Upgrade"}
		return &apierror.Error{Status: http.StatusUpgradeRequired, Code: "no_websocket", Message: "The path " + e.Path + " does not support WebSockets: send requests as POST."}
	case !slices.Contains(e.Methods, c.Request.Method):
		h["Allow"] = e.Methods
		return &apierror.Error{Status: http.StatusMethodNotAllowed, Code: "method_not_allowed", Message: "The path " + e.Path + " does not support " + apierror.Quote(c.Request.Method) + "."}
	case listen.AmbiguousLength(c.Request):
		// A proxy in front may see a different end of the body, so the next client's request could
		// land in this body.
		return apierror.BadRequest("ambiguous_length", "The request has a Transfer-Encoding beside a Content-Length, or in HTTP/1.0, so its length is ambiguous: send one of them, by HTTP/1.1.", "")
	}
	return nil
}

// ErrShuttingDown ends requests at the end of a drain. Cancel the server's base context with it as
// the cause: clients then get 503, or their API's error event.
var ErrShuttingDown = errors.New("the gateway is shutting down")

// ShuttingDown is the client's error for ErrShuttingDown.
func ShuttingDown() *apierror.Error {
	return apierror.Unavailable("shutting_down", "The gateway is shutting down, and the request did not finish within its --drain-timeout. Try again.")
}

// IsCutOff reports whether the gateway has ended the request, whose client is still there.
func (c *Client) IsCutOff() bool { return context.Cause(c.Request.Context()) == ErrShuttingDown }

// HasLeft reports whether the client has closed its connection or stream.
func (c *Client) HasLeft() bool { return c.Request.Context().Err() != nil && !c.IsCutOff() }

// Style is the format of the errors of the request's API.
func (c *Client) Style() apierror.Style {
	if c.Endpoint == nil {
		return apierror.OpenAI
	}
	return c.Endpoint.Style
}

// FaultFor returns the client's error for err. It returns nil, and notes that, if the client has
// left.
func (c *Client) FaultFor(err error) *apierror.Error {
	if c.IsCutOff() {
		return ShuttingDown()
	}
	fault := apierror.From(err)
	// A read deadline that passes ends the context too, but the client is there.
	if errors.Is(err, ErrClientGone) || c.HasLeft() && fault.Status != http.StatusRequestTimeout {
		c.record.Status = observe.StatusClientGone
		return nil
	}
	return fault
}

// checkOperator keeps clients away from the routes that change the fleet or reveal it. A web page
// is not an operator, even if its browser can reach the trusted listener.
func (c *Client) checkOperator() error {
	if !c.Endpoint.Operator || IsTrusted(c.Request) && c.Request.Header["Origin"] == nil {
		return nil
	}
	message := "The path " + c.Endpoint.Path + " controls the engines or reveals their details, so only the admin API and --trusted-listen serve it, and not to web pages."
	if c.Endpoint.Command != nil {
		message += " --path " + c.Endpoint.Path + " opens it to all clients."
	}
	return apierror.Forbidden("operator_only", message, "")
}

// ResponsePath splits the path of a stored response into its id and what follows. Both are empty
// for other endpoints. The id is the backend's, without a signature.
func (c *Client) ResponsePath() (id, below string) {
	id, below = c.SignedResponsePath()
	return stored.Unsigned(id), below
}

// SignedResponsePath is ResponsePath with the id as the client has sent it.
func (c *Client) SignedResponsePath() (id, below string) {
	if c.Endpoint.HasResponseID {
		id, below, _ = strings.Cut(c.Request.URL.Path[len(setup.ResponsesPrefix):], "/")
	}
	return id, below
}

// Work returns what an engine has to do for the request.
func (c *Client) Work() query.Work {
	switch e := c.Endpoint; {
	case e.Socket:
		return query.WorkAnswer
	case !e.Computes, c.Request.Method == http.MethodGet:
		return query.WorkNone
	case e.PromptOnly:
		return query.WorkPrompt
	}
	return query.WorkAnswer
}

// address returns the client's address: the last hop that is not a trusted proxy.
func (c *Client) address() netip.Addr {
	r := c.Request
	addr := parseAddr(remoteHost(r))
	if !c.trustsProxy(addr) {
		return addr
	}
	hops := strings.Split(strings.Join(r.Header["X-Forwarded-For"], ","), ",")
	for i := len(hops) - 1; i >= 0 && c.trustsProxy(addr); i-- {
		hop := parseAddr(strings.TrimSpace(hops[i]))
		if !hop.IsValid() {
			return addr
		}
		addr = hop
	}
	return addr
}

// parseAddr returns the zero address for invalid text.
func parseAddr(text string) netip.Addr {
	addr, _ := netip.ParseAddr(text)
	return addr.Unmap().WithZone("")
}

func remoteHost(r *http.Request) string {
	if host, _, err := net.SplitHostPort(r.RemoteAddr); err == nil {
		return host
	}
	return r.RemoteAddr
}

// setForwardedHeaders sets X-Forwarded-*. The request's own values count only if a trusted proxy
// sent them.
func (c *Client) setForwardedHeaders(h http.Header) {
	host := remoteHost(c.Request)
	prior := h["X-Forwarded-For"]
	values := []string{host, c.Request.Host, scheme(c.Request)} // one allocation for three headers
	if len(c.Config.TrustedProxies) == 0 || !c.trustsProxy(parseAddr(host)) {
		delete(h, "Forwarded")
		prior = nil
		h["X-Forwarded-Host"] = values[1:2:2]
		h["X-Forwarded-Proto"] = values[2:]
	}
	if len(prior) > 0 {
		values[0] = strings.Join(prior, ", ") + ", " + host
	}
	h["X-Forwarded-For"] = values[:1:1]
}

func scheme(r *http.Request) string {
	if r.TLS != nil {
		return "https"
	}
	return "http"
}

func (c *Client) trustsProxy(addr netip.Addr) bool {
	return slices.ContainsFunc(c.Config.TrustedProxies, func(p netip.Prefix) bool { return p.Contains(addr) })
}

// ReadsAsJSON reports whether the body is parsed. Engines parse JSON whatever its Content-Type, so
// the gateway parses all but forms. At the paths of --path it parses what claims to be JSON or
// begins like it.
func (c *Client) ReadsAsJSON(body []byte) bool {
	if c.IsForm() {
		return false
	}
	return !c.Endpoint.Custom || c.isJSON() || bytes.HasPrefix(bytes.TrimLeft(body, " \t\r\n"), []byte("{"))
}

// isJSON reports whether the body claims to be JSON, or claims nothing.
func (c *Client) isJSON() bool {
	t := c.Request.Header.Get("Content-Type")
	if t == "" {
		return true
	}
	kind, _, err := mime.ParseMediaType(t)
	return err == nil && (kind == "application/json" || strings.HasSuffix(kind, "+json"))
}

// FormBoundary returns the boundary of a multipart form, or "" for another body.
func (c *Client) FormBoundary() string {
	kind, params, err := mime.ParseMediaType(c.Request.Header.Get("Content-Type"))
	if err != nil || kind != "multipart/form-data" {
		return ""
	}
	return params["boundary"]
}

// IsForm reports whether the body is a multipart form at an endpoint that takes forms. Elsewhere an
// engine may parse it as JSON, so the gateway does too.
func (c *Client) IsForm() bool {
	return (c.Endpoint.Form || c.Endpoint.Custom) && c.FormBoundary() != ""
}

// Reply is a complete response that the gateway makes itself.
type Reply struct {
	Status int
	Header http.Header
	Body   []byte
}

// Reply makes the gateway's own response. contentType may be empty.
func (c *Client) Reply(status int, contentType string, body []byte) *Reply {
	c.record.Status = status
	if contentType != "" {
		c.Header["Content-Type"] = []string{contentType}
	}
	return &Reply{Status: status, Header: c.Header, Body: body}
}

// ReplyJSON makes the gateway's own response of status 200. It fails if v can't be encoded.
func (c *Client) ReplyJSON(v any) (*Reply, error) {
	text, err := json.MarshalIndent(v, "", " ")
	if err != nil {
		return nil, fmt.Errorf("encode the response: %w", err)
	}
	return c.Reply(http.StatusOK, "application/json", append(text, '\n')), nil
}

// ReplyRecorder is an http.ResponseWriter that turns a handler's response into a Reply.
type ReplyRecorder struct{ Reply Reply }

func (w *ReplyRecorder) Header() http.Header { return w.Reply.Header }

func (w *ReplyRecorder) WriteHeader(status int) { w.Reply.Status = status }

func (w *ReplyRecorder) Write(b []byte) (int, error) {
	w.Reply.Body = append(w.Reply.Body, b...)
	return len(b), nil
}
