package load

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"sync"
	"time"
)

// Closed is a closed loop: every client sends its next request as soon as it has the previous
// response.
type Closed struct {
	// Addrs are the gateways' hosts and ports. Each request goes to one of them at random.
	Addrs []string
	// Connections is the number of clients. Each keeps a connection to every gateway.
	Connections int
	Requests    Requests
	// Rate is the total requests per second, evenly spaced, provided that the responses come in
	// time. 0 means as fast as possible.
	Rate float64
	// Duration is when the loop stops sending. Requests in flight are finished.
	Duration time.Duration
	// Timeout bounds one request.
	Timeout time.Duration
}

// Result holds the measurements of a loop.
type Result struct {
	OK, Failed int64
	// Limited counts the failed requests that got status 429.
	Limited int64
	Elapsed time.Duration
	// Latency covers the successful requests.
	Latency Histogram
	// Err is the first failure.
	Err error
}

// pauseAfterFailure is how long a connection waits after a failure, so that a gateway that rejects
// everything is not hammered.
const pauseAfterFailure = 5 * time.Millisecond

// Run returns when the duration is over, the requests are used up, or ctx ends.
func (l Closed) Run(ctx context.Context) *Result {
	ctx, cancel := context.WithTimeout(ctx, l.Duration)
	defer cancel()
	results := make([]Result, l.Connections)
	began := time.Now()
	var running sync.WaitGroup
	for i := range results {
		running.Go(func() { l.runClient(ctx, began, i, &results[i]) })
	}
	running.Wait()
	total := &Result{Elapsed: time.Since(began)}
	for i := range results {
		total.Merge(&results[i])
	}
	return total
}

// Start runs the loop in the background. stop ends it and waits; further calls return the same
// result.
func (l Closed) Start(ctx context.Context) (stop func() *Result) {
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan *Result, 1)
	go func() { done <- l.Run(ctx) }()
	return sync.OnceValue(func() *Result {
		cancel()
		return <-done
	})
}

func (l Closed) runClient(ctx context.Context, began time.Time, client int, res *Result) {
	conns := make([]*conn, len(l.Addrs))
	for i, addr := range l.Addrs {
		conns[i] = newConn(addr, l.Timeout)
		defer conns[i].close()
	}
	next := l.Requests()
	for n := client; ; n += l.Connections {
		if l.Rate > 0 {
			due := began.Add(time.Duration(float64(n) / l.Rate * float64(time.Second)))
			_ = Sleep(ctx, time.Until(due)) // ctx is checked below
			if due.Sub(began) > l.Duration {
				return // on a busy machine, ctx ends late
			}
		}
		if ctx.Err() != nil {
			return
		}
		request := next()
		if request == nil {
			return
		}
		res.send(conns[rand.IntN(len(conns))], request)
	}
}

// send sends a request and records the outcome.
func (r *Result) send(c *conn, request []byte) {
	began := time.Now()
	reply, err := c.do(request)
	if err = check(reply, err); err == nil {
		r.OK++
		r.Latency.Add(time.Since(began))
		return
	}
	r.Failed++
	r.Err = cmp.Or(r.Err, err)
	if reply.Status == http.StatusTooManyRequests {
		r.Limited++
	}
	time.Sleep(pauseAfterFailure)
}

// check returns err, or an error if the status isn't 200.
func check(reply Reply, err error) error {
	if err == nil && reply.Status != 200 {
		return fmt.Errorf("status %d: %.200s", reply.Status, reply.Body)
	}
	return err
}

// Rate is the successful requests per second.
func (r *Result) Rate() float64 { return float64(r.OK) / r.Elapsed.Seconds() }

// Merge adds the result of another loop that ran at the same time.
func (r *Result) Merge(o *Result) {
	r.OK += o.OK
	r.Failed += o.Failed
	r.Limited += o.Limited
	r.Elapsed = max(r.Elapsed, o.Elapsed)
	r.Latency.Merge(&o.Latency)
	r.Err = cmp.Or(r.Err, o.Err)
}
