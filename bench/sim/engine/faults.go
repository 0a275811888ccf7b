package engine

import (
	"encoding/json"
	"errors"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"

	"kvca/bench/sim/publish"
)

// faults holds the failures that a test has asked the server to inject.
type faults struct {
	mu        sync.Mutex
	mode      string
	left      int // requests still to fail; negative means all
	delay     time.Duration
	unhealthy bool
}

// The ways in which a request can be made to fail.
const (
	failNone       = ""
	failRefuse     = "refuse-before-headers" // the connection closes without a response
	failBreak      = "break-stream"          // the connection closes in the middle of the response
	failErrorEvent = "error-event"           // the stream carries an error and ends
	failHang       = "hang"                  // no response is ever sent
	failSlow       = "slow"                  // the response is delayed

	// SGLang's scheduler drops the request with these.
	failFullQueue      = "full-queue"
	failWaitingTimeout = "waiting-timeout"

	// These affect only a prefill leg, which still gets status 200.
	failTransfer = "lose-transfer" // the blocks do not reach the decode engine
	failNoParams = "no-params"     // vLLM keeps no blocks
	failEndToken = "end-token"     // the first token is an end token: vLLM keeps no blocks unless ignore_eos is set
)

var failModes = []string{
	failNone, "429", "500", "502", "503", "504", failRefuse, failBreak, failErrorEvent, failHang, failSlow,
	failTransfer, failNoParams, failEndToken, failFullQueue, failWaitingTimeout,
}

// errBroken makes a handler break the connection.
var errBroken = errors.New("connection is to break")

func (f *faults) take() (mode string, delay time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.left == 0 {
		return failNone, 0
	}
	f.left = max(f.left-1, -1)
	return f.mode, f.delay
}

// order is the body of POST /sim/fail.
type order struct {
	Mode    string `json:"mode"`
	Count   *int   `json:"count"`    // 1 by default; below 0: until further notice
	DelayMS int    `json:"delay_ms"` // for "slow"; 1,000 by default
	Of      string `json:"of"`       // "render" for the render and tokenizer endpoints; by default all other inference endpoints
}

// faultsOf returns the faults of the endpoints that order.Of selects.
func (s *Server) faultsOf(kind string) (*faults, error) {
	switch kind {
	case "":
		return &s.faults, nil
	case "render":
		return &s.textFaults, nil
	}
	return nil, badRequest("of", `of %q: want "render", or nothing`, kind)
}

func (f *faults) set(o order) error {
	if !slices.Contains(failModes, o.Mode) {
		return badRequest("mode", "mode %q: want one of %q", o.Mode, failModes)
	}
	count := 1
	if o.Count != nil {
		count = max(*o.Count, -1)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mode, f.left, f.delay = o.Mode, count, time.Second
	if o.DelayMS > 0 {
		f.delay = time.Duration(o.DelayMS) * time.Millisecond
	}
	return nil
}

// failFirst injects the next fault before the endpoint's handler runs, or saves it in c for later.
// It reports whether the call is over.
func (c *call) failFirst(f *faults) bool {
	mode, delay := f.take()
	switch mode {
	case failNone:
		return false
	case failBreak, failErrorEvent:
		c.fault = mode
		return false
	case failTransfer, failNoParams, failEndToken:
		c.legFault = mode
		return false
	case failFullQueue, failWaitingTimeout:
		c.dropped = schedulerRefusals[mode]
		return false
	case failSlow:
		return c.pause(delay)
	}
	c.discardBody()
	switch mode {
	case failRefuse:
		panic(http.ErrAbortHandler)
	case failHang:
		return c.pause(1 << 62)
	}
	status, _ := strconv.Atoi(mode) // set has validated the mode
	c.refuse(&apiError{Status: status, Kind: http.StatusText(status), Message: "failing as ordered"})
	return true
}

// discardBody reads the body to its end, so that a client that leaves is noticed.
func (c *call) discardBody() {
	var ignored json.RawMessage
	_ = c.decode(&ignored)
}

// pause waits, and reports whether the client has left meanwhile. If the engine stops, it aborts
// the handler by a panic.
func (c *call) pause(d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return false
	case <-c.r.Context().Done():
		c.s.endings.aborted.Add(1)
	case <-c.s.driver.stopped:
		panic(http.ErrAbortHandler)
	}
	return true
}

// breakStream injects the call's fault, if any, into a stream.
func (c *call) breakStream(st *stream) error {
	switch c.fault {
	case failBreak:
		return errBroken
	case failErrorEvent:
		return st.fail(&apiError{Status: http.StatusInternalServerError, Kind: "InternalServerError", Message: "failing as ordered"})
	}
	return nil
}

// errEnded makes a handler return without writing more. The response ends cleanly.
var errEnded = errors.New("answer has ended")

// breakUnstreamed truncates a non-streaming response if the call has a fault: it sends less than
// the Content-Length.
func (c *call) breakUnstreamed() error {
	if c.fault == failNone {
		return nil
	}
	c.w.Header().Set("Content-Type", "application/json")
	c.w.Header().Set("Content-Length", "1000")
	c.w.WriteHeader(http.StatusOK)
	_, _ = c.w.Write([]byte(`{"id":`))
	_ = http.NewResponseController(c.w).Flush()
	return errBroken
}

// disturbance is the body of POST /sim/events. It applies to the first rank.
type disturbance struct {
	// Mode is one of package publish's faults (lost, hole, twice, swapped, short-replay), which
	// applies to the next batches or replays. It can also be "restart", which immediately empties
	// the cache without an event and resets the sequence numbers to 0.
	Mode  string `json:"mode"`
	Count *int   `json:"count"` // how often; 1 by default
}

func (c *call) disturbEvents() (any, error) {
	var o disturbance
	if err := c.decode(&o); err != nil {
		return nil, err
	}
	p := c.s.publisher.Load()
	if p == nil {
		return nil, badRequest("mode", "this server publishes no events: start it with ServerConfig.Events")
	}
	if o.Mode == "restart" {
		c.s.driver.inspect(func(e *Engine) {
			e.Restart()
			p.Restart()
		})
		return done, nil
	}
	count := 1
	if o.Count != nil {
		count = *o.Count
	}
	if err := p.Fault(publish.Fault(o.Mode), count); err != nil {
		return nil, badRequest("mode", "%v, or \"restart\"", err)
	}
	return done, nil
}

// silence describes which tokens of a streamed chat a reasoning or tool-call parser withholds from
// the client. The zero value sends each token at once. The first hidden tokens are reasoning, and
// the last buffered tokens are a tool call that comes in one event. holdsRole delays the chunk with
// the role until the first visible token.
type silence struct {
	hidden    int  // see HiddenTokensHeader
	buffered  int  // see BufferedTokensHeader
	holdsRole bool // see HoldRoleHeader
}

func (c *call) readSilence() silence {
	return silence{
		hidden: c.headerTokens(HiddenTokensHeader), buffered: c.headerTokens(BufferedTokensHeader), holdsRole: c.r.Header.Get(HoldRoleHeader) != "",
	}
}

// isSilent reports whether the job's latest token is hidden or buffered.
func (j *job) isSilent() bool {
	return !j.done && (j.produced <= j.silence.hidden || j.produced > j.length-j.silence.buffered)
}

// textMember returns the JSON field of a chat delta that carries the given text.
func (j *job) textMember(text string) string {
	if j.done && j.silence.buffered > 0 {
		return `"tool_calls":[{"index":0,"id":"call_0","type":"function","function":{"name":"write","arguments":` + encode(text) + `}}]`
	}
	return `"content":` + encode(text)
}

// waitDeferred withholds the call's sequences from the scheduler for the time in
// DeferredMillisHeader, while other requests overtake them. It fails if the client disconnects or
// the engine stops.
func (c *call) waitDeferred(sequences int) error {
	millis := c.headerTokens(DeferredMillisHeader)
	if millis == 0 {
		return nil
	}
	c.rank.deferred.Add(int64(sequences))
	defer c.rank.deferred.Add(-int64(sequences))
	_, err := c.await(nil, time.Duration(millis)*time.Millisecond)
	return err
}
