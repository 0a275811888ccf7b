//go:build linux

package lab

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"syscall"
	"time"
)

const (
	requestTimeout = 5 * time.Minute
	maxLoadTime    = 20 * time.Minute
	maxAnswerBytes = 1 << 20
	// tokenTime is how long the engines take for one token.
	tokenTime = 250 * time.Millisecond
)

// newConnections opens a connection for each request, so net/http repeats none.
var newConnections = &http.Transport{DisableKeepAlives: true}

// Traffic describes chat requests to the gateways. Every second one is streamed.
type Traffic struct {
	// Service is SERVICE.NAMESPACE. Its ready endpoints get the requests in turn, at port 8080.
	Service string
	// Key is the tenant's API key, or empty.
	Key string
	// Interval is the time between requests, and AnswerTime how long an engine takes for one.
	Interval, AnswerTime time.Duration
	// SkipClosedPorts tries the next endpoint after a refused connection, as an ingress does. No
	// request that was sent is repeated.
	SkipClosedPorts bool
}

// Result counts the requests of a Load.
type Result struct {
	Sent, ClosedPorts int
	// Failures has an error for each request without status 200 and a whole answer.
	Failures []error
	// Longest is the time of the slowest request.
	Longest time.Duration
}

// Load is running Traffic.
type Load struct {
	traffic Traffic
	stop    context.CancelFunc
	work    sync.WaitGroup

	mu     sync.Mutex
	result Result
	served map[string]int // by address
}

// StartLoad sends requests until Finish is called, for 20 minutes at most.
func (l *Lab) StartLoad(traffic Traffic) *Load {
	ctx, stop := context.WithTimeout(context.Background(), maxLoadTime)
	load := &Load{traffic: traffic, stop: stop, served: make(map[string]int)}
	load.work.Go(func() {
		for n := 0; ctx.Err() == nil; n++ {
			load.work.Go(func() { load.request(n, l.Endpoints(traffic.Service)) })
			sleep(ctx, traffic.Interval)
		}
	})
	return load
}

// Finish stops sending and waits for the open requests, for five minutes at most.
func (l *Load) Finish() Result {
	l.stop()
	l.work.Wait()
	return l.result
}

// Served counts the whole answers from the gateway at an address so far.
func (l *Load) Served(address string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.served[address]
}

func (l *Load) request(n int, endpoints []string) {
	began := time.Now()
	err := errors.New("the service has no ready endpoint")
	address := ""
	closed := 0
	for ; closed < len(endpoints); closed++ {
		address = endpoints[(n/2+closed)%len(endpoints)] // each gets a streamed and a whole answer in turn
		err = l.chat(address, n)
		if !l.traffic.SkipClosedPorts || !errors.Is(err, syscall.ECONNREFUSED) {
			break
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.result.Sent++
	l.result.ClosedPorts += closed
	l.result.Longest = max(l.result.Longest, time.Since(began))
	if err != nil {
		l.result.Failures = append(l.result.Failures, fmt.Errorf("%s at %s: %w", began.Format(time.TimeOnly), address, err))
		return
	}
	l.served[address]++
}

func (l *Load) chat(address string, n int) error {
	prompt := strings.Repeat(fmt.Sprintf("Topic %d. ", n%17), 200)
	body := fmt.Sprintf(`{"model":"llama","stream":%t,"max_tokens":%d,"messages":[{"role":"user","content":%q}]}`, n%2 == 0, l.traffic.AnswerTime/tokenTime, prompt)
	request, err := http.NewRequest(http.MethodPost, "http://"+address+":8080/v1/chat/completions", strings.NewReader(body))
	if err != nil {
		return err
	}
	request.Header.Set("Content-Type", "application/json")
	if l.traffic.Key != "" {
		request.Header.Set("Authorization", "Bearer "+l.traffic.Key)
	}
	client := http.Client{Transport: newConnections, Timeout: requestTimeout}
	answer, err := client.Do(request)
	if err != nil {
		return err
	}
	defer answer.Body.Close()
	text, err := io.ReadAll(io.LimitReader(answer.Body, maxAnswerBytes))
	if answer.StatusCode != http.StatusOK || !bytes.Contains(text, []byte(`"finish_reason":"length"`)) {
		return fmt.Errorf("status %d, and an answer that ends with %q", answer.StatusCode, text[max(len(text)-300, 0):])
	}
	return err
}
