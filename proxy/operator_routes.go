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
	if err := x.readBody(); err != nil {
		return nil, err
	}
	c := &x.client
	r := c.r.WithContext(c.r.Context())
	r.Body = io.NopCloser(bytes.NewReader(x.body.data))
	reply, err := x.p.askAdmin(r, c.header)
	if err != nil {
		return nil, err
	}
	return c.reply(reply.Status, "", reply.Body), nil
}

// askAdmin returns the admin API's answer to a request, with its headers added to header. The error is
// a 503 while the node starts.
func (p *Proxy) askAdmin(r *http.Request, header http.Header) (*localReply, error) {
	admin := p.admin.Load()
	if admin == nil {
		return nil, apierror.Unavailable("starting", "The gateway's admin API is not open yet. Try again shortly.")
	}
	recorder := replyRecorder{localReply{Status: http.StatusOK, Header: header}}
	(*admin).ServeHTTP(&recorder, r)
	return &recorder.reply, nil
}

// replyRecorder turns another handler's answer into a localReply.
type replyRecorder struct{ reply localReply }

func (w *replyRecorder) Header() http.Header    { return w.reply.Header }
func (w *replyRecorder) WriteHeader(status int) { w.reply.Status = status }

func (w *replyRecorder) Write(b []byte) (int, error) {
	w.reply.Body = append(w.reply.Body, b...)
	return len(b), nil
}
