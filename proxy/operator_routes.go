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
	oneWorker     = &endpoint{path: workersPrefix + "{id}", methods: workerMethods, operator: true, local: (*admission).serveWorkerRoute}
)

func init() {
	for _, path := range workers.Paths {
		endpoints[path] = &endpoint{path: path, methods: workerMethods, operator: true, local: (*admission).serveWorkerRoute}
	}
	for path, command := range control.Commands {
		endpoints[path] = &endpoint{path: path, methods: post, operator: true, command: &command, local: (*admission).serveCommand}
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
func (x *admission) serveWorkerRoute() (*localReply, error) {
	admin, c := x.p.admin.Load(), &x.client
	if admin == nil {
		return nil, apierror.Unavailable("starting", "The gateway's admin API is not open yet. Try again shortly.")
	}
	if err := x.readBody(); err != nil {
		return nil, err
	}
	r := c.r.WithContext(c.r.Context())
	r.Body = io.NopCloser(bytes.NewReader(x.body.data))
	recorder := replyRecorder{localReply{Status: http.StatusOK, Header: c.header}}
	(*admin).ServeHTTP(&recorder, r)
	return c.reply(recorder.reply.Status, "", recorder.reply.Body), nil
}

// replyRecorder turns another handler's answer into a localReply.
type replyRecorder struct{ reply localReply }

func (w *replyRecorder) Header() http.Header    { return w.reply.Header }
func (w *replyRecorder) WriteHeader(status int) { w.reply.Status = status }

func (w *replyRecorder) Write(b []byte) (int, error) {
	w.reply.Body = append(w.reply.Body, b...)
	return len(b), nil
}
