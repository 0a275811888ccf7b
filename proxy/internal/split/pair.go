package split

import (
	"context"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/answer"
	"kvca/proxy/internal/attempt"
	"kvca/proxy/kvlookup"
	"kvca/proxy/observe"
	"kvca/router"
)

// Pair is one attempt with two engines. Call its methods in their order here, on the request's goroutine. Between them the caller
// looks for an abort and reads the answer, as it does for a request that is not split.
type Pair interface {
	// Prefill sends a prefill leg that must end before the decode leg, and waits for its end.
	Prefill(ctx context.Context)
	// Decode sends the decode leg, and waits for the response's headers. If sent is false, the pair has failed before: o has
	// that failure, and only Close follows.
	Decode(ctx context.Context, o *attempt.Outcome) (failure attempt.Recovery, sent bool)
	// PrepareAnswer makes the response fit for the client, and reports whether the caller should read it up to its first output.
	PrepareAnswer(o *attempt.Outcome) bool
	// Finish judges the pair. It may replace o by the prefill engine's failure.
	Finish(o *attempt.Outcome) attempt.Recovery
	// Close ends the pair's timers and goroutines, except a prefill leg that Splitter.Close waits for.
	Close()
}

// Request describes a request that is split.
type Request struct {
	// Path is the endpoint's, and Target that with the query.
	ID, Path, Target string
	API              answer.API
	Stream           bool
	Origin           backend.Origin
	// Lease is vLLM's kv_lease_duration, and Attempts the most that a request may make.
	Lease    time.Duration
	Attempts int

	// Routing is the request as the router gets it.
	Routing *router.Request

	// The splitter reports to these. Query and Span may be nil.
	Record *observe.Record
	Query  *kvlookup.Query
	Span   observe.Span
}

// New returns the splitter of one request. client ends when the request's client leaves. Call the splitter's Close.
func (s *Service) New(client context.Context, r Request) *Splitter {
	return &Splitter{service: s, client: client, request: r}
}
