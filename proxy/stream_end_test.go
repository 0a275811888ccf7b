package proxy

import (
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/request/intake"
)

func TestStreamThatStopsAtAnyByteGetsAnError(t *testing.T) {
	longtest.SkipIfShort(t)
	for name, api := range streamAPIs {
		inVirtualFleet(t, name, func(f *virtualFleet) {
			e, whole := f.add("a", nil), api.whole()
			for n := range len(whole) + 1 {
				e.answer(answers(200, api.contentType, whole[:n]))
				r := f.ask(api.path, api.body("hi"))
				failed := r.status == 502 || r.err != nil && r.has(200, "stream_broken")
				if failed != (n < len(strings.TrimSpace(whole))) {
					f.Fatalf("the engine sent %q: %v", whole[:n], r)
				}
			}
		})
	}
}

func TestStreamsWithoutTheUsualLastEvent(t *testing.T) {
	const open0, open1 = `{"choices":[{"index":0,"finish_reason":null}]}`, `{"choices":[{"index":1,"finish_reason":""}]}`
	const stop0, stop1 = `{"choices":[{"index":0,"finish_reason":"stop"}]}`, `{"choices": [{"finish_reason": "tool_calls", "index": 1}]}`
	for name, c := range map[string]struct {
		path   string
		events []string
		whole  bool
	}{
		"finish_reason":          {chatPath, []string{open0, stop0}, true},
		"usage behind it":        {chatPath, []string{open0, stop0, `{"choices":[],"usage":{}}`}, true},
		"a second tool call":     {chatPath, []string{`{"choices":[{"delta":{"tool_calls":[{"index":1}]},"index":0}]}`, stop0}, true},
		"both choices":           {chatPath, []string{open0, open1, stop0, stop1}, true},
		"one choice of two":      {chatPath, []string{open0, open1, stop0}, false},
		"finish_reason in text":  {chatPath, []string{`{"choices":[{"delta":{"content":"\"finish_reason\":\"stop\""}}]}`}, false},
		"responses without name": {"/v1/responses", []string{`{"response":{"output":[{"type":"message"}]},"type":"response.completed"}`}, true},
		"a delta without name":   {"/v1/responses", []string{`{"type":"response.output_text.delta","delta":"response.completed"}`}, false},
		"llama.cpp":              {"/completion", []string{`{"stop":false}`, `{"stop":true}`}, true},
		"llama.cpp stops short":  {"/completion", []string{`{"stop":false}`}, false},
		"TGI stops short":        {"/generate_stream", []string{`{"generated_text":null}`}, false},
		"SGLang stops short":     {"/generate", []string{`{"meta_info":{"finish_reason":null}}`}, false},
	} {
		inVirtualFleet(t, name, func(f *virtualFleet) {
			f.add("a", answers(200, eventStream, "data: "+strings.Join(c.events, "\n\ndata: ")+"\n\n"))
			if r := f.ask(c.path, `{"model":"m","messages":[],"input":"x","prompt":"x","text":"x"}`); r.status != 200 || (r.err == nil) != c.whole {
				f.Error(r)
			}
		})
	}
}

func TestCommentsDoNotCutAStreamWithAContentLength(t *testing.T) {
	inVirtualFleet(t, "chat", func(f *virtualFleet) {
		api := streamAPIs["chat"]
		f.add("a", func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Length", strconv.Itoa(len(api.whole())))
			sse([]string{api.token}, delayed(time.Minute, api.sends(api.ending, nil)))(w, r)
		})
		f.want(f.ask(api.path, api.body("hi")), 200, api.whole())
	})
}

func TestShutdownGivesEachRequestAnError(t *testing.T) {
	for name, api := range streamAPIs {
		inVirtualFleet(t, name, func(f *virtualFleet) {
			e := f.add("a", api.sends(api.opening+api.token, staysSilent))
			begun := f.begin(api.path, api.body("begun"))
			e.answer(staysSilent)
			commented, unstreamed := f.begin(chatPath, streamed(chat("commented"))), f.begin(chatPath, chat("unstreamed"))
			queued := f.begin(chatPath, chat("queued"))
			time.Sleep(20 * time.Second)
			f.cut(intake.ErrShuttingDown)
			if r := <-begun; !r.has(200, api.token, "shutting_down") || r.err == nil {
				f.Error(r)
			}
			f.want(<-commented, 200, `data: {"error"`, "shutting_down")
			f.want(<-unstreamed, 503, "shutting_down")
			f.want(<-queued, 503, "shutting_down")
		}, withQueue(3))
	}
}
