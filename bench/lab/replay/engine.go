package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/net/websocket"
)

// maxBodyBytes bounds what the engines and the client read of one body.
const maxBodyBytes = 1 << 20

// newEngine starts an HTTP server that shows the dialect's pages, and passes all other requests to serve.
func newEngine(d *dialect, serve http.HandlerFunc) *server {
	s := &server{}
	s.Server = httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		page, isPage := d.pages[r.URL.Path]
		if d.hasSlots && r.URL.Path == "/slots" {
			page, isPage = s.slots.page(), true
		}
		text, isText := page.(string)
		switch {
		case r.Method == http.MethodPost || r.URL.Path == realtime.path:
			serve(w, r)
		case !isPage:
			http.NotFound(w, r)
		case isText:
			fmt.Fprint(w, text)
		default:
			jsonResponse(http.StatusOK, page).write(w)
		}
	}))
	s.Config.Protocols = new(http.Protocols)
	s.Config.Protocols.SetHTTP1(true)
	s.Config.Protocols.SetUnencryptedHTTP2(true)
	s.Start()
	return s
}

// server is one scripted engine.
type server struct {
	*httptest.Server
	slots slots
}

// write ignores errors: the client's record shows a response that did not arrive.
func (r response) write(w http.ResponseWriter) {
	maps.Copy(w.Header(), r.header)
	switch {
	case r.endsByClosing:
		w.Header().Set("Transfer-Encoding", "identity") // net/http then closes the connection after the body
	case len(r.parts) == 1:
		w.Header().Set("Content-Length", strconv.Itoa(len(r.parts[0])))
	}
	w.WriteHeader(r.status)
	for _, part := range r.parts {
		_, _ = io.WriteString(w, part)
		_ = http.NewResponseController(w).Flush()
	}
}

// script makes engines respond to one exchange at a time, and records what they receive.
type script struct {
	mu       sync.Mutex
	exchange *exchange
	attempts int
	received record // of the last attempt
}

// play sends one exchange, and records what the client and the engines receive.
func (s *script) play(ctx context.Context, c *client, x *exchange) (record, error) {
	s.mu.Lock()
	s.exchange = x
	s.attempts = 0
	s.received = nil
	s.mu.Unlock()
	r, err := c.send(ctx, x)
	if err != nil {
		return nil, fmt.Errorf("send [%v]: %w", x, err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.Copy(r, s.received)
	r["engine.attempts"] = strconv.Itoa(s.attempts)
	return r, nil
}

// receive records an attempt, and returns its exchange and its number.
func (s *script) receive(r *http.Request, body []byte) (*exchange, int) {
	received := record{"engine.request": r.Method + " " + r.URL.RequestURI()}
	received.addHeader("engine.header.", r.Header)
	received.addRequestBody(body)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.attempts++
	s.received = received
	return s.exchange, s.attempts
}

func (s *script) serve(w http.ResponseWriter, r *http.Request) {
	if r.URL.Path == realtime.path {
		websocket.Server{Handler: s.serveSocket}.ServeHTTP(w, r)
		return
	}
	body, err := io.ReadAll(io.LimitReader(r.Body, maxBodyBytes))
	if err != nil {
		return
	}
	x, attempt := s.receive(r, body)
	respond(x, attempt, parseFields(body)).write(w)
}

func (s *script) serveSocket(socket *websocket.Conn) {
	_ = socket.SetDeadline(exchangeDeadline()) // a closed socket fails below
	var message []byte
	if websocket.Message.Receive(socket, &message) != nil {
		return
	}
	x, _ := s.receive(socket.Request(), message)
	for _, event := range x.documents(false) {
		_ = websocket.Message.Send(socket, string(encode(event))) // the client's record shows a loss
	}
}

// parseFields returns the top-level fields of a JSON body, or nil for another body.
func parseFields(body []byte) (fields map[string]json.RawMessage) {
	_ = json.Unmarshal(bytes.TrimPrefix(body, []byte(byteOrderMark)), &fields)
	return fields
}

// providerFields are the fields of these scripts that OpenAI's API knows.
var providerFields = strings.Fields("model messages input max_tokens stream stream_options tools temperature seed stop n user service_tier")

func respond(x *exchange, attempt int, fields map[string]json.RawMessage) response {
	if x.has(fullQueue) && attempt == 1 {
		return errorResponse(http.StatusServiceUnavailable, "server_error", "The server is overloaded.")
	}
	if x.setup.dialect.isProvider {
		for _, name := range slices.Sorted(maps.Keys(fields)) {
			if !slices.Contains(providerFields, name) {
				return errorResponse(http.StatusBadRequest, "invalid_request_error", "Unknown parameter: '"+name+"'.")
			}
		}
	}
	var options struct {
		IncludeUsage bool `json:"include_usage"`
	}
	_ = json.Unmarshal(fields["stream_options"], &options) // most requests have none
	return x.response(options.IncludeUsage)
}
