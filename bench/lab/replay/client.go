package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"

	"golang.org/x/net/websocket"
)

// exchangeTimeout is far above the milliseconds that an exchange takes, so that a busy machine does not reach it.
const exchangeTimeout = 30 * time.Second

func exchangeDeadline() time.Time { return time.Now().Add(exchangeTimeout) }

// client sends exchanges to a gateway, or straight to an engine.
type client struct {
	url          string
	http1, http2 *http.Transport
}

func newClient(url string) *client {
	http2 := &http.Transport{DisableCompression: true, Protocols: new(http.Protocols)}
	http2.Protocols.SetUnencryptedHTTP2(true)
	return &client{url: url, http1: &http.Transport{DisableCompression: true, ExpectContinueTimeout: exchangeTimeout}, http2: http2}
}

func (c *client) close() {
	c.http1.CloseIdleConnections()
	c.http2.CloseIdleConnections()
}

// send records what the client receives. It returns an error only if no response begins.
func (c *client) send(ctx context.Context, x *exchange) (record, error) {
	ctx, cancel := context.WithTimeout(ctx, exchangeTimeout)
	defer cancel()
	if x.api.isSocket {
		return c.sendOverSocket(ctx, x)
	}
	sent := x.request()
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, c.url+x.api.path, bytes.NewReader(sent.body))
	if err != nil {
		return nil, err
	}
	r.Header = sent.header
	if sent.isChunked {
		r.ContentLength = -1
	}
	transport := c.http1
	if sent.isHTTP2 {
		transport = c.http2
	}
	got, err := transport.RoundTrip(r)
	if err != nil {
		return nil, err
	}
	defer got.Body.Close()
	body, err := io.ReadAll(io.LimitReader(got.Body, maxBodyBytes))
	received := record{"client.status": strconv.Itoa(got.StatusCode), "client.body": maskRandom(string(body)), "client.end": endOf(err)}
	received.addHeader("client.header.", got.Header)
	return received, nil
}

func (c *client) sendOverSocket(ctx context.Context, x *exchange) (record, error) {
	sent := x.request()
	config, err := websocket.NewConfig(fmt.Sprintf("ws%s%s?model=%s", strings.TrimPrefix(c.url, "http"), x.api.path, x.setup.dialect.model), c.url)
	if err != nil {
		return nil, err
	}
	config.Header = sent.header
	socket, err := config.DialContext(ctx)
	if err != nil {
		return nil, err
	}
	defer socket.Close()
	_ = socket.SetDeadline(exchangeDeadline()) // a closed socket fails below
	if err := websocket.Message.Send(socket, string(sent.body)); err != nil {
		return nil, err
	}
	body, err := io.ReadAll(io.LimitReader(socket, maxBodyBytes))
	return record{"client.body": string(body), "client.end": endOf(err)}, nil
}

func endOf(readErr error) string {
	switch {
	case readErr == nil:
		return "complete"
	case errors.Is(readErr, context.DeadlineExceeded):
		return "timed out"
	}
	return "disconnected"
}
