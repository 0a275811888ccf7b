package proxy

import (
	"bytes"
	"io"
	"net/http"

	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/control"
	"kvca/proxy/internal/workers"
)

const workersPrefix = "/workers/"

var (
	workerMethods = []string{http.MethodGet, http.MethodPost, http.MethodDelete}
	oneWorker     = &endpoint{path: workersPrefix + "{id}", methods: workerMethods, operator: true, local: (*exchange).serveWorkerRoute}
)

func init() {
	for _, path := range workers.Paths {
		endpoints[path] = &endpoint{path: path, methods: workerMethods, operator: true, local: (*exchange).serveWorkerRoute}
	}
	for path, command := range control.Commands {
		endpoints[path] = &endpoint{path: path, methods: post, operator: true, command: &command, local: (*exchange).serveCommand}
	}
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

// serveWorkerRoute passes the request to the admin API, which changes the fleet on all nodes.
func (x *exchange) serveWorkerRoute() error {
	admin, c := x.p.admin.Load(), &x.client
	if admin == nil {
		return apierror.Unavailable("starting", "The gateway's admin API is not open yet. Try again shortly.")
	}
	if err := x.readBody(); err != nil {
		return err
	}
	r := c.r.WithContext(c.r.Context())
	r.Body = io.NopCloser(bytes.NewReader(x.body.data))
	c.status, c.started = http.StatusOK, true
	(*admin).ServeHTTP(statusRecorder{c.w, &c.status}, r)
	return nil
}

// statusRecorder notes the status that another handler answers with.
type statusRecorder struct {
	http.ResponseWriter
	status *int
}

func (w statusRecorder) WriteHeader(status int) {
	*w.status = status
	w.ResponseWriter.WriteHeader(status)
}
