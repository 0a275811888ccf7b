package proxy

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	dto "github.com/prometheus/client_model/go"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/status/observe"
)

func (f *virtualFleet) retries() float64 {
	var m dto.Metric
	f.must(f.proxy.env.Metrics.Retries.Write(&m))
	return m.GetCounter().GetValue()
}

func TestRetriesEnd(t *testing.T) {
	for name, c := range map[string]struct {
		answer  http.HandlerFunc
		retries float64
	}{"at --attempts": {status(503), 2}, "at the second broken connection": {delayed(time.Second, aborts), 1}} {
		inVirtualFleet(t, name, func(f *virtualFleet) {
			for i := range 5 {
				f.add(fmt.Sprint("e", i), c.answer)
			}
			f.ask(chatPath, chat("hi"))
			if got := f.retries(); got != c.retries {
				f.Errorf("%v retries, want %v", got, c.retries)
			}
		})
	}
	inVirtualFleet(t, "at the backend of a stored response", func(f *virtualFleet) {
		api := streamAPIs["responses"]
		e := f.add("a", api.sends(api.whole(), nil))
		f.addListing("spare", `{"id":"small"}`, chatAnswer)
		f.want(f.ask(api.path, api.body("hi")), 200)
		e.answer(status(503))
		r := f.ask(api.path, `{"model":"m","input":"more","previous_response_id":"resp_1"}`)
		if r.status != 503 || r.header.Get("X-Kvca-Model") != "" || f.retries() != 0 {
			f.Errorf("the request fell back: %v", r)
		}
	}, with(func(c *rigConfig) { c.Fallbacks = map[string][]string{"m": {"small"}} }))
}

func TestRetriesReachTheLastBackend(t *testing.T) {
	longtest.SkipIfShort(t)
	inVirtualFleet(t, "a new one, for all requests of a lost engine", func(f *virtualFleet) {
		f.add("dies", delayed(time.Second, aborts))
		time.AfterFunc(time.Second/2, func() { f.add("new", chatAnswer) })
		if failed := f.flood(200, time.Millisecond, "fine", func(i int) <-chan reply { return f.begin(chatPath, chat(long(i, 100))) }); failed > 0 {
			f.Errorf("%d of 200 requests failed", failed)
		}
	})
	inVirtualFleet(t, "an avoided one", func(f *virtualFleet) {
		e := f.add("avoided", status(401))
		f.ask(chatPath, chat("hi"))
		e.answer(chatAnswer)
		f.add("fails", status(503))
		f.want(f.ask(chatPath, chat("hi")), 200, "fine")
	})
}

func TestAnswersTeach(t *testing.T) {
	inVirtualFleet(t, "the prompt at the headers, and the tokens' length at the end", func(f *virtualFleet) {
		f.add("a", func(w http.ResponseWriter, r *http.Request) {
			io.Copy(io.Discard, r.Body)
			w.(http.Flusher).Flush()
			time.Sleep(time.Second)
			io.WriteString(w, `{"usage":{"prompt_tokens":4000,"completion_tokens":1}}`)
		})
		before, done := f.router.Tokens("m", 8000), f.begin(chatPath, chat(long(1, 8000)))
		learned := f.blocks.Held(f.facts("a").Number)
		<-done
		synctest.Wait()
		if after := f.router.Tokens("m", 8000); learned == 0 || after <= before {
			f.Errorf("%d blocks were learned; 8000 bytes went from %d to %d tokens", learned, before, after)
		}
	})
	inVirtualFleet(t, "that a queue has room again", func(f *virtualFleet) {
		e := f.add("a", nil)
		defer time.Sleep(time.Minute) // for the streams to end
		for i := range 20 {
			e.answer([]http.HandlerFunc{streamAPIs["chat"].sends(chunk, delayed(time.Second, aborts)), status(429)}[i%2])
			f.begin(chatPath, chat("hi"))
			time.Sleep(5 * time.Millisecond)
		}
		if f.pool.MayHaveAvoided() {
			f.Error("refusals that were not in a row made requests avoid the backend")
		}
	})
	inVirtualFleet(t, "that a model has gone", func(f *virtualFleet) {
		f.add("a", answers(404, "application/json", "{\"error\":{\"message\":\"The model `m` does not exist.\"}}"))
		f.ask(chatPath, chat("hi"))
		if !strings.Contains(f.log.String(), "no longer serves a model") {
			f.Errorf("the pool was not told:\n%s", f.log)
		}
	})
}

// attemptSpan is a tracer that keeps the status of the last attempt.
type attemptSpan struct {
	observe.Span
	status atomic.Int64
}

func (s *attemptSpan) Start(*http.Request, time.Time) observe.Span { return s }
func (s *attemptSpan) TraceID() string                             { return "" }
func (s *attemptSpan) Attempt(string, http.Header)                 {}
func (s *attemptSpan) Attempted(status int, _ string)              { s.status.Store(int64(status)) }
func (s *attemptSpan) End(*observe.Record)                         {}

func TestTrailersReachTheClientAndTheStatusTheTrace(t *testing.T) {
	span := new(attemptSpan)
	inVirtualFleet(t, "chunked", func(f *virtualFleet) {
		f.add("a", streamAPIs["chat"].sends(chunk+lastOnes, func(w http.ResponseWriter, _ *http.Request) { w.Header().Set(http.TrailerPrefix+"X-Load", "7") }))
		resp, err := f.http.Post("http://gateway"+chatPath, "application/json", strings.NewReader(chat("hi")))
		f.must(err)
		read(f.T, resp)
		if resp.Trailer.Get("X-Load") != "7" || span.status.Load() != 200 {
			f.Errorf("trailers %v, traced status %d", resp.Trailer, span.status.Load())
		}
	}, with(func(c *rigConfig) { c.Tracer = span }))
}

func TestAWaiterUsesAPrefillEngineThatCameMeanwhile(t *testing.T) {
	inVirtualFleet(t, "always split", func(f *virtualFleet) {
		f.start("d", delayed(time.Minute, chatAnswer))
		f.register(backend.Config{ID: "d", Role: "decode"})
		f.waitReady()
		first, waiter := f.begin(chatPath, splitChat(1, false)), f.begin(chatPath, splitChat(2, false))
		time.Sleep(time.Second)
		var asked atomic.Bool
		f.start("p", func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			asked.CompareAndSwap(false, strings.Contains(string(body), "kv_transfer_params"))
			chatAnswer(w, r)
		})
		f.register(backend.Config{ID: "p", Role: "prefill"})
		<-first
		if r := <-waiter; !asked.Load() {
			f.Errorf("the request went whole: %v", r)
		}
	}, withQueue(1), alwaysSplit)
}
