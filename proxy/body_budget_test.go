package proxy

import (
	"bytes"
	"net/http"
	"net/http/httptest"
	"runtime"
	"testing"
)

func TestALargeBodyTakesLittleMoreThanItsSize(t *testing.T) {
	const size = 17_000_000
	sent := bytes.Repeat([]byte("0123456789"), size/10)
	for name, c := range map[string]struct {
		length, budget, maxAllocated int64
		fits                         bool
	}{
		"with its length": {size, size, size * 5 / 4, true},
		"chunked":         {-1, size + 1, size * 4, true},
		"over the budget": {size, size - 1, size / 4, false},
	} {
		cfg := new(activeConfig)
		cfg.MaxBodyBytes = size
		r := httptest.NewRequest(http.MethodPost, "/", bytes.NewReader(sent))
		r.ContentLength = c.length
		body := requestBody{budget: &bodyBudget{limit: c.budget}}
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		err := cfg.readBody(http.NewResponseController(httptest.NewRecorder()), r, &body)
		runtime.ReadMemStats(&after)
		if (err == nil) != c.fits || c.fits && !bytes.Equal(body.data, sent) {
			t.Errorf("%s: read %d bytes: %v", name, len(body.data), err)
		}
		if got := int64(after.TotalAlloc - before.TotalAlloc); got > c.maxAllocated {
			t.Errorf("%s: allocated %d bytes, want at most %d", name, got, c.maxAllocated)
		}
		if body.release(); body.budget.used.Load() != 0 {
			t.Errorf("%s: %d bytes stay booked", name, body.budget.used.Load())
		}
	}
}
