package proxy

import (
	"fmt"
	"log/slog"
	"net/http"
	"time"

	"kvca/proxy/listen"
	"kvca/proxy/request/apierror"
)

// NewHTTPServer returns the server for a client or admin listener. It speaks HTTP/1.1 and HTTP/2,
// with and without TLS. The caller serves it on a listen.Listener, and shuts it down.
func NewHTTPServer(h http.Handler, log *slog.Logger) *http.Server {
	s := &http.Server{
		Handler:           limitHeaders(h),
		ReadHeaderTimeout: headerTimeout,
		IdleTimeout:       idleTimeout,
		MaxHeaderBytes:    maxReadHeaderBytes,
		HTTP2:             &http.HTTP2Config{MaxConcurrentStreams: maxStreams, SendPingTimeout: 30 * time.Second, WriteByteTimeout: writeIdle},
		// net/http only logs clients that misbehave.
		ErrorLog: slog.NewLogLogger(log.Handler(), slog.LevelDebug),
	}
	listen.Attach(s)
	return s
}

// limitHeaders rejects a request with more than maxHeaderBytes.
func limitHeaders(next http.Handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		size := len(r.RequestURI)
		for name, values := range r.Header {
			for _, value := range values {
				size += len(name) + len(value) + len(": \r\n")
			}
		}
		if size > maxHeaderBytes {
			apierror.WriteAdmin(w, http.StatusRequestHeaderFieldsTooLarge, "headers_too_large",
				fmt.Sprintf("The request's URL and headers exceed %d bytes, the limit of this gateway.", maxHeaderBytes))
			return
		}
		next.ServeHTTP(w, r)
	}
}

// Bounds on a client's connection. A response's total time has no limit, since a stream may last
// for an hour; Config.WriteIdle bounds each write.
const (
	headerTimeout  = listen.HeaderTimeout
	idleTimeout    = listen.IdleTimeout
	maxHeaderBytes = 64 << 10 // of the target and the headers, as HTTP/1 writes them
	// maxReadHeaderBytes is where net/http stops reading. Its own error does not state the limit.
	maxReadHeaderBytes = 2 * maxHeaderBytes
	maxStreams         = 1000 // of one HTTP/2 connection
	// writeIdle is how long an HTTP/2 client may read nothing from its connection. A stream's own
	// deadline frees the stream only, and a client that sends something now and then is never
	// pinged.
	writeIdle = time.Minute
)
