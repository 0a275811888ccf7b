package upstream

import (
	"fmt"
	"net/http"
	"strconv"
	"sync"

	"golang.org/x/net/http/httpguts"
)

// headBuffers hold a request's line and headers, and a short body behind them.
var headBuffers = sync.Pool{New: func() any { return new(make([]byte, 0, writeBufferBytes)) }}

// appendHead appends the request line and the headers of HTTP/1.1. Host and length are always the
// gateway's own. It fails on a header that HTTP does not allow.
func (e *roundTrip) appendHead(b []byte) ([]byte, error) {
	b = append(append(b, e.method...), ' ')
	for _, c := range []byte(e.url.RequestURI()) {
		if c <= ' ' || c == 0x7f { // HTTP/2 lets a space into a query
			b = fmt.Appendf(b, "%%%02X", c)
		} else {
			b = append(b, c)
		}
	}
	b = append(append(b, " HTTP/1.1\r\nHost: "...), e.url.Host...)
	if len(e.data) > 0 || e.method == http.MethodPost || e.method == http.MethodPut || e.method == http.MethodPatch {
		b = strconv.AppendInt(append(b, "\r\nContent-Length: "...), int64(len(e.data)), 10)
	}
	for name, values := range e.header {
		if name == "Host" || name == "Content-Length" || name == "Transfer-Encoding" || name == "Trailer" {
			continue
		}
		for _, value := range values {
			if !httpguts.ValidHeaderFieldName(name) || !httpguts.ValidHeaderFieldValue(value) {
				return b, fmt.Errorf("header %q has a character that HTTP does not allow", name)
			}
			if value != "" || name != "User-Agent" { // as in net/http
				b = append(append(b, "\r\n"...), name...)
				b = append(append(b, ": "...), value...)
			}
		}
	}
	return append(b, "\r\n\r\n"...), nil
}
