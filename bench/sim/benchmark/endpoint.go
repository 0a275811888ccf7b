package benchmark

import (
	"net"
	"net/http"
	"strings"
	"time"

	"kvca/proxy/backend"
)

// Endpoint is a server that accepts chat requests: an engine, a node or a balancer.
type Endpoint struct {
	Name string
	// URLs are base addresses without /v1, at least one. Each request goes to a random one.
	URLs []string
	HTTP *http.Client
}

const (
	// MaxSessions bounds Load.Sessions.
	MaxSessions    = 4096
	connectTimeout = 5 * time.Second
	// idleTimeout is below vLLM's keep-alive timeout of 5 s, which also applies through a TCP
	// balancer.
	idleTimeout = 4 * time.Second
)

// NewSide returns the endpoint of a node or a balancer, with the URL, the key and the TLS settings
// of c. It fails if the URL is invalid or the certificates can't be read. The caller closes its
// idle connections.
func NewSide(name string, c backend.Config) (Endpoint, error) {
	c, err := c.Complete()
	if err != nil {
		return Endpoint{}, err
	}
	tlsConfig, err := c.TLS()
	if err != nil {
		return Endpoint{}, err
	}
	transport := &http.Transport{
		DialContext: (&net.Dialer{Timeout: connectTimeout}).DialContext, TLSClientConfig: tlsConfig, TLSHandshakeTimeout: connectTimeout,
		MaxIdleConnsPerHost: MaxSessions, IdleConnTimeout: idleTimeout, DisableCompression: true,
	}
	return Endpoint{
		Name: name, URLs: []string{strings.TrimSuffix(strings.TrimRight(c.URL, "/"), "/v1")},
		HTTP: &http.Client{Transport: keyedTransport{transport, c.APIKey}, CheckRedirect: refuseRedirect},
	}, nil
}

// refuseRedirect keeps the load and the API key from going to an address that the user has not
// specified.
func refuseRedirect(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }

// keyedTransport adds a bearer token, unless key is empty.
type keyedTransport struct {
	*http.Transport
	key string
}

func (t keyedTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	if t.key != "" {
		r = r.Clone(r.Context())
		r.Header.Set("Authorization", "Bearer "+t.key)
	}
	return t.Transport.RoundTrip(r)
}

// withHeader returns a client that adds a header to each request, and shares the connections of c.
func withHeader(c http.Client, name, value string) *http.Client {
	c.Transport = headerTransport{c.Transport, name, value}
	return &c
}

// headerTransport sets one header.
type headerTransport struct {
	next        http.RoundTripper
	name, value string
}

func (t headerTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.Header.Set(t.name, t.value)
	return t.next.RoundTrip(r)
}
