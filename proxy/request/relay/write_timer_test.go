package relay

import (
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
)

// resettableStream records whether a deadline in the past was set, which makes net/http reset an
// HTTP/2 stream.
type resettableStream struct {
	http.ResponseWriter
	isReset atomic.Bool
}

func (s *resettableStream) SetWriteDeadline(t time.Time) error {
	s.isReset.Store(!t.IsZero() && t.Before(time.Now()))
	return nil
}

func TestWriteTimerResetsOnlyIfOneWriteTakesTheWholeTimeout(t *testing.T) {
	const timeout = time.Minute
	for _, pause := range []time.Duration{0, timeout / 2, timeout, 3 * timeout} {
		simtest.Test(t, func(t *testing.T) {
			stream := new(resettableStream)
			timer := &writeTimer{rc: http.NewResponseController(stream), timeout: timeout}
			defer timer.stop()
			timer.beginWrite()
			timer.endWrite()
			time.Sleep(pause)
			timer.beginWrite()
			time.Sleep(timeout - time.Second)
			if stream.isReset.Load() {
				t.Errorf("after a pause of %v, the stream was reset before the timeout", pause)
			}
			time.Sleep(2 * time.Second)
			if !stream.isReset.Load() {
				t.Errorf("after a pause of %v, the stream was not reset at the timeout", pause)
			}
		})
	}
}
