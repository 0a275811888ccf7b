package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"time"

	"kvca/bench/testbed"
	"kvca/proxy/timing"
)

const (
	// requestLimit bounds a node's start, and each request to it.
	requestLimit = 30 * time.Second
	// maxAnswerBytes bounds what is read of an answer. The longest is a scrape.
	maxAnswerBytes = 4 << 20
)

// node is a running program on loopback. Its one backend answers 200 to everything, so a 404 or 405
// is always the gateway's own.
type node struct {
	clientURL string
	adminURL  string
	// stop kills the process and waits for it.
	stop func()
}

// startNode returns a node that is ready, or an error with the node's log.
func startNode(ctx context.Context, program string) (*node, error) {
	backend := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_, _ = io.WriteString(w, `{"data":[{"id":"m"}]}`)
	}))
	places, err := testbed.LocalPlaces(1)
	if err != nil {
		backend.Close()
		return nil, err
	}
	p := places[0]
	var log bytes.Buffer
	cmd := programCommand(ctx, program, "serve", "--listen", p.Client, "--admin", p.Admin,
		"--gossip", p.Gossip, "--link", p.Link, "--backend", "b="+backend.URL)
	cmd.Stderr = &log
	if err := cmd.Start(); err != nil {
		backend.Close()
		return nil, fmt.Errorf("start %s: %w", program, err)
	}
	n := &node{clientURL: "http://" + p.Client, adminURL: "http://" + p.Admin}
	n.stop = func() {
		_ = cmd.Process.Kill() // it may have exited
		_ = cmd.Wait()         // reports the kill
		backend.Close()
	}
	if !n.awaitReady(ctx) {
		n.stop()
		return nil, fmt.Errorf("%s is not ready after %v; its log:\n%s", program, requestLimit, &log)
	}
	return n, nil
}

// awaitReady reports whether /readyz answers 200 within requestLimit.
func (n *node) awaitReady(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, requestLimit)
	defer cancel()
	for ctx.Err() == nil {
		status, _, err := send(ctx, http.MethodGet, n.adminURL+"/readyz", "")
		if err == nil && status == http.StatusOK {
			return true
		}
		timing.Sleep(ctx, 50*time.Millisecond)
	}
	return false
}

// send returns the answer to a request with a JSON body, which may be empty.
func send(ctx context.Context, method, url, body string) (status int, answer string, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestLimit)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	if err != nil {
		return 0, "", err
	}
	request.Header.Set("Content-Type", "application/json")
	response, err := http.DefaultTransport.RoundTrip(request) // follows no redirect
	if err != nil {
		return 0, "", fmt.Errorf("%s %s: %w", method, url, err)
	}
	defer response.Body.Close()
	text, err := io.ReadAll(io.LimitReader(response.Body, maxAnswerBytes))
	return response.StatusCode, string(text), err
}
