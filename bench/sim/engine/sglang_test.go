package engine

import (
	"encoding/json"
	"fmt"
	"net/http/httptest"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// sglangRequest returns the path and the body of the request behind a recorded response's name.
func sglangRequest(name, text string) (path string, body m) {
	body = m{"model": "sim", "stream": strings.Contains(name, "stream")}
	switch api, _, _ := strings.Cut(name, " "); api {
	case "chat":
		path, body["messages"] = "/v1/chat/completions", []m{user(text)}
	case "msg":
		path, body["messages"], body["max_tokens"] = "/v1/messages", []m{user(text)}, 4
	case "comp":
		path, body["prompt"] = "/v1/completions", text
	case "resp":
		path, body["input"] = responsesPath, text
	default:
		path, body["text"] = generatePath, text
	}
	return path, body
}

// refusalMarks matches the parts of an error response by which a gateway can recognize it.
var refusalMarks = regexp.MustCompile(`event: (error|response.failed|message_stop)|^data: \{"error"|\[DONE\]|"abort"|"server_error"|` +
	`"status_code":503|"overloaded_error"|"503: |exceeds the maximum allowed length`)

func marksOf(status int, body string) string {
	marks := refusalMarks.FindAllString(body, -1)
	slices.Sort(marks)
	return fmt.Sprint(status, marks)
}

func TestSGLangsRefusalsLookLikeRecordedOnes(t *testing.T) {
	for file, mode := range map[string]string{"full_queue.json": failFullQueue, "waiting_timeout.json": failWaitingTimeout, "errors.json": failNone} {
		var recorded map[string]struct {
			Status int
			Body   string
		}
		text, err := os.ReadFile("../../../proxy/backend/dialect/testdata/sglang/" + file)
		if err != nil || json.Unmarshal(text, &recorded) != nil || len(recorded) < 10 {
			t.Fatalf("%s has %d answers: %v", file, len(recorded), err)
		}
		s := started(t, ServerConfig{SGLang: &SGLang{}, MaxModelLen: 100})
		for name, want := range recorded {
			prompt := "hi"
			if mode == failNone {
				if !strings.HasSuffix(name, "too long") {
					continue
				}
				prompt = words(200, 1)
			}
			ask(t, s, "/sim/fail", m{"mode": mode})
			path, body := sglangRequest(name, prompt)
			got := ask(t, s, path, body)
			if marksOf(got.Code, got.Body.String()) != marksOf(want.Status, want.Body) {
				t.Errorf("%s, %s: got %d %s, want %s", file, name, got.Code, got.Body, marksOf(want.Status, want.Body))
			}
		}
	}
}

func TestSGLangRequiresTheRightKeyForEachRoute(t *testing.T) {
	s := started(t, ServerConfig{SGLang: &SGLang{APIKey: "user", AdminKey: "admin"}, Speedup: 1000})
	for path, right := range map[string]string{generatePath: "user", flushPath: "admin", weightsPath: "admin"} {
		for _, key := range []string{"", "user", "admin"} {
			r, w := httptest.NewRequest("POST", path, strings.NewReader(`{"text":"hi"}`)), httptest.NewRecorder()
			r.Header.Set("Authorization", "Bearer "+key)
			s.ServeHTTP(w, r)
			if (w.Code == 200) != (key == right) {
				t.Errorf("%s with the key %q: status %d", path, key, w.Code)
			}
		}
	}
}

func TestSGLangReportsANewPromptWithSeveralChoicesAsCached(t *testing.T) {
	s := started(t, ServerConfig{SGLang: &SGLang{}, Speedup: 1000})
	answer := object(t, ask(t, s, "/v1/completions", m{"model": "default", "prompt": words(100, 1), "n": 2}))
	if cached := dig(t, answer, "usage", "prompt_tokens_details", "cached_tokens"); cached != 96.0 {
		t.Errorf("%v tokens were cached, want 96", cached)
	}
}

func TestSGLangTakesTheRankOfGenerateFromTheBodyAlone(t *testing.T) {
	s := started(t, ServerConfig{SGLang: &SGLang{}, Ranks: 2, Speedup: 1000})
	for i, step := range []struct{ rank, cached int }{{1, 0}, {0, 0}, {1, 96}} {
		r := httptest.NewRequest("POST", generatePath, strings.NewReader(encode(m{"text": words(100, 1), "routed_dp_rank": step.rank})))
		r.Header.Set("X-Data-Parallel-Rank", "1")
		w := newTimed()
		s.ServeHTTP(w, r)
		if cached := dig(t, object(t, w), "meta_info", "cached_tokens"); cached != float64(step.cached) {
			t.Errorf("request %d: %v tokens were cached, want %d", i, cached, step.cached)
		}
	}
	for path, want := range map[string]string{
		"/server_info": `"dp_size":2`, "/v1/loads": `"dp_rank":1`, "/metrics": `sglang:num_running_reqs{dp_rank="1"`,
	} {
		if got := get(s, path).Body.String(); !strings.Contains(got, want) {
			t.Errorf("%s lacks %s: %s", path, want, got)
		}
	}
}
