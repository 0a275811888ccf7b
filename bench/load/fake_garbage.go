package load

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"
)

// Garbage is a kind of faulty response.
type Garbage int32

const (
	// Sound answers as it should.
	Sound Garbage = iota
	// Noise is no HTTP at all.
	Noise
	// Cut is a body that is shorter than its Content-Length.
	Cut
	// Failing answers every request with status 500.
	Failing
	// Nonsense is a well-formed response whose body is nothing that an engine says.
	Nonsense
	// EarlyRefusal is a 429 by the headers alone. The body is read afterwards.
	EarlyRefusal
	// LateError is a stream with one token and an error event.
	LateError
	garbages
)

// GarbageHeader names the garbage in the responses that have headers, so that a
// client can tell a backend's fault from a gateway's.
const GarbageHeader = "X-Fake-Garbage"

// String is the kind's name, as the switch knows it.
func (g Garbage) String() string {
	return [...]string{"sound", "noise", "cut", "failing", "nonsense", "early-refusal", "late-error"}[g]
}

// Garbages are the kinds whose answers no working engine gives.
func Garbages() []Garbage { return []Garbage{Noise, Cut, Failing, Nonsense} }

// setGarbage is the switch: POST /fake/garbage?kind=noise.
func (b *fakeBackend) setGarbage(w http.ResponseWriter, r *http.Request) {
	kind := r.URL.Query().Get("kind")
	for g := range garbages {
		if g.String() == kind {
			b.garbage.Store(int32(g))
			return
		}
	}
	http.Error(w, fmt.Sprintf("kind %q is unknown, want one of sound, noise, cut, failing, nonsense, early-refusal, late-error", kind), http.StatusBadRequest)
}

// withGarbage wraps a handler, and serves garbage instead while that is switched on.
func (b *fakeBackend) withGarbage(honest http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		g := Garbage(b.garbage.Load())
		if g == EarlyRefusal {
			b.refuseEarly(w, r)
			return
		}
		b.checkBody(w, r)
		if g == Sound {
			honest(w, r)
			return
		}
		_, _ = io.Copy(io.Discard, http.MaxBytesReader(w, r.Body, b.cfg.MaxBodyBytes))
		w.Header().Set(GarbageHeader, g.String())
		switch g {
		case Noise:
			noise(w)
		case Cut:
			w.Header().Set("Content-Type", "application/json")
			w.Header().Set("Content-Length", "4096") // net/http cuts the connection when less comes
			_, _ = io.WriteString(w, `{"choices":[{"index":0,"mess`)
		case Failing:
			http.Error(w, "CUDA error: an illegal memory access was encountered", http.StatusInternalServerError)
		case LateError:
			w.Header().Set("Content-Type", "text/event-stream")
			_, _ = w.Write(b.answers.chunk)
			_ = http.NewResponseController(w).Flush()
			_ = Sleep(r.Context(), b.cfg.ChunkDelay)
			_, _ = io.WriteString(w, `data: {"error":{"message":"decode failed","code":500}}`+"\n\n")
		default:
			w.Header().Set("Content-Type", "application/json")
			_, _ = io.WriteString(w, strings.Repeat("\x00\xff}]{", 200))
		}
	}
}

// lateReadDelay is long enough for a gateway to have another backend's answer, and to reuse its buffer.
const lateReadDelay = 500 * time.Millisecond

// refuseEarly answers as a rate limiter in front of an engine may.
func (b *fakeBackend) refuseEarly(w http.ResponseWriter, r *http.Request) {
	rc := http.NewResponseController(w)
	_ = rc.EnableFullDuplex()
	w.Header().Set("Connection", "close")
	w.Header().Set("Content-Length", "2")
	w.WriteHeader(http.StatusTooManyRequests)
	_, _ = io.WriteString(w, "{}")
	_ = rc.Flush()
	time.Sleep(lateReadDelay)
	b.checkBody(w, r)
}

// noise writes what no HTTP client can read, and cuts the connection.
func noise(w http.ResponseWriter) {
	c, _, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return
	}
	_, _ = io.WriteString(c, strings.Repeat("\x16\x03\x01 not at all \r\n\r\n", 50))
	_ = c.Close()
}
