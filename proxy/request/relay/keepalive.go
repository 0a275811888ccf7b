package relay

import (
	"net/http"
	"strings"
	"sync"
	"time"

	"kvca/proxy/request/booking"
	"kvca/proxy/request/intake"
)

// emptyLines is one keep-alive. A comment would break readers that trim each piece which they
// receive, as vLLM's load tool does. With two lines, readers that split a stream at empty lines
// stay in sync.
var emptyLines = []byte("\n\n")

// commentLine is one keep-alive for OpenAI's Go SDK, which before 3.43 fails at an empty line
// without data.
var commentLine = []byte(": waiting\n")

// keepaliveFor returns the form that a client skips. A program may replace the SDK's user agent,
// but rarely its other headers.
func keepaliveFor(h http.Header) []byte {
	if h.Get("X-Stainless-Lang") == "go" || strings.HasPrefix(h.Get("User-Agent"), "OpenAI/Go") {
		return commentLine
	}
	return emptyLines
}

const (
	// maxQueueSilence bounds the time for which a stream stays silent so that the queue can reject
	// it with a status. Load balancers commonly close a connection after 60 s of silence.
	maxQueueSilence = 50 * time.Second
	// queueCheckGap is how soon such a stream gets its first keep-alive once it has left the queue.
	queueCheckGap = time.Second
)

// keepalive sends lines without data to the client of a streamed request that has had no output for
// a while, so that a load balancer in between does not consider the connection dead. Keep-alives
// commit to no backend: a request whose response has not begun can still be retried elsewhere.
//
// It writes from a goroutine of its own. While it runs, write the response only through write, or
// after pause or stop.
type keepalive struct {
	out      clientWriter
	text     []byte        // one keep-alive
	interval time.Duration // without output, until a keep-alive comes
	// The first keep-alive fixes the status, so it waits while queued has a deadline before
	// silenceEnds.
	queued      *booking.Wait
	silenceEnds time.Time

	// busy is set while one goroutine writes or changes the fields below. It is not a plain mutex,
	// since writes wait for the client, which tests in virtual time have to see.
	busy     bool
	busyMu   sync.Mutex
	released sync.Cond

	timer *time.Timer
	wrote time.Time // when the client was last sent something
	sent  bool      // a stream's status and headers were sent ahead of the response
	// paused says that no keep-alive may be sent now, because the response's own headers or the
	// rest of an event come next.
	paused  bool
	stopped bool
}

// startKeepalive begins the keep-alives.
func startKeepalive(out *clientWriter, call *intake.Call, queued *booking.Wait) *keepalive {
	k := &keepalive{out: *out, text: keepaliveFor(call.Client.Request.Header), interval: call.Config.StreamKeepalive, queued: queued}
	if call.Config.KeepaliveWaitsForQueue {
		k.silenceEnds = call.Record.Began.Add(maxQueueSilence)
	}
	k.released.L = &k.busyMu
	k.lock()
	defer k.unlock()
	k.timer = time.AfterFunc(k.interval, func() { call.Env.Guard("", k.tick) })
	return k
}

func (k *keepalive) lock() {
	k.busyMu.Lock()
	defer k.busyMu.Unlock()
	for k.busy {
		k.released.Wait()
	}
	k.busy = true
}

func (k *keepalive) unlock() {
	k.busyMu.Lock()
	defer k.busyMu.Unlock()
	k.busy = false
	k.released.Signal()
}

// tick sends a keep-alive if one is due, and schedules itself for the next. A client that does not
// read it has left, and the request's context ends with it.
func (k *keepalive) tick() {
	k.lock()
	defer k.unlock()
	if k.stopped {
		return
	}
	quiet := time.Since(k.wrote)
	switch {
	case k.paused:
		k.timer.Reset(k.interval)
	case quiet < k.interval:
		k.timer.Reset(k.interval - quiet)
	case k.waitsForQueue():
		k.timer.Reset(queueCheckGap)
	case k.send() == nil:
		k.timer.Reset(k.interval)
	}
}

// waitsForQueue reports whether the queue may still reject the request with a status of its own.
// The lock is held.
func (k *keepalive) waitsForQueue() bool {
	deadline, waits := k.queued.RoomDeadline()
	return waits && !k.sent && deadline.Before(k.silenceEnds) && time.Now().Before(k.silenceEnds)
}

// send sends one keep-alive, after a stream's headers if none have been sent. The lock is held.
func (k *keepalive) send() error {
	if !k.sent && k.wrote.IsZero() {
		k.sent = true
		h := k.out.w.Header()
		h["Content-Type"] = []string{"text/event-stream; charset=utf-8"}
		h["Cache-Control"] = []string{"no-cache"}
		h[nginxBufferingHeader] = []string{"no"}
		k.out.w.WriteHeader(http.StatusOK)
	}
	k.wrote = time.Now()
	return k.out.write(k.text)
}

// write sends a part of the response. whole is whether it ends with the end of an event, after
// which a keep-alive may come.
func (k *keepalive) write(b []byte, whole bool) error {
	k.lock()
	defer k.unlock()
	k.paused, k.wrote = !whole, time.Now()
	return k.out.write(b)
}

// pause holds keep-alives back until the next write, and reports whether the client has received
// any ahead of the response. The response is then an event stream with the status 200, whatever
// comes. It waits for a keep-alive that is being written. It may be called on nil.
func (k *keepalive) pause() (sent bool) {
	if k == nil {
		return false
	}
	k.lock()
	defer k.unlock()
	k.paused = true
	return k.sent
}

// stop ends the keep-alives, and reports what pause does. It may be called again, and on nil.
func (k *keepalive) stop() (sent bool) {
	if k == nil {
		return false
	}
	k.lock()
	defer k.unlock()
	k.stopped = true
	k.timer.Stop()
	return k.sent
}
