package proxy

import (
	"bytes"
	"io"
	"net/http"

	"kvca/proxy/internal/apierror"
)

// serveWorkerRoute passes the request to the admin API, which changes the fleet on all nodes.
func (h *localHandler) serveWorkerRoute() (*localReply, error) {
	if err := h.call.readBody(); err != nil {
		return nil, err
	}
	c := &h.call.client
	r := c.r.WithContext(c.r.Context())
	r.Body = io.NopCloser(bytes.NewReader(h.call.body.data))
	reply, err := h.service.askAdmin(r, c.header)
	if err != nil {
		return nil, err
	}
	return c.reply(reply.Status, "", reply.Body), nil
}

// askAdmin returns the admin API's answer to a request, with its headers added to header. The error is
// a 503 while the node starts.
func (s *localService) askAdmin(r *http.Request, header http.Header) (*localReply, error) {
	admin := s.admin.Load()
	if admin == nil {
		return nil, apierror.Unavailable("starting", "The gateway's admin API is not open yet. Try again shortly.")
	}
	recorder := replyRecorder{reply: localReply{Status: http.StatusOK, Header: header}}
	(*admin).ServeHTTP(&recorder, r)
	return &recorder.reply, nil
}
