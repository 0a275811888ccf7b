package discovery

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"strings"
	"time"

	"kvca/internal/filewatch"
	"kvca/internal/pemtext"
	"kvca/internal/timing"
)

const (
	accountFolder = "/var/run/secrets/kubernetes.io/serviceaccount/"

	apiTimeout    = 15 * time.Second // for a page, and for a watch to begin
	watchDuration = 5 * time.Minute  // the API ends a watch after that
	watchSlack    = 30 * time.Second
	pageItems     = 100
	maxPages      = 2 * maxPods / pageItems // a page may be short
	maxPageBytes  = 8 << 20
	maxEventBytes = 4 << 20
	maxErrorBytes = 64 << 10
)

// apiKeepAlive detects a vanished API server within 45 s during a quiet watch.
var apiKeepAlive = net.KeepAliveConfig{Enable: true, Idle: 15 * time.Second, Interval: 10 * time.Second, Count: 3}

// Kubernetes locates the API server and the credentials. Empty fields default to a pod's.
type Kubernetes struct {
	// API is its base URL. Default: https, at KUBERNETES_SERVICE_HOST and _PORT.
	API string
	// TokenFile, CAFile and NamespaceFile are the service account's.
	TokenFile, CAFile, NamespaceFile string

	dial func(ctx context.Context, network, address string) (net.Conn, error) // set by tests
}

func (k Kubernetes) withDefaults() Kubernetes {
	k.TokenFile = cmp.Or(k.TokenFile, accountFolder+"token")
	k.CAFile = cmp.Or(k.CAFile, accountFolder+"ca.crt")
	k.NamespaceFile = cmp.Or(k.NamespaceFile, accountFolder+"namespace")
	return k
}

// errGone says that the API has forgotten a resourceVersion: list again.
var errGone = errors.New("the resource version is gone")

// kubeClient is a Kubernetes API client for one goroutine.
type kubeClient struct {
	Kubernetes
	transport *http.Transport
	ca        []byte // what the transport trusts
}

func (a *kubeClient) close() {
	if a.transport != nil {
		a.transport.CloseIdleConnections()
	}
}

// namespace is the pod's own.
func (a *kubeClient) namespace() (string, error) {
	text, err := filewatch.Read(a.NamespaceFile, maxKeyBytes)
	if err != nil {
		return "", fmt.Errorf("not in a pod (%w): name the namespace, as in k8s://NAMESPACE/SERVICE", err)
	}
	name := strings.TrimSpace(string(text))
	if !isKubeName(name) {
		return "", fmt.Errorf("%s contains no valid namespace: %.80q", a.NamespaceFile, name)
	}
	return name, nil
}

func (a *kubeClient) base() (string, error) {
	if a.API != "" {
		return strings.TrimRight(a.API, "/"), nil
	}
	host, port := os.Getenv("KUBERNETES_SERVICE_HOST"), os.Getenv("KUBERNETES_SERVICE_PORT")
	if host == "" || port == "" {
		return "", errors.New("KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT are not set: run in a pod with a service account; a kubeconfig is not read")
	}
	return "https://" + net.JoinHostPort(host, port), nil
}

// connect creates the transport, and replaces it when the CA changes.
func (a *kubeClient) connect(base string) error {
	var ca []byte
	if strings.HasPrefix(base, "https:") {
		var err error
		if ca, err = filewatch.Read(a.CAFile, maxFileBytes); err != nil {
			return fmt.Errorf("read the API's CA: %w", err)
		}
	}
	if a.transport != nil && bytes.Equal(ca, a.ca) {
		return nil
	}
	a.close()
	a.transport = &http.Transport{
		DialContext: a.dial, TLSHandshakeTimeout: apiTimeout, ResponseHeaderTimeout: apiTimeout,
		MaxResponseHeaderBytes: maxErrorBytes, IdleConnTimeout: time.Minute,
	}
	if a.dial == nil {
		a.transport.DialContext = (&net.Dialer{Timeout: apiTimeout, KeepAliveConfig: apiKeepAlive}).DialContext
	}
	if ca != nil {
		roots, err := pemtext.Authorities(ca)
		if err != nil {
			a.transport = nil
			return fmt.Errorf("%s %w", a.CAFile, err)
		}
		a.transport.TLSClientConfig = &tls.Config{MinVersion: tls.VersionTLS12, RootCAs: roots}
	}
	a.ca = ca
	return nil
}

// collection is the objects of one kind that have certain labels.
type collection struct {
	path, selector string
	fields         string        // a field selector, or ""
	maxObjects     int           // a list with more is rejected
	watchFor       time.Duration // the API ends a watch after that
	// what and rights are for errors: the objects' name, and the permissions that a service account
	// needs to read them.
	what, rights string
}

func (c collection) target(query url.Values) string {
	query.Set("labelSelector", c.selector)
	if c.fields != "" {
		query.Set("fieldSelector", c.fields)
	}
	return c.path + "?" + query.Encode()
}

// request gets a path of the API. It rereads the rotating token and sends it only over TLS. It
// follows no redirects, which would leak the token.
func (a *kubeClient) request(ctx context.Context, rights, path, accept string) (io.ReadCloser, error) {
	base, err := a.base()
	if err == nil {
		err = a.connect(base)
	}
	if err != nil {
		return nil, err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, base+path, nil)
	if err != nil {
		return nil, err
	}
	req.Header.Set("Accept", accept)
	req.Header.Set("User-Agent", "kvca")
	if strings.HasPrefix(base, "https:") {
		token, err := ReadKey(a.TokenFile)
		if err != nil {
			return nil, fmt.Errorf("read the service account's token: %w", err)
		}
		req.Header.Set("Authorization", "Bearer "+token)
	}
	resp, err := a.transport.RoundTrip(req)
	if errors.As(err, new(*tls.CertificateVerificationError)) {
		return nil, err
	}
	if err != nil {
		return nil, unreachableError{err}
	}
	if resp.StatusCode != http.StatusOK {
		defer resp.Body.Close()
		return nil, statusError(resp, rights)
	}
	return resp.Body, nil
}

// apiStatus is an error as the API writes it.
type apiStatus struct {
	Code    int    `json:"code"`
	Reason  string `json:"reason"`
	Message string `json:"message"`
}

// deniedError says that the service account lacks a permission.
type deniedError struct{ error }

// notFoundError says that there is no such object, or no such kind.
type notFoundError struct{ error }

func statusError(resp *http.Response, rights string) error {
	var status apiStatus
	text, _ := io.ReadAll(io.LimitReader(resp.Body, maxErrorBytes)) // the message is optional
	_ = json.Unmarshal(text, &status)
	switch resp.StatusCode {
	case http.StatusGone:
		return errGone
	case http.StatusUnauthorized, http.StatusForbidden:
		return deniedError{fmt.Errorf("the Kubernetes API returned %d (%.300s): give the pod's service account %s", resp.StatusCode, status.Message, rights)}
	}
	err := fmt.Errorf("the Kubernetes API returned %d (%.300s): want 200", resp.StatusCode, status.Message)
	if resp.StatusCode == http.StatusNotFound {
		return notFoundError{err}
	}
	if resp.StatusCode == http.StatusTooManyRequests || resp.StatusCode >= http.StatusInternalServerError {
		return unreachableError{err}
	}
	return err
}

// list returns all of a collection's objects and their resourceVersion.
func (a *kubeClient) list(ctx context.Context, c collection) (map[string]*endpointSlice, string, error) {
	all := make(map[string]*endpointSlice)
	path := c.target(url.Values{"limit": {strconv.Itoa(pageItems)}})
	version, err := a.listPages(ctx, c.rights, path, "application/json", func(s *endpointSlice) error {
		if all[s.Metadata.Name] = s; len(all) > c.maxObjects {
			return fmt.Errorf("there are more than %d", c.maxObjects)
		}
		return nil
	})
	if err == nil && version == "" {
		err = errors.New("the response has no resourceVersion")
	}
	if err != nil {
		return nil, "", fmt.Errorf("list %s: %w", c.what, err)
	}
	return all, version, nil
}

// listPage is one page of a list.
type listPage struct {
	Metadata objectMeta      `json:"metadata"`
	Items    []endpointSlice `json:"items"`
}

// listPages passes each item of a list to take, and returns the list's resourceVersion. path must
// have a query.
func (a *kubeClient) listPages(ctx context.Context, rights, path, accept string, take func(*endpointSlice) error) (string, error) {
	next := path
	for range maxPages {
		var page listPage
		err := a.readPage(ctx, rights, next, accept, &page)
		for i := 0; i < len(page.Items) && err == nil; i++ {
			err = take(&page.Items[i])
		}
		if err != nil || page.Metadata.Continue == "" {
			return page.Metadata.ResourceVersion, err
		}
		next = path + "&continue=" + url.QueryEscape(page.Metadata.Continue)
	}
	return "", fmt.Errorf("more than %d pages", maxPages)
}

func (a *kubeClient) readPage(ctx context.Context, rights, path, accept string, into any) error {
	ctx, cancel := context.WithTimeout(ctx, apiTimeout)
	defer cancel()
	body, err := a.request(ctx, rights, path, accept)
	if err != nil {
		return err
	}
	defer body.Close()
	text, err := io.ReadAll(io.LimitReader(body, maxPageBytes+1))
	if len(text) > maxPageBytes {
		return fmt.Errorf("a page of more than %d bytes", maxPageBytes)
	}
	if err != nil {
		return unreachableError{err}
	}
	return json.Unmarshal(text, into)
}

// event is a decoded watch event.
type event struct {
	Type  string
	slice endpointSlice // a bookmark has only the version
}

// watch passes each event after version to take. It returns nil when the server ends the watch.
func (a *kubeClient) watch(ctx context.Context, c collection, version string, take func(*event) error) error {
	ctx, cancel := context.WithTimeout(ctx, c.watchFor+watchSlack)
	defer cancel()
	body, err := a.request(ctx, c.rights, c.target(url.Values{
		"watch": {"1"}, "allowWatchBookmarks": {"true"}, "resourceVersion": {version},
		"timeoutSeconds": {strconv.Itoa(int(timing.Jitter(c.watchFor).Seconds()))},
	}), "application/json")
	if err == nil {
		defer body.Close()
		err = readEvents(body, take)
	}
	if err != nil {
		return fmt.Errorf("watch %s: %w", c.what, err)
	}
	return nil
}

// readEvents reads a watch's events to its end.
func readEvents(r io.Reader, take func(*event) error) error {
	limit := &eventLimiter{r: r, left: maxEventBytes}
	d := json.NewDecoder(limit)
	for {
		var raw struct {
			Type   string          `json:"type"`
			Object json.RawMessage `json:"object"`
		}
		if err := d.Decode(&raw); err == io.EOF {
			return nil
		} else if err != nil {
			return err
		}
		e, err := readEvent(raw.Type, raw.Object)
		if err == nil {
			err = take(e)
		}
		if err != nil {
			return err
		}
		limit.left = maxEventBytes
	}
}

func readEvent(kind string, object []byte) (*event, error) {
	if kind == "ERROR" {
		var status apiStatus
		if err := json.Unmarshal(object, &status); err != nil {
			return nil, fmt.Errorf("read an error event: %w", err)
		}
		if status.Code == http.StatusGone || status.Reason == "Expired" || status.Reason == "Gone" {
			return nil, errGone
		}
		return nil, fmt.Errorf("the API ended it with %d: %.300s", status.Code, status.Message)
	}
	e := &event{Type: kind}
	if err := json.Unmarshal(object, &e.slice); err != nil {
		return nil, fmt.Errorf("read a slice: %w", err)
	}
	if e.slice.Metadata.Name == "" && kind != "BOOKMARK" {
		return nil, errors.New("a slice without a name")
	}
	return e, nil
}

// eventLimiter fails once a single event exceeds maxEventBytes.
type eventLimiter struct {
	r    io.Reader
	left int
}

func (l *eventLimiter) Read(b []byte) (int, error) {
	if l.left <= 0 {
		return 0, fmt.Errorf("an event of more than %d bytes", maxEventBytes)
	}
	n, err := l.r.Read(b[:min(len(b), l.left)])
	l.left -= n
	return n, err
}
