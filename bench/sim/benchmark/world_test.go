package benchmark

import (
	"context"
	"encoding/json"
	"fmt"
	"hash/crc64"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/internal/timing"
	"kvca/proxy/backend"
	"kvca/proxy/backend/dialect"
)

func TestMain(m *testing.M) { simtest.RunAndCheckLeaks(m) }

// chat is a request's body.
type chat struct {
	Messages  []struct{ Role, Content string }
	MaxTokens int    `json:"max_tokens"`
	IgnoreEOS bool   `json:"ignore_eos"`
	Salt      string `json:"cache_salt"`
	Tier      string `json:"service_tier"`

	header   http.Header
	slowdown float64 // the fraction by which its engine takes longer
}

// handler serves chats without sockets.
type handler func(context.Context, chat) (*http.Response, error)

func (h handler) RoundTrip(r *http.Request) (*http.Response, error) {
	c := chat{header: r.Header}
	if err := json.NewDecoder(r.Body).Decode(&c); err != nil {
		return nil, err
	}
	return h(r.Context(), c)
}

func (h handler) endpoint(name string) Endpoint {
	return Endpoint{Name: name, URLs: []string{""}, HTTP: &http.Client{Transport: h}}
}

func refuse(status int, text string) (*http.Response, error) {
	return &http.Response{StatusCode: status, Body: io.NopCloser(strings.NewReader(text))}, nil
}

// The fake engines are slow and small, so that ten minutes have few and short requests.
const (
	promptTokenTime = 5 * time.Millisecond
	outputTokenTime = 100 * time.Millisecond
	fakeContext     = 800
	fakeCache       = 3000
)

// fakeEngine caches a whole message until it has computed fakeCache other tokens, and computes one
// prompt at a time. Each running request slows its steps.
type fakeEngine struct {
	noMetrics, noCachedTokens, noCache, ignoresSalt bool

	mu        sync.Mutex
	cache     map[uint64]float64 // by prefix, the count of computed tokens at which it is evicted
	reading   backend.Reading
	busyUntil time.Time
}

func (e *fakeEngine) serve(ctx context.Context, c chat) (*http.Response, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	prompt, cached := e.lookUp(c)
	if prompt+c.MaxTokens > fakeContext {
		return refuse(http.StatusBadRequest, "too long")
	}
	slowed := func(d time.Duration) time.Duration { return seconds((1 + c.slowdown) * d.Seconds()) }
	wait := max(time.Until(e.busyUntil), 0) + time.Duration(prompt-cached)*slowed(promptTokenTime)
	e.busyUntil = time.Now().Add(wait)
	decode := time.Duration(c.MaxTokens-1) * slowed(outputTokenTime) * time.Duration(10+e.reading.Requests) / 10
	e.reading.Requests++
	e.reading.Counters = e.reading.Plus(dialect.Counters{Prompt: float64(prompt), Generated: float64(c.MaxTokens), Queries: float64(prompt), Hits: float64(cached)})
	details := fmt.Sprintf(`{"cached_tokens":%d}`, cached)
	if e.noCachedTokens {
		details = "null"
	}
	body, stream := io.Pipe()
	go func() {
		if timing.Sleep(ctx, wait) {
			fmt.Fprintf(stream, `data: {"choices":[{"delta":{"content":%q}}]}`+"\n\n", strings.Repeat(" ANS", c.MaxTokens))
		}
		if timing.Sleep(ctx, decode) {
			fmt.Fprintf(stream, `data: {"usage":{"prompt_tokens":%d,"completion_tokens":%d,"prompt_tokens_details":%s}}`+"\n\ndata: [DONE]\n\n", prompt, c.MaxTokens, details)
		}
		e.mu.Lock()
		defer e.mu.Unlock()
		e.reading.Requests--
		stream.CloseWithError(ctx.Err())
	}()
	return &http.Response{StatusCode: http.StatusOK, Body: body}, nil
}

func hashOf(before uint64, text string) uint64 {
	return crc64.Update(before, crc64.MakeTable(crc64.ECMA), []byte(text))
}

func (e *fakeEngine) lookUp(c chat) (prompt, cached int) {
	var prefix uint64
	if !e.ignoresSalt {
		prefix = hashOf(0, c.Salt)
	}
	if e.cache == nil || e.noCache {
		e.cache = make(map[uint64]float64)
	}
	computed := e.reading.Queries - e.reading.Hits
	for _, m := range c.Messages {
		prefix = hashOf(prefix, m.Content)
		prompt += len(m.Content) / 4
		if computed < e.cache[prefix] {
			cached = prompt
		}
		e.cache[prefix] = computed + fakeCache
	}
	return prompt, cached
}

func (e *fakeEngine) readMetrics(context.Context) (r backend.Reading, _ error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if !e.noMetrics {
		r = e.reading
		r.HasMetrics = true
	}
	return r, nil
}

// world is a benchmark of two fake engines, with round-robin on both sides.
type world struct {
	Benchmark
	fakes [2]fakeEngine
	turn  atomic.Uint64
}

// inWorld runs a test in virtual time.
func inWorld(t *testing.T, test func(*testing.T, *world)) {
	t.Helper()
	simtest.Test(t, func(t *testing.T) {
		w := &world{Benchmark: Benchmark{Model: "m", Load: Load{Workload: "agents"}, Log: io.Discard}}
		for i := range w.fakes {
			w.Engines = append(w.Engines, &Engine{
				Endpoint: handler(w.fakes[i].serve).endpoint(fmt.Sprint("e", i)), Facts: Facts{Kind: "fake", ContextTokens: fakeContext, CacheTokens: fakeCache},
				Outage:      func() string { return "" },
				ReadMetrics: w.fakes[i].readMetrics, MetricsNote: "lacks metrics", CachedTokensNote: "lacks cached tokens", CachingAdvice: "lacks a cache",
			})
		}
		w.setSide(0, w.roundRobin)
		w.setSide(1, w.roundRobin)
		test(t, w)
	})
}

// setSide makes h serve a side's requests from the first round on.
func (w *world) setSide(side int, h handler) {
	w.Sides[side] = handler(func(ctx context.Context, c chat) (*http.Response, error) {
		if w.playing.Load() == nil {
			return w.roundRobin(ctx, c)
		}
		return h(ctx, c)
	}).endpoint([]string{"kvca", "other"}[side])
}

func (w *world) roundRobin(ctx context.Context, c chat) (*http.Response, error) {
	return w.fakes[w.turn.Add(1)%2].serve(ctx, c)
}

// run fails the test if the run fails or takes too long.
func (w *world) run(t *testing.T) *Report {
	t.Helper()
	began := time.Now()
	report, err := w.Run(t.Context())
	if err != nil || time.Since(began).Seconds() > report.Duration {
		t.Fatalf("after %v: %v", time.Since(began), err)
	}
	return report
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func warns(r *Report, text string) bool {
	return strings.Contains(strings.Join(r.Warnings, "\n"), text)
}
