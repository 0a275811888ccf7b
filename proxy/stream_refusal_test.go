package proxy

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"kvca/bench/sim/engine"
)

func TestRefusalBehindACommentKeepsItsMeaning(t *testing.T) {
	const tooLong = "This model's maximum context length is 8192 tokens."
	for name, c := range map[string]struct {
		status                     int
		message                    string
		responses, chat, anthropic string
	}{
		"too long":           {400, tooLong, "context_length_exceeded", "context_length_exceeded", "invalid_request_error"},
		"too long, as a 500": {500, tooLong, "context_length_exceeded", "invalid_request_error", "invalid_request_error"},
		"malformed":          {422, "no such role", "invalid_prompt", "invalid_request_error", "invalid_request_error"},
		"full":               {429, "later", "backend_refused", "rate_limit_error", "rate_limit_error"},
		"broken":             {500, "out of memory", "backend_refused", "server_error", "api_error"},
	} {
		inVirtualFleet(t, name, func(f *virtualFleet) {
			refusal := fmt.Sprintf(`{"error":{"message":%q,"code":%d}}`, c.message, c.status)
			f.add("a", delayed(20*time.Second, answers(c.status, "application/json", refusal)))
			for api, word := range map[string]string{"responses": `"error":{"code":"` + c.responses, "chat": c.chat, "messages": c.anthropic} {
				f.want(f.ask(streamAPIs[api].path, streamAPIs[api].body("hi")), 200, word, c.message)
			}
		})
	}
}

func TestPairGivesTheClientThePrefillEnginesLastError(t *testing.T) {
	g := newSplitRig(t, engine.SGLangRooms, "p1 d1")
	api := streamAPIs["responses"]
	failing := func(w http.ResponseWriter, r *http.Request, _ http.Handler) {
		io.Copy(io.Discard, r.Body)
		api.sends(api.opening+fmt.Sprintf(api.failure, 0, "server_error", "no known words"), nil)(w, r)
	}
	g.fail([]fault{failing, failing}, []fault{hangs, hangs})
	if text := g.expect(502, api.path, api.body("hi")); !strings.Contains(text, "no known words") || codeOf(t, text) != "backend_failed" {
		t.Errorf("the client got %s", text)
	}
}

func TestDisguisedFailureBehindACommentIsNoInvalidPrompt(t *testing.T) {
	const failure = `{"error":{"message":"500: out of memory","type":"invalid_request_error","code":400}}`
	inVirtualFleet(t, "SGLang", func(f *virtualFleet) {
		f.addListing("a", `{"id":"m","owned_by":"sglang"}`, delayed(20*time.Second, answers(400, "application/json", failure)))
		api := streamAPIs["responses"]
		f.want(f.ask(api.path, api.body("hi")), 200, `"error":{"code":"backend_refused`, "out of memory")
	})
}

func TestRefusalForLengthBehindACommentGivesWayToTheLongerEnginesFailure(t *testing.T) {
	const tooLong = `{"error":{"message":"This model's maximum context length is 8192 tokens."}}`
	inVirtualFleet(t, "the longer engine breaks", func(f *virtualFleet) {
		var asked atomic.Int64
		answer := delayed(20*time.Second, func(w http.ResponseWriter, r *http.Request) {
			if asked.Add(1) > 1 {
				aborts(w, r)
			}
			answers(400, "application/json", tooLong)(w, r)
		})
		f.addListing("short", `{"id":"m","max_model_len":8192}`, answer)
		f.addListing("long", `{"id":"m","max_model_len":99999}`, answer)
		f.must(f.pool.Drain("long"))
		api := streamAPIs["responses"]
		done := f.begin(api.path, api.body("hi"))
		f.must(f.pool.Undrain("long"))
		f.want(<-done, 200, `"error":{"code":"backend_failed`)
		if asked.Load() != 2 {
			f.Errorf("%d engines were asked, want 2", asked.Load())
		}
	})
}

func TestDisguisedFailureGetsItsTrueStatus(t *testing.T) {
	atBothDoors(t, "SGLang", func(f *virtualFleet) {
		f.addListing("a", `{"id":"m","owned_by":"sglang"}`, recordedAnswers(t, "full_queue.json")["resp whole"].serve)
		f.want(f.ask(sglangRequest("resp whole", 1)), 503)
	})
}
