package engine

import (
	"bytes"
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
)

func TestSleepingServerIsHealthyAndHoldsRequests(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		s := started(t, ServerConfig{})
		ask(t, s, "/sleep", "")
		if text := get(s, "/metrics").Body.String(); get(s, "/health").Code != 200 || !strings.Contains(text, `sleep_state="awake"} 0`) {
			t.Errorf("want a passing health check and metrics that show sleep:\n%s", text)
		}
		time.AfterFunc(time.Hour, func() { ask(t, s, "/wake_up", "") })
		w := ask(t, s, "/v1/chat/completions", chatBody(user("hi")))
		if took := time.Since(w.begin); w.Code != 200 || took < time.Hour {
			t.Errorf("status %d after %v, want 200 after it is woken", w.Code, took)
		}
	})
}

func TestOversizedBodyIsRejectedWithoutReadingIt(t *testing.T) {
	s, w, body := started(t, ServerConfig{MaxBodyBytes: 10}), newTimed(), strings.NewReader(`{"model":"sim"}`)
	s.ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/v1/chat/completions", body))
	if w.Code != 413 || w.Header().Get("Connection") != "close" || int64(body.Len()) != body.Size() {
		t.Errorf("status %d, header %v, %d bytes unread", w.Code, w.Header(), body.Len())
	}
}

func TestEachRankHasItsOwnCache(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		s := started(t, ServerConfig{Ranks: 2})
		for _, c := range []struct{ rank, want string }{
			{"1", `"cached_tokens":0`}, {"1", `"cached_tokens":96`}, {"0", `"cached_tokens":0`}, {"2", "out of range"},
		} {
			w, r := newTimed(), httptest.NewRequest(http.MethodPost, "/v1/completions", bytes.NewReader(jsonOf(t, m{"prompt": words(100, 1)})))
			r.Header.Set("X-data-parallel-rank", c.rank)
			if s.ServeHTTP(w, r); !strings.Contains(w.Body.String(), c.want) {
				t.Errorf("rank %s: want %s in %s", c.rank, c.want, w.Body)
			}
		}
	})
}

func TestResponseIsCreatedBeforePrefill(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		s, w := started(t, ServerConfig{}), newTimed()
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		body := jsonOf(t, m{"input": words(8000, 1), "stream": true})
		s.ServeHTTP(w, httptest.NewRequestWithContext(ctx, http.MethodPost, "/v1/responses", bytes.NewReader(body)))
		if list := events(t, w.Body.String()); len(list) != 2 || list[0].name != "response.created" {
			t.Errorf("events during prefill: %v", list)
		}
	})
}

func TestHeadersSetOwnerResponseLengthAndImageTokens(t *testing.T) {
	for maxTokens, answer := range map[int]int{15: 15, 50: 25} {
		simtest.Test(t, func(t *testing.T) {
			s := started(t, ServerConfig{Profile: tenBlocks, Owners: []string{"a"}})
			body := m{"messages": []m{user("hi")}, "max_tokens": maxTokens, "stream": true}
			ask(t, s, "/v1/chat/completions", body)
			r := httptest.NewRequest(http.MethodPost, "/v1/chat/completions", bytes.NewReader(jsonOf(t, body)))
			r.Header = http.Header{OwnerHeader: {"a"}, AnswerTokensHeader: {"25"}, PictureTokensHeader: {"30"}, TokensPerWriteHeader: {"10"}}
			w := newTimed()
			s.ServeHTTP(w, r)
			s.Inspect(func(e *Engine) {
				want := Account{Prompts: 1, PromptTokens: e.Account("").PromptTokens + 30, OutputTokens: answer}
				if got := e.Account("a"); got != want {
					t.Errorf("got %+v, want %+v", got, want)
				}
			})
			// The headers, the first token, the last ones and [DONE] have a write each.
			if want := 4 + answer/10; w.flushes != want {
				t.Errorf("%d tokens took %d writes, want %d", answer, w.flushes, want)
			}
		})
	}
}
