package proxy

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"kvca/proxy/backend"
)

// answersAs answers a chat from one model, whichever the request names.
func answersAs(model string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var request struct{ Stream bool }
		_ = json.NewDecoder(r.Body).Decode(&request)
		if request.Stream {
			event := fmt.Sprintf(`{"model":%q,"choices":[{"delta":{"content":"by %[1]s"},"finish_reason":"stop"}]}`, model)
			answers(200, eventStream, "data: "+event+"\n\ndata: [DONE]\n\n")(w, r)
			return
		}
		answersJSON(fmt.Sprintf(`{"model":%q,"choices":[{"message":{"content":"by %[1]s"},"finish_reason":"stop"}]}`, model))(w, r)
	}
}

func TestBodyThatIsNoAnswerMovesTheRequestOn(t *testing.T) {
	const noPath = `{"error":"Unexpected endpoint or method. (POST /v1/chat/completions)"}`
	for name, c := range map[string]struct {
		answer   http.HandlerFunc
		said     string
		isBroken bool
	}{
		"an error":       {answersJSON(`{"error":{"message":"out of memory"}}`), "out of memory", true},
		"a flat error":   {answersJSON(`{"object":"error","message":"out of memory"}`), "out of memory", true},
		"a detail":       {answersJSON(`{"detail":"no engine"}`), "no engine", true},
		"cut JSON":       {answersJSON(`{"choices":[{"message":{"content":"fi`), "not complete JSON", true},
		"a web page":     {answers(200, "text/html", "<html>"+strings.Repeat("Sign in. ", 9000)), "not complete JSON", true},
		"nothing":        {answersJSON(""), "not complete JSON", true},
		"a missing path": {answersJSON(noPath), "Unexpected endpoint", false},
	} {
		for path, body := range map[string]string{
			chatPath: chat("hi"), "/v1/responses": `{"model":"m","stream":true,"input":"hi"}`, "/v1/embeddings": `{"model":"m","input":"hi"}`,
			"/v1/messages/count_tokens": chat("hi"), "/api/chat": chat("hi"),
		} {
			inVirtualFleet(t, name+path, func(f *virtualFleet) {
				bad := f.add("bad", c.answer)
				f.want(f.ask(path, body), 502, "backend_failed", c.said)
				f.add("good", delayed(time.Second, answersJSON(saying("fine"))))
				failed := f.flood(40, 50*time.Millisecond, "fine", func(i int) <-chan reply {
					return f.begin(path, strings.Replace(body, "hi", long(i, 300), 1))
				})
				if failed > 0 || bad.served.Load() > 10 || f.breakerOpened() != c.isBroken {
					f.Errorf("%d of 40 failed, the bad engine got %d, and its breaker opened: %t", failed, bad.served.Load(), f.breakerOpened())
				}
			})
		}
	}
}

func TestObjectWithNothingOfAnAnswerMovesTheRequestOn(t *testing.T) {
	for _, body := range []string{`{}`, `{"message":"Unauthorized"}`, `{"status":"ok"}`, `{"code":500,"msg":"no worker","choices":null}`} {
		for _, path := range []string{chatPath, "/v1/completions", "/v1/responses", "/v1/messages"} {
			inVirtualFleet(t, body+path, func(f *virtualFleet) {
				f.add("bad", answersJSON(body))
				f.want(f.ask(path, chat("hi")), 502, "not a response of this API")
				f.add("good", delayed(time.Second, answersJSON(saying("fine"))))
				if failed := f.flood(10, 0, "fine", func(i int) <-chan reply { return f.begin(path, chat(long(i, 300))) }); failed > 0 {
					f.Errorf("%d of 10 failed", failed)
				}
			})
		}
	}
}

func TestErrorUnderStatus200ThatBlamesTheRequestIsA400(t *testing.T) {
	inVirtualFleet(t, "", func(f *virtualFleet) {
		refusal := answersJSON(`{"error":{"message":"no such tool","code":400}}`)
		a, b := f.add("a", refusal), f.add("b", refusal)
		f.want(f.ask(chatPath, chat("hi")), 400, "no such tool")
		if n := a.served.Load() + b.served.Load(); n != 1 {
			f.Errorf("the engines got %d requests", n)
		}
	})
}

func TestUnusualAnswersPass(t *testing.T) {
	for name, c := range map[string]struct{ path, kind, body string }{
		"Python's numbers":       {chatPath, "application/json", `{"choices":[{"text":"a","logprobs":[-Infinity]}],"usage":{"prompt_tokens":NaN}}`},
		"an error that is null":  {chatPath, "application/json", `{"error":null,"choices":[]}`},
		"a failed response":      {"/v1/responses", "application/json", `{"error":{"code":"server_error"},"status":"failed","output":[]}`},
		"a list of completions":  {"/v1/completions", "application/json", `[{"choices":[{"text":"a"}]}]`},
		"an engine's own shape":  {"/generate", "application/json", `{"text_output":"a","status":"ok"}`},
		"an unknown shape":       {chatPath, "application/json", `{"generation":"a"}`},
		"a notice and an answer": {chatPath, "application/json", `{"code":0,"message":"ok","choices":[{"text":"a"}]}`},
		"mislabelled events":     {chatPath, "text/plain", chunk + lastOnes},
		"mislabelled JSON lines": {"/api/chat", "application/json", `{"done":false}` + "\n" + `{"done":true}` + "\n"},
		"embeddings as bytes":    {"/v1/embeddings", "application/octet-stream", "\x00\x01"},
		"a list of scores":       {"/v1/rerank", "application/json", `[{"score":1,"document":{"error":"x"}}]`},
		"speech":                 {"/v1/audio/speech", "audio/mpeg", "ID3"},
	} {
		atBothDoors(t, name, func(f *virtualFleet) {
			f.add("a", answers(200, c.kind, c.body))
			if r := f.ask(c.path, chat("hi")); r.status != 200 || r.err != nil || r.text != c.body {
				f.Error(r)
			}
		})
	}
}

func TestAnswerFromAnotherModelIsNotDelivered(t *testing.T) {
	const both = `{"id":"m"},{"id":"writer"}`
	for name, add := range map[string]func(f *virtualFleet) *virtualEngine{
		"it lists what it has not loaded": func(f *virtualFleet) *virtualEngine { return f.addListing("wrong", both, answersAs("writer")) },
		"it has changed its model": func(f *virtualFleet) *virtualEngine {
			e := f.add("wrong", answersAs("writer"))
			e.route("/v1/models", answersJSON(`{"data":[{"id":"writer"}]}`))
			return e
		},
		"its configuration is stale": func(f *virtualFleet) *virtualEngine {
			e := f.start("wrong", answersAs("writer"))
			e.route("/v1/models", answersJSON(`{"data":[{"id":"writer"}]}`))
			f.register(backend.Config{ID: "wrong", Models: []string{"m"}})
			return e
		},
	} {
		for _, stream := range []bool{false, true} {
			inVirtualFleet(t, fmt.Sprint(name, " ", stream), func(f *virtualFleet) {
				f.addListing("writer", `{"id":"writer"}`, answersAs("writer"))
				f.add("right", delayed(time.Second, answersAs("m")))
				wrong := add(f)
				failed := f.flood(30, 20*time.Millisecond, "by m", func(i int) <-chan reply {
					return f.begin(chatPath, fmt.Sprintf(`{"stream":%t,`, stream)+chatFor("m", i)[1:])
				})
				if failed > 0 || wrong.served.Load() != 1 || f.breakerOpened() {
					f.Errorf("%d of 30 failed, and the wrong engine got %d", failed, wrong.served.Load())
				}
				if avoided := f.statusOf("wrong").Avoided; len(avoided) != 1 || avoided[0].Reason != "other_model" {
					f.Errorf("status shows %v", avoided)
				}
			})
		}
	}
	atBothDoors(t, "no other backend", func(f *virtualFleet) {
		f.addListing("wrong", both, answersAs("writer"))
		for _, body := range []string{chat("hi"), streamAPIs["chat"].body("hi")} {
			if r := f.ask(chatPath, body); strings.Contains(r.text, "by writer") || r.err == nil && !strings.Contains(r.text, "another model") {
				f.Error(r)
			}
		}
	})
	inVirtualFleet(t, "named behind long embeddings", func(f *virtualFleet) {
		f.addListing("wrong", both, answersJSON(`{"data":[[`+strings.Repeat("0.5,", 50_000)+`0]],"model":"writer"}`))
		if r := f.ask("/v1/embeddings", chat("hi")); r.err == nil || json.Valid([]byte(r.text)) || len(f.statusOf("wrong").Avoided) != 1 {
			f.Error(r)
		}
	})
}

func TestOtherNamesOfAModelAreHarmless(t *testing.T) {
	for name, c := range map[string]struct {
		cards, answered string
		configured      []string
		beside          string // the cards of a drained backend
	}{
		"a path":                     {cards: `{"id":"m"}`, answered: "/models/m.gguf"},
		"served names":               {cards: `{"id":"first","root":"/w"},{"id":"m","root":"/w"}`, answered: "first", beside: `{"id":"m","root":"/other"}`},
		"an alias":                   {cards: `{"id":"first","aliases":["m"]},{"id":"m"}`, answered: "first"},
		"an adapter":                 {cards: `{"id":"base"},{"id":"m","parent":"base"}`, answered: "base"},
		"a second instance":          {cards: `{"id":"m"},{"id":"m:2"}`, answered: "m:2"},
		"a proxy's own alias":        {cards: `{"id":"m"}`, answered: "large", beside: `{"id":"large"}`},
		"llama-swap's upstream":      {cards: `{"id":"m","owned_by":"llama-swap"},{"id":"large","owned_by":"llama-swap"}`, answered: "large"},
		"renamed":                    {cards: `{"id":"large"}`, answered: "large", configured: []string{"m"}, beside: `{"id":"large"}`},
		"renamed like a served name": {cards: `{"id":"large"}`, answered: "large", configured: []string{"m"}, beside: `{"id":"large"},{"id":"m","root":"large"}`},
		"both listed and configured": {cards: `{"id":"m"},{"id":"large"}`, answered: "large", configured: []string{"m", "large"}, beside: `{"id":"large"}`},
		"a dated snapshot":           {cards: `{"id":"m"},{"id":"m-2026-08-06"}`, answered: "m-2026-08-06", beside: `{"id":"large"}`},
		"both names configured":      {cards: `{"id":"large"}`, answered: "large", configured: []string{"m", "large"}, beside: `{"id":"m"}`},
	} {
		inVirtualFleet(t, name, func(f *virtualFleet) {
			f.addListing("beside", c.beside, status(503))
			f.start("a", answersAs(c.answered)).route("/v1/models", answersJSON(`{"data":[`+c.cards+`]}`))
			f.register(backend.Config{ID: "a", Models: c.configured})
			f.want(f.ask(chatPath, chat("hi")), 200, "by "+c.answered)
			f.want(f.ask(chatPath, streamAPIs["chat"].body("hi")), 200, "by "+c.answered)
		})
	}
}

func TestEnginesOwnFailureUnderA4xxMovesOn(t *testing.T) {
	const lmStudio = `{"id":"m","owned_by":"organization_owner"}`
	for name, c := range map[string]struct {
		card, message string
		status, want  int
	}{
		"a load fails":           {lmStudio, `Failed to load model "m". Error: insufficient system resources.`, 400, 200},
		"a model is evicted":     {lmStudio, "Model unloaded.", 400, 200},
		"mlx-lm's exception":     {`{"id":"m"}`, "No safetensors found", 404, 200},
		"the client's own words": {lmStudio, "Unknown role: Failed to load model", 400, 400},
	} {
		inVirtualFleet(t, name, func(f *virtualFleet) {
			var isFirst bool
			for _, id := range []string{"a", "b"} {
				f.addListing(id, c.card, func(w http.ResponseWriter, r *http.Request) {
					if isFirst = !isFirst; isFirst {
						answers(c.status, "application/json", fmt.Sprintf(`{"error":%q}`, c.message))(w, r)
						return
					}
					chatAnswer(w, r)
				}).route("/api/v1/models", answersJSON(`{"models":[]}`))
			}
			f.want(f.ask(chatPath, chat("hi")), c.want)
		})
	}
}
