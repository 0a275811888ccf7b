package proxy

import (
	"encoding/json"
	"fmt"
	"net/http"
)

// localReply is a whole answer that the gateway gives itself.
type localReply struct {
	Status int
	Header http.Header
	Body   []byte
}

// reply makes the gateway's own answer. contentType may be empty.
func (c *client) reply(status int, contentType string, body []byte) *localReply {
	c.record.Status = status
	if contentType != "" {
		c.header["Content-Type"] = []string{contentType}
	}
	return &localReply{Status: status, Header: c.header, Body: body}
}

// replyJSON makes the gateway's own answer of status 200. It fails if v can't be encoded.
func (c *client) replyJSON(v any) (*localReply, error) {
	text, err := json.MarshalIndent(v, "", " ")
	if err != nil {
		return nil, fmt.Errorf("encode the answer: %w", err)
	}
	return c.reply(http.StatusOK, "application/json", append(text, '\n')), nil
}

// replyRecorder is an http.ResponseWriter that turns a handler's answer into a localReply.
type replyRecorder struct{ reply localReply }

func (w *replyRecorder) Header() http.Header { return w.reply.Header }

func (w *replyRecorder) WriteHeader(status int) { w.reply.Status = status }

func (w *replyRecorder) Write(b []byte) (int, error) {
	w.reply.Body = append(w.reply.Body, b...)
	return len(b), nil
}
