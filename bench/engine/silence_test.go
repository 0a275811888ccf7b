package engine

import (
	"bytes"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"kvca/bench/simtest"
)

func streamOfTwenty(t *testing.T, header http.Header) *http.Request {
	body := m{"messages": []m{user("hi")}, "max_tokens": 20, "stream": true, "stream_options": m{"include_usage": true}}
	r := httptest.NewRequest(http.MethodPost, "/v1/chat/completions", bytes.NewReader(jsonOf(t, body)))
	r.Header = header
	return r
}

func TestParserHidesReasoningAndBuffersToolCall(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		w := httptest.NewRecorder()
		started(t, ServerConfig{Profile: tenBlocks}).ServeHTTP(w, streamOfTwenty(t, http.Header{HiddenTokensHeader: {"5"}, BufferedTokensHeader: {"12"}}))
		body := w.Body.String()
		_, arguments, _ := strings.Cut(body, `"arguments":"`)
		if strings.Count(body, `{"content":`) != 3 || strings.Index(arguments, `"`) != 12*tokenBytes || !strings.Contains(body, `"completion_tokens":20`) {
			t.Errorf("want 3 events of text, a call of 12 tokens, and a usage of 20:\n%s", body)
		}
	})
}

func TestHeldRoleComesWithFirstText(t *testing.T) {
	for holds, writes := range map[string]int{"": 4, "yes": 3} { // the headers, the call and [DONE] have one each
		simtest.Test(t, func(t *testing.T) {
			w := newTimed()
			started(t, ServerConfig{Profile: tenBlocks}).ServeHTTP(w, streamOfTwenty(t, http.Header{BufferedTokensHeader: {"20"}, HoldRoleHeader: {holds}}))
			if w.flushes != writes {
				t.Errorf("%s=%q took %d writes, want %d", HoldRoleHeader, holds, w.flushes, writes)
			}
		})
	}
}

func TestDeferredRequestShowsInBothGauges(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		s := started(t, ServerConfig{Model: "m", Profile: tenBlocks})
		go s.ServeHTTP(httptest.NewRecorder(), streamOfTwenty(t, http.Header{DeferredMillisHeader: {"100"}}))
		for _, want := range []string{"1", "0"} {
			time.Sleep(50 * time.Millisecond)
			page := httptest.NewRecorder()
			s.ServeHTTP(page, httptest.NewRequest(http.MethodGet, "/metrics", nil))
			for _, series := range []string{`waiting{engine="0",model_name="m"} `, `reason="deferred"} `} {
				if !strings.Contains(page.Body.String(), series+want) {
					t.Errorf("the metrics lack %s%s", series, want)
				}
			}
			time.Sleep(time.Minute)
		}
	})
}
