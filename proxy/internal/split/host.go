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

// Host is the request path, as far as a Splitter needs it. Only the request's goroutine calls it.
type Host interface {
	// Ticket is the reservation of the current attempt.
	Ticket() *router.Ticket
	// Aborted reports whether a control request has ended the request. It then gets no further ticket.
	Aborted() bool
	// Exclude keeps a backend that has failed a leg out of further decisions if another can take its place, and reports that.
	Exclude(b *router.Backend) bool
	// SpendRetry takes a retry from the budget after so many tries, and reports whether there was one.
	SpendRetry(failed *attempt.Outcome, tries int) bool

	// GuardedRequest returns the request without its client's transfer fields, and books the memory of
	// its legs until release, which is never nil.
	GuardedRequest() (out attempt.Request, release func(), err error)
	// CountAttempt counts a pair of legs as one attempt.
	CountAttempt()
	// SendWhole sends the request to the ticket's backend without splitting it.
	SendWhole(ctx context.Context) attempt.Outcome
	// AwaitOutput reads a response up to its first output, and notes a failure in o.
	AwaitOutput(o *attempt.Outcome)
	// NoteRefusal tells the pool what a response shows of its backend. Its result is Outcome.Unfit.
	NoteRefusal(o *attempt.Outcome) bool
	// Cancelled reports whether the request's context has ended.
	Cancelled() bool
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

	// The splitter writes to these. Query and Span may be nil.
	Routing *router.Request
	Record  *observe.Record
	Query   *kvlookup.Query
	Span    observe.Span
}

// New returns the splitter of one request. Call its Close.
func (s *Service) New(host Host, r Request) *Splitter {
	return &Splitter{service: s, host: host, request: r}
}
