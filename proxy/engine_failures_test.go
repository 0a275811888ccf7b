package proxy

import (
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/request/answer"
)

// answers is an engine with one answer.
func answers(code int, contentType, text string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		w.Header().Set("Content-Type", contentType)
		w.WriteHeader(code)
		io.WriteString(w, text)
		w.(http.Flusher).Flush()
	}
}

func TestEachEnginesFullQueueMovesTheRequestOn(t *testing.T) {
	longtest.SkipIfShort(t)
	const chats, plain, stream = "/v1/chat/completions", "application/json", "text/event-stream"
	for name, c := range map[string]struct {
		path   string
		answer http.HandlerFunc
		broken bool
	}{
		"vLLM's requests": {chats, answers(503, plain, `{"error":{"message":"The engine is currently busy and cannot accept new requests."}}`), false},
		"vLLM's tokens":   {chats, answers(503, plain, `{"error":{"message":"The engine has reached its prefill token backlog limit."}}`), false},
		"vLLM has failed": {chats, answers(503, plain, `{"error":{"message":"The engine has faulted and cannot accept new requests."}}`), true},
		"SGLang's stream": {chats, answers(200, stream, `data: {"error": {"message": "The request queue is full.", "code": 503}}`+"\n\ndata: [DONE]\n\n"), false},
		"failed response": {"/v1/responses", answers(200, stream, "event: response.failed\n"+`data: {"response":{"error":{"code":"server_error","message":"The request queue is full."}}}`+"\n\n"), false},
	} {
		t.Run(name, func(t *testing.T) {
			g := newRig(t, 2)
			g.engines[0].answer(c.answer)
			for i := range 50 {
				if text := g.expect(200, c.path, chat(long(i, 600))); !strings.Contains(text, "fine") {
					t.Fatalf("the client got %s", text)
				}
			}
			if opened := strings.Contains(g.log.String(), "breaker opened"); opened != c.broken || g.engines[0].served.Load() < 3 {
				t.Errorf("breaker opened: %v, after %d refusals", opened, g.engines[0].served.Load())
			}
		})
	}
}

func TestAStreamLeftOpenBehindAnErrorEventIsEnded(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		for _, event := range []string{`data: {"error":{"message":"busy","code":400}}` + "\n\n", `error: {"code":500}` + "\n\n"} {
			g := newRig(t, 1, inMemory(t))
			g.engines[0].answer(func(w http.ResponseWriter, r *http.Request) {
				answers(200, "text/event-stream", event)(w, r)
				select {
				case <-r.Context().Done():
				case <-time.After(10 * answer.ErrorGrace):
					t.Error("the gateway holds the request")
				}
			})
			if got := g.expect(200, "/v1/chat/completions", chat("hi")); got != event || g.metric("kvca_engine_error_events_total") != 1 {
				t.Errorf("got %q, want only %q, counted as an error", got, event)
			}
		}
	})
}

func TestAnswersWithoutUsageAreCounted(t *testing.T) {
	g := newRig(t, 1)
	g.expect(200, "/v1/chat/completions", chat("hi"))
	g.engines[0].answer(answers(200, "text/event-stream", "data: {}\n\ndata: [DONE]\n\n"))
	g.expect(200, "/v1/chat/completions", chat("hi"))
	if got := g.metric(`kvca_usage_missing_total{model="m"}`); got != 1 {
		t.Errorf("%v answers counted, want 1", got)
	}
}
