package proxy

import (
	"fmt"
	"math"
	"net/http"
	"strings"
	"testing"
	"time"
)

// tokenAPI has the events of one API's stream. text and call have a verb for their text, and ending one for the count of tokens.
type tokenAPI struct {
	streamAPI
	text, call string
}

func tokenAPIs() map[string]tokenAPI {
	data := func(value string) string { return "data: " + value + "\n\n" }
	named := func(name, members string) string {
		return "event: " + name + "\n" + data(`{"type":"`+name+`",`+members+"}")
	}
	choice := func(members string) string { return data(`{"choices":[{"index":0,` + members + "}]}") }
	ending := choice(`"finish_reason":"stop"`) + data(`{"choices":[],"usage":{"prompt_tokens":9,"completion_tokens":%d}}`) + data("[DONE]")
	const usage, messages = `"usage":{"input_tokens":9,"output_tokens":%d}`, `"messages":[{"role":"user","content":%q}]`
	return map[string]tokenAPI{
		"chat": {
			streamAPI{path: chatPath, request: messages, contentType: eventStream, opening: choice(`"delta":{"role":"assistant"}`), ending: ending},
			choice(`"delta":{"content":%q}`), choice(`"delta":{"tool_calls":[{"function":{"arguments":%q}}]}`),
		},
		"completions": {
			streamAPI{path: "/v1/completions", request: `"prompt":%q`, contentType: eventStream, ending: ending},
			choice(`"text":%q`), choice(`"text":%q`),
		},
		"messages": {
			streamAPI{
				path: "/v1/messages", request: messages, contentType: eventStream, opening: streamAPIs["messages"].opening,
				ending: named("message_delta", `"delta":{"stop_reason":"end_turn"},`+usage) + streamAPIs["messages"].ending,
			},
			named("content_block_delta", `"delta":{"text":%q}`), named("content_block_delta", `"delta":{"partial_json":%q}`),
		},
		"responses": {
			streamAPI{
				path: "/v1/responses", request: `"input":%q`, contentType: eventStream, opening: opening("resp_1"),
				ending: named("response.completed", `"response":{`+usage+"}"),
			},
			named("response.output_text.delta", `"delta":%q`), named("response.function_call_arguments.delta", `"delta":%q`),
		},
		"ollama": {
			streamAPI{path: "/api/chat", request: messages, contentType: "application/x-ndjson", ending: `{"done":true,"prompt_eval_count":9,"eval_count":%d}` + "\n"},
			`{"message":{"content":%q},"done":false}` + "\n", `{"message":{"tool_calls":[{"function":{"arguments":{"code":%q}}}]},"done":false}` + "\n",
		},
	}
}

// tokenScript is an answer of hidden tokens, events of text, a tool call of held tokens, and the same text again. Each token is the word.
type tokenScript struct {
	hidden, events, perEvent, held int
	word                           string
}

const scriptedStep = 20 * time.Millisecond

// play answers after a prefill of that length. It calls beforeEnd when all text has been sent.
func (s tokenScript) play(api tokenAPI, prefill time.Duration, beforeEnd func()) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		send := func(format string, events, tokens int) {
			for range events {
				time.Sleep(time.Duration(tokens) * scriptedStep)
				fmt.Fprintf(w, format, strings.Repeat(s.word, tokens))
				w.(http.Flusher).Flush()
			}
		}
		time.Sleep(prefill)
		api.sends(api.opening, nil)(w, r)
		time.Sleep(time.Duration(s.hidden) * scriptedStep)
		send(api.text, s.events, s.perEvent)
		send(api.call, min(s.held, 1), s.held)
		send(api.text, s.events, s.perEvent)
		time.Sleep(time.Millisecond)
		beforeEnd()
		fmt.Fprintf(w, api.ending, s.hidden+2*s.events*s.perEvent+s.held)
	}
}

func (d *diagnosed) wantScriptedStep(where string, ms *float64) {
	d.Helper()
	if ms == nil {
		d.Errorf("%s has no time per token", where)
	} else if math.Abs(*ms/float64(scriptedStep.Milliseconds())-1) > 0.1 {
		d.Errorf("%s has %v ms a token, want %v", where, *ms, scriptedStep)
	}
}

func TestTimePerTokenIsTheEnginesWhateverEventsCarry(t *testing.T) {
	for kind, c := range map[string]struct {
		tokenScript
		needsCount bool // the text alone misleads
	}{
		"plain":                  {tokenScript{events: 50, perEvent: 1, word: " the"}, false},
		"20 in an event":         {tokenScript{events: 2, perEvent: 20, word: " the"}, false},
		"a held call":            {tokenScript{events: 10, perEvent: 1, held: 200, word: "code"}, false},
		"some hidden reasoning":  {tokenScript{hidden: 100, events: 50, perEvent: 1, word: " the"}, false},
		"much hidden reasoning":  {tokenScript{hidden: 900, events: 20, perEvent: 1, word: " the"}, false},
		"drafts of digits":       {tokenScript{events: 50, perEvent: 3, word: "1"}, true},
		"a call of short tokens": {tokenScript{events: 10, perEvent: 1, held: 200, word: "()"}, true},
		"a call of long tokens":  {tokenScript{events: 10, perEvent: 1, held: 100, word: " because"}, true},
	} {
		for name, api := range tokenAPIs() {
			inDiagnosedFleet(t, kind+"/"+name, func(d *diagnosed) {
				d.add("a", c.play(api, 200*time.Millisecond, func() {
					if !c.needsCount {
						d.wantScriptedStep("the running stream", d.status().Usage.Models[0].TimePerToken)
					}
				}))
				d.want(d.ask(api.path, api.body("hi")), 200)
				s := d.status()
				d.wantScriptedStep("the usage", s.Usage.Models[0].TimePerToken)
				d.wantScriptedStep("the backend", s.Backends[0].LastMinute.TPOT)
			})
		}
	}
}

func TestRoleOfVLLMTellsHiddenReasoningFromPrefill(t *testing.T) {
	for name, script := range map[string]tokenScript{
		"long words behind reasoning": {hidden: 200, events: 50, perEvent: 1, word: " because"},
		"drafts of digits":            {events: 50, perEvent: 3, word: "1"},
	} {
		inDiagnosedFleet(t, name, func(d *diagnosed) {
			api := tokenAPIs()["chat"]
			d.addListing("a", `{"id":"m","owned_by":"vllm"}`, script.play(api, 5*time.Second, func() {}))
			d.want(d.ask(api.path, api.body("hi")), 200)
			d.wantScriptedStep("the backend", d.status().Backends[0].LastMinute.TPOT)
		})
	}
}

func TestAnswerInOnePieceHasNoTimePerToken(t *testing.T) {
	for name, api := range tokenAPIs() {
		inDiagnosedFleet(t, name, func(d *diagnosed) {
			call := fmt.Sprintf(api.call, strings.Repeat("code", 100))
			d.add("a", delayed(6*time.Second, api.sends(api.opening+call+call+fmt.Sprintf(api.ending, 300), nil)))
			d.want(d.ask(api.path, api.body("hi")), 200)
			if s := d.status(); s.Usage.Models[0].TimePerToken != nil || s.Backends[0].LastMinute.TPOT != nil {
				d.Errorf("got %s", d.get("/cluster/status"))
			}
		})
	}
}

func TestSilentStreamBesideOneThatFlowsIsNoHang(t *testing.T) {
	for engine, kind := range testableEngines {
		inVirtualFleet(t, engine, func(f *virtualFleet) {
			api, s := tokenAPIs()["chat"], f.addScheduler(kind)
			s.stopped.Store(true) // neither its counters nor a test request speak for it
			s.answer(tokenScript{events: 1, perEvent: 1, held: 9000, word: "code"}.play(api, 0, func() {}))
			silent := f.begin(api.path, api.body("write a file"))
			s.answer(tokenScript{events: 100, perEvent: 50, word: " the"}.play(api, 0, func() {}))
			f.want(f.ask(api.path, api.body("tell a story")), 200, "[DONE]")
			f.want(<-silent, 200, "[DONE]")
			f.wantReason("")
		})
	}
}
