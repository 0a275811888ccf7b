package proxy

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/request/stored"
	"kvca/state/quota"
)

func TestTheBillHasAllTokensThatTheBackendReports(t *testing.T) {
	const iterations = `"iterations":[{"type":"compaction","input_tokens":9000,"cache_read_input_tokens":500,"output_tokens":300},{"input_tokens":40,"output_tokens":7}]`
	for name, c := range map[string]struct {
		path, kind, body       string
		prompt, cached, output int64
	}{
		"reasoning only in the total": {chatPath, "application/json", `{"choices":[{"text":"x"}],"usage":{"prompt_tokens":30,"completion_tokens":4,"total_tokens":934}}`, 30, -1, 904},
		"the same in a stream":        {chatPath, eventStream, chunk + `data: {"choices":[],"usage":{"prompt_tokens":30,"completion_tokens":4,"total_tokens":934}}` + "\n\ndata: [DONE]\n\n", 30, -1, 904},
		"a total that is too low":     {chatPath, "application/json", `{"choices":[{"text":"x"}],"usage":{"prompt_tokens":30,"completion_tokens":4,"total_tokens":4}}`, 30, -1, 4},
		"a compaction":                {"/v1/messages", "application/json", `{"type":"message","stop_reason":"end_turn","usage":{"input_tokens":40,"output_tokens":7,` + iterations + `}}`, 9540, 500, 307},
		"a compaction in a stream": {"/v1/messages", eventStream, `data: {"type":"message_start","message":{"usage":{"input_tokens":40}}}` + "\n\n" +
			`data: {"type":"message_delta","usage":{"output_tokens":7,` + iterations + "}}\n\n" + `data: {"type":"message_stop"}` + "\n\n", 9540, 500, 307},
	} {
		var last lastRecord
		atBothDoors(t, name, func(f *virtualFleet) {
			f.add("e", answers(200, c.kind, c.body))
			f.want(f.ask(c.path, withMembers(chat("hi"), fmt.Sprintf(`"stream":%t`, c.kind == eventStream))), 200)
			if r := last.Load(); r.PromptTokens != c.prompt || r.CachedTokens != c.cached || r.OutputTokens != c.output || r.OutputEstimated {
				f.Errorf("billed %d prompt, %d cached and %d output tokens", r.PromptTokens, r.CachedTokens, r.OutputTokens)
			}
		}, last.option())
	}
}

func TestARecordingCountsByItsDuration(t *testing.T) {
	for response, want := range map[string][2]int64{
		`{"text":"twelve bytes","usage":{"type":"duration","seconds":90}}`:                         {4500, 3},
		`{"duration":"90.0","text":"twelve bytes","segments":[{"text":"twelve bytes"}]}`:           {4500, 3},
		`{"text":"x","usage":{"prompt_audio_seconds":90,"prompt_tokens":7,"completion_tokens":2}}`: {7, 2},
	} {
		var last lastRecord
		inVirtualFleet(t, "transcription", func(f *virtualFleet) {
			f.add("e", answersJSON(response))
			for _, size := range []int{1000, 400_000} {
				form := "--b\r\nContent-Disposition: form-data; name=\"file\"\r\n\r\n" + strings.Repeat("x", size) + "\r\n--b--\r\n"
				f.want(f.ask("/v1/audio/translations", form, "Content-Type", "multipart/form-data; boundary=b"), 200)
				if r := last.Load(); [2]int64{r.PromptTokens, r.OutputTokens} != want || r.Audio != 90*time.Second {
					f.Errorf("%s: billed %d and %d tokens for %v", response, r.PromptTokens, r.OutputTokens, r.Audio)
				}
			}
		}, last.option())
	}
}

func TestARecordingCountsByItsHeaderIfTheResponseHasNoDuration(t *testing.T) {
	var last lastRecord
	inVirtualFleet(t, "plain text", func(f *virtualFleet) {
		f.add("e", answers(200, "text/plain", "a tone"))
		for _, name := range []string{"tone.wav", "tone.flac"} {
			recording, err := os.ReadFile("../internal/audio/testdata/" + name)
			f.must(err)
			form := "--b\r\nContent-Disposition: form-data; name=\"file\"\r\n\r\n" + string(recording) + "\r\n--b--\r\n"
			f.want(f.ask("/v1/audio/transcriptions", form, "Content-Type", "multipart/form-data; boundary=b"), 200)
			if r := last.Load(); r.PromptTokens != 100 || r.Audio != 2*time.Second {
				f.Errorf("%s: billed %d tokens for %v", name, r.PromptTokens, r.Audio)
			}
		}
	}, last.option())
}

// strictProvider streams a chat, with usage if the request has stream_options. While isStrict, it
// rejects that field without naming it.
func strictProvider(isStrict *atomic.Bool) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		switch isAsked := strings.Contains(string(body), `"include_usage":true`); {
		case isAsked && isStrict.Load():
			answers(422, "application/json", `{"error":{"message":"unknown field"}}`)(w, r)
		case isAsked:
			answers(200, eventStream, chunk+`data: {"choices":[],"usage":{"prompt_tokens":9,"completion_tokens":777}}`+"\n\ndata: [DONE]\n\n")(w, r)
		default:
			answers(200, eventStream, chunk+"data: [DONE]\n\n")(w, r)
		}
	}
}

func TestAProviderIsAskedForAStreamsUsageUnlessItRejectsThat(t *testing.T) {
	const stream = `{"model":"big","stream":true}`
	var last lastRecord
	inVirtualFleet(t, "provider", func(f *virtualFleet) {
		var isStrict atomic.Bool
		isStrict.Store(true)
		hosted := f.addProvider(backend.KindProvider, strictProvider(&isStrict))
		for range 3 {
			f.want(f.ask(chatPath, stream), 200)
		}
		if got := hosted.served.Load(); got != 4 {
			f.Errorf("a strict provider got %d requests for three streams", got)
		}
		isStrict.Store(false)
		time.Sleep(time.Hour)
		if r := f.ask(chatPath, stream); r.text != chunk+"data: [DONE]\n\n" || last.Load().OutputTokens != 777 {
			f.Errorf("%v, billed %d", r, last.Load().OutputTokens)
		}
		isStrict.Store(true) // now the error must be the request's own
		f.want(f.ask(chatPath, stream), 422)
	}, last.option())
}

func TestAResponseInAnUnreadableCodingIsInvalid(t *testing.T) {
	atBothDoors(t, "zstd", func(f *virtualFleet) {
		f.add("e", func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Encoding", "zstd")
			answersJSON("\x28\xb5\x2f\xfd packed")(w, r)
		})
		if r := f.ask(chatPath, chat("hi")); strings.Contains(r.text, "packed") || r.status != 502 && r.err == nil {
			f.Error(r)
		}
	})
}

func TestAStoredResponseIsRequestedUncompressed(t *testing.T) {
	inVirtualFleet(t, "poll", func(f *virtualFleet) {
		var in inbox
		f.add("e", in.serve)
		f.request(http.MethodGet, "http://gateway/v1/responses/resp_1", "", "Accept-Encoding", "gzip")
		if got := in.header.Get("Accept-Encoding"); got != "identity" {
			f.Errorf("the backend was offered %q, which hides a background response's usage", got)
		}
	})
}

// keepsResponse is a provider that stores one response under its own id, and sends it byte by byte.
func keepsResponse(id string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var asked struct {
			Previous string `json:"previous_response_id"`
			Stream   bool
		}
		json.NewDecoder(r.Body).Decode(&asked)
		text := fmt.Sprintf(`{"id":%q,"previous_response_id":%q,"status":"completed"}`, id, asked.Previous)
		switch {
		case asked.Previous != "" && asked.Previous != id, r.Method == http.MethodGet && r.URL.Path != "/v1/responses/"+id:
			status(400)(w, r)
			return
		case asked.Stream:
			text = delta + "event: response.completed\ndata: " + `{"type":"response.completed","response":` + text + "}\n\n"
		}
		for i := range len(text) {
			w.Write([]byte{text[i]})
			w.(http.Flusher).Flush()
			time.Sleep(time.Millisecond)
		}
	}
}

func TestAProvidersResponseKeepsItsOwnerAfterARestart(t *testing.T) {
	for _, id := range []string{"resp_68af40", "0f8fad5b-d9cb-469f-a165-70867728950e"} {
		var signed string
		inVirtualFleet(t, "before", func(f *virtualFleet) {
			f.addProvider(backend.KindProvider, keepsResponse(id))
			signed = strings.Trim(member(f.ask("/v1/responses", `{"model":"big"}`, "Authorization", "a").text, "id"), `"`)
		}, withSomeTenants(nil))
		atBothDoors(t, "after", func(f *virtualFleet) {
			f.add("own", status(500))
			f.addProvider(backend.KindProvider, keepsResponse(id))
			goOn := func(tenant, id string) reply {
				return f.ask("/v1/responses", `{"model":"big","stream":true,"previous_response_id":"`+id+`"}`, "Authorization", tenant)
			}
			for _, guess := range []string{signed, id, stored.Sign(id, "b", "")} {
				f.want(goOn("b", guess), 404, "response_not_found")
			}
			f.want(f.request(http.MethodGet, "http://gateway/v1/responses/"+signed, "", "Authorization", "a"), 200, `{"id":"`+signed+`"`)
			f.want(goOn("a", signed), 200, `{"id":"`+signed+`","previous_response_id":"`+signed+`"`)
		}, withSomeTenants(nil))
	}
}

func TestATenantCannotSignForAProviderWithoutAKey(t *testing.T) {
	inVirtualFleet(t, "no key", func(f *virtualFleet) {
		f.start("hosted", keepsResponse("resp_1")).route("/v1/models", answersJSON(`{"data":[{"id":"big"}]}`))
		f.register(backend.Config{ID: "hosted", Kind: backend.KindProvider})
		signed := strings.Trim(member(f.ask("/v1/responses", `{"model":"big"}`, "Authorization", "a").text, "id"), `"`)
		f.want(f.request(http.MethodGet, "http://gateway/v1/responses/"+signed, "", "Authorization", "a"), 200)
		f.want(f.request(http.MethodGet, "http://gateway/v1/responses/"+stored.Sign("resp_1", "b", ""), "", "Authorization", "b"), 404)
	}, withSomeTenants(nil))
}

func TestAnOpenWebSocketKeepsToItsTokenLimit(t *testing.T) {
	for _, limit := range []quota.Limit{{Tokens: 100}, {Tokens: 100, Concurrent: 1}} {
		inVirtualFleet(t, "100 a second", func(f *virtualFleet) {
			question, answer := frame("go on"), frame(`{"usage":{"type":"duration","seconds":40}}`) // 2,000 tokens
			f.add("e", func(w http.ResponseWriter, _ *http.Request) {
				conn, rw, _ := w.(http.Hijacker).Hijack()
				defer conn.Close()
				io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
				for _, err := rw.Discard(len(question)); err == nil; _, err = rw.Discard(len(question)) {
					io.WriteString(conn, answer)
				}
			})
			conn, err := f.dialFrom("client")(f.Context(), "", "gateway:80")
			f.must(err)
			fmt.Fprintf(conn, "GET /v1/realtime HTTP/1.1\r\nHost: x\r\nAuthorization: key\r\n%s\r\n", handshake)
			in, began := bufio.NewReader(conn), time.Now()
			_, err = http.ReadResponse(in, nil)
			f.must(err)
			for range 11 {
				io.WriteString(conn, question)
				_, err = in.Discard(len(answer))
				f.must(err)
			}
			if took := time.Since(began); took < 180*time.Second || took > 210*time.Second {
				f.Errorf("20,000 tokens took %v, want about 200 s", took)
			}
			conn.Close()
			time.Sleep(time.Minute)
		}, with(withLocalLimiter), with(func(c *rigConfig) { c.Tenants = people{"key": {Name: "acme", Limits: limit}} }))
	}
}
