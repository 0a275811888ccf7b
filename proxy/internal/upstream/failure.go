package upstream

import (
	"context"
	"errors"
	"fmt"
	"syscall"
)

// Failure is the kind of a failed request, for the circuit breaker and for retries.
type Failure uint8

// The kinds of failure.
const (
	NoFailure        Failure = iota // served, or the client's own fault or doing
	ConnectFailure                  // no connection: refused, unreachable, no answer in time, TLS
	BrokenConnection                // the connection ended before the response's headers
	HeaderTimeout                   // no response headers within Config.HeaderTimeout
	BadStatus                       // a 5xx answer
	StreamFailure                   // the response broke after its headers
	LocalFailure                    // the gateway's own lack, of file descriptors or ports: no backend's fault
)

var failureNames = [...]string{"none", "connect", "broken", "header_timeout", "status", "stream", "local"}

// String is the name used in logs and as the reason label of metrics.
func (f Failure) String() string { return failureNames[f] }

// Error is a failed exchange with a backend.
type Error struct {
	Backend string
	Failure Failure
	Err     error
}

// Error says which backend failed and how.
func (e *Error) Error() string { return fmt.Sprintf("request to backend %s: %v", e.Backend, e.Err) }

// Unwrap is the cause.
func (e *Error) Unwrap() error { return e.Err }

// Classify names the failure of an exchange: err is what Do or a read
// of the response body returned, status the response's status if there was one.
// A context that ended is no failure of the backend.
func Classify(err error, status int) Failure {
	var failed *Error
	switch {
	case err == nil:
		return classifyStatus(status)
	case errors.As(err, &failed):
		return failed.Failure
	case errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
		return NoFailure
	case status != 0:
		return StreamFailure
	}
	return BrokenConnection
}

// classifyStatus: 501 says that the engine lacks what the client asked for.
func classifyStatus(status int) Failure {
	if status >= 500 && status != 501 {
		return BadStatus
	}
	return NoFailure
}

// isTimeout reports whether the time for a response's headers ran out. A host that TCP has given
// up on is a broken connection instead.
func isTimeout(err error) bool {
	timeout, ok := err.(interface{ Timeout() bool })
	return ok && timeout.Timeout() && !errors.Is(err, syscall.ETIMEDOUT)
}

// IsRefused reports whether a connect was refused or had no route.
func IsRefused(err error) bool {
	return errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, syscall.EHOSTUNREACH) || errors.Is(err, syscall.ENETUNREACH)
}

// IsOutOfResources reports whether err says that this process or host lacks something.
func IsOutOfResources(err error) bool {
	for _, lack := range []syscall.Errno{syscall.EMFILE, syscall.ENFILE, syscall.EADDRNOTAVAIL, syscall.ENOBUFS, syscall.ENOMEM} {
		if errors.Is(err, lack) {
			return true
		}
	}
	return false
}
