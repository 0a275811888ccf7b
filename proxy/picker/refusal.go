package picker

import (
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// refusal ends a stream that the picker can't serve, because of an error or a setting in the data
// plane.
type refusal struct {
	reason  string // a label of metrics
	code    codes.Code
	message string
}

// Error says what arrived, and what the picker expects.
func (r *refusal) Error() string { return r.message }

// GRPCStatus is what the data plane gets.
func (r *refusal) GRPCStatus() *status.Status { return status.New(r.code, r.message) }

var (
	errNoPath = &refusal{
		"no_path", codes.InvalidArgument,
		"request_headers lacks :method or :path: want both; NGINX Gateway Fabric sends neither and is not supported, so route it to --listen",
	}
	errTooLarge = &refusal{
		"too_large", codes.ResourceExhausted,
		fmt.Sprintf("a message exceeds %d bytes: send bodies in pieces", maxMessageBytes),
	}
	errNoRequest    = &refusal{"no_request", codes.DeadlineExceeded, fmt.Sprintf("no request_headers came within %v", openTimeout)}
	errWriteStalled = &refusal{"write_stalled", codes.DeadlineExceeded, "the data plane read nothing for --write-idle"}
)

func malformed(format string, args ...any) error {
	return &refusal{"malformed", codes.InvalidArgument, fmt.Sprintf(format, args...)}
}

func wrongMode(format string, args ...any) error {
	return &refusal{"wrong_mode", codes.InvalidArgument, fmt.Sprintf(format, args...)}
}
