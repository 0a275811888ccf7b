package picker

import (
	"context"
	"errors"
	"net/http"
	"sync/atomic"
	"time"

	extproc "github.com/envoyproxy/go-control-plane/envoy/service/ext_proc/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
)

// Why a stream ends. After a clean end the data plane goes on alone, so a request that has no
// destination yet must end with an error.
var (
	errFinished    = errors.New("the picker has finished with the stream")
	errCutOff      = status.Error(codes.Aborted, "the response was cut off")
	errPanicked    = status.Error(codes.Internal, "the picker failed on this request; it has been logged")
	errClosedEarly = status.Error(codes.Canceled, "the data plane closed the stream before the response's end")
)

// stream is one request's dataplane.Stream.
type stream struct {
	grpc      extproc.ExternalProcessor_ProcessServer
	ctx       context.Context // ends with the stream
	end       context.CancelCauseFunc
	messages  chan *extproc.ProcessingRequest    // in a valid order
	refused   func(reason, from, message string) // may be nil
	forwarded atomic.Bool                        // the request has its destination

	// The rest belongs to the request path's goroutine.
	writeIdle         time.Duration
	writeTimer        *time.Timer
	target            string   // the client's :path
	subset            []string // nil without a hint
	request, response message
	status            int  // of the response, as the data plane has it
	finished          bool // the client has a whole answer
}

// message is a request or a response as the data plane has it.
type message struct {
	header  http.Header
	hasBody bool // the headers were not its end
	body    bodyReader
}

// processor is the external processing service.
type processor struct {
	extproc.UnimplementedExternalProcessorServer
	server *Server
}

// Process serves one request. It fails with InvalidArgument if the stream is malformed.
func (p processor) Process(call extproc.ExternalProcessor_ProcessServer) error {
	s := &stream{grpc: call, messages: make(chan *extproc.ProcessingRequest), refused: p.server.cfg.Refused, writeIdle: p.server.cfg.WriteIdle()}
	s.ctx, s.end = context.WithCancelCause(call.Context())
	s.start(p.server, s.receive)
	s.start(p.server, func() { s.end(s.serve(p.server)) })
	<-s.ctx.Done()
	cause := context.Cause(s.ctx)
	if cause == errFinished {
		return nil
	}
	if r, ok := cause.(*refusal); ok {
		s.report(r)
	}
	return cause
}

// start calls f on a goroutine of the server. A panic there ends only the stream.
func (s *stream) start(server *Server, f func()) {
	server.work.Go(func() {
		if !server.cfg.Guard(f) {
			s.end(errPanicked)
		}
	})
}

// report tells Config.Refused.
func (s *stream) report(r *refusal) {
	if s.refused != nil {
		s.refused(r.reason, remoteAddress(s.ctx), r.message)
	}
}

// remoteAddress is the data plane's end of a stream's connection.
func remoteAddress(ctx context.Context) string {
	if from, ok := peer.FromContext(ctx); ok {
		return from.Addr.String()
	}
	return ""
}

// serve runs the request path, and returns why the stream ends.
func (s *stream) serve(server *Server) error {
	var first *extproc.ProcessingRequest
	select {
	case first = <-s.messages:
	case <-time.After(openTimeout):
		return errNoRequest
	case <-s.ctx.Done():
		return context.Cause(s.ctx)
	}
	ctx, cancel := context.WithCancelCause(s.ctx)
	defer cancel(nil)
	defer context.AfterFunc(server.requests, func() { cancel(context.Cause(server.requests)) })()
	r, err := s.readRequest(ctx, first)
	if err != nil {
		return err
	}
	server.cfg.Pick(r, s)
	if !s.finished {
		return errCutOff
	}
	return errFinished
}
