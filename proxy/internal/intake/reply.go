package intake

import (
	"encoding/json"
	"fmt"
	"net/http"
)

// Reply is a whole answer that the gateway gives itself.
type Reply struct {
	Status int
	Header http.Header
	Body   []byte
}

// Reply makes the gateway's own answer. contentType may be empty.
func (c *Client) Reply(status int, contentType string, body []byte) *Reply {
	c.record.Status = status
	if contentType != "" {
		c.Header["Content-Type"] = []string{contentType}
	}
	return &Reply{Status: status, Header: c.Header, Body: body}
}

// ReplyJSON makes the gateway's own answer of status 200. It fails if v can't be encoded.
func (c *Client) ReplyJSON(v any) (*Reply, error) {
	text, err := json.MarshalIndent(v, "", " ")
	if err != nil {
		return nil, fmt.Errorf("encode the answer: %w", err)
	}
	return c.Reply(http.StatusOK, "application/json", append(text, '\n')), nil
}

// ReplyRecorder is an http.ResponseWriter that turns a handler's answer into a Reply.
type ReplyRecorder struct{ Reply Reply }

func (w *ReplyRecorder) Header() http.Header { return w.Reply.Header }

func (w *ReplyRecorder) WriteHeader(status int) { w.Reply.Status = status }

func (w *ReplyRecorder) Write(b []byte) (int, error) {
	w.Reply.Body = append(w.Reply.Body, b...)
	return len(b), nil
}
