package upstream

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"time"

	"kvca/internal/timing"
)

const (
	// maxRepeats bounds how often one request is repeated. A server that returns it unprocessed
	// once more counts as unreachable.
	maxRepeats = 8
	// repeatPause is the wait before the second repeat. It doubles with each further one, so all
	// together take 1.3 s.
	repeatPause = 10 * time.Millisecond
)

// sendUntilProcessed sends a request through net/http, and again while it comes back unprocessed.
//
// nginx, for example, ends a connection after 1,000 requests, and its GOAWAY frame names the last
// request that it has taken. Later ones are safe to send again, however late that frame comes.
// net/http would repeat them itself if a request had GetBody. But it would then also repeat one
// whose stream was reset with PROTOCOL_ERROR, on which the engine may have worked for minutes.
func sendUntilProcessed(ctx context.Context, t *http.Transport, e *roundTrip) (*http.Response, error) {
	var pause time.Duration
	for repeats := 0; ; repeats++ {
		resp, err := t.RoundTrip(e.httpRequest(ctx))
		if err == nil || !isUnprocessed(err) {
			return resp, err
		}
		e.gotAt = time.Time{} // so a failure from here on is a connect failure
		if repeats == maxRepeats || !timing.Sleep(ctx, pause) {
			return nil, err
		}
		pause = max(2*pause, repeatPause)
	}
}

// unprocessedTexts are parts of net/http's errors for a request that the server has not processed.
// These errors have no types.
var unprocessedTexts = []string{
	"graceful shutdown GOAWAY",
	"; REFUSED_STREAM",
	"cannot rewind body after connection loss", // the connection ended before the request
}

func isUnprocessed(err error) bool {
	text := err.Error()
	return slices.ContainsFunc(unprocessedTexts, func(part string) bool { return strings.Contains(text, part) })
}
