package local

import (
	"bytes"
	"io"
	"net/http"

	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/intake"
)

// serveWorkerRoute passes the request to the admin API, which changes the fleet on all nodes.
func (h *handler) serveWorkerRoute() (*intake.Reply, error) {
	if err := h.call.ReadBody(); err != nil {
		return nil, err
	}
	c := &h.call.Client
	r := c.Request.WithContext(c.Request.Context())
	r.Body = io.NopCloser(bytes.NewReader(h.call.Body.Data))
	reply, err := h.service.AskAdmin(r, c.Header)
	if err != nil {
		return nil, err
	}
	return c.Reply(reply.Status, "", reply.Body), nil
}

// AskAdmin returns the admin API's answer to a request, with its headers added to header. The error is
// a 503 while the node starts.
func (s *Service) AskAdmin(r *http.Request, header http.Header) (*intake.Reply, error) {
	admin := s.admin.Load()
	if admin == nil {
		return nil, apierror.Unavailable("starting", "The gateway's admin API is not open yet. Try again shortly.")
	}
	recorder := intake.ReplyRecorder{Reply: intake.Reply{Status: http.StatusOK, Header: header}}
	(*admin).ServeHTTP(&recorder, r)
	return &recorder.Reply, nil
}
