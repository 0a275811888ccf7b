package tokens

import (
	"slices"
	"testing"

	"kvca/state/cbr"
)

func TestAnEngineWithoutAgentRenderersStillRendersChats(t *testing.T) {
	s, e := newService(t, Config{}), &fakeEngine{id: "old", handler: vllm()}
	r := chat(1, e)
	r.Endpoint = cbr.Messages
	wantFailure(t, s, r, UnsupportedEndpoint)
	wantFailure(t, s, r, UnsupportedEndpoint)
	want(t, s, chat(2, e), FromRender, hiIDs)
	if got := e.questions(); !slices.Equal(got, []string{"/v1/messages/render", chatRender}) {
		t.Errorf("the engine was asked for %v", got)
	}
}

func TestMediaAreRenderedWithoutTensors(t *testing.T) {
	const answer = `{"token_ids":[1,2],"features":{"mm_hashes":{"image":["a"]},"mm_placeholders":{"image":[{"offset":0,"length":1}]}}}`
	for endpoint, body := range map[cbr.Endpoint]string{
		cbr.Chat:      `{"messages":[{"content":[{"type":"image_url"}]}]}`,
		cbr.Messages:  `{"messages":[{"content":[{"type":"tool_result","content":[{"type":"image"}]}]}]}`,
		cbr.Responses: `{"input":[{"type":"function_call_output","output":[{"type":"input_image"}]}]}`,
	} {
		e := &fakeEngine{id: "e", handler: always(200, answer)}
		r := chat(1, e)
		r.Endpoint, r.Body = endpoint, textOf(body+"\n")
		want(t, newService(t, Config{}), r, FromRender, []uint32{1, 2})
		if got := e.last(); got.target != endpoint.String()+"/render" || got.body != body[:len(body)-1]+`,"mm_payload":"none"}` {
			t.Errorf("asked %v", got)
		}
	}
}

// Agents send their own fields, which follow the last message in the cache key.
func TestATurnWithUnknownFieldsIsFoundByTheNext(t *testing.T) {
	s, e := newService(t, Config{}), &fakeEngine{id: "e", handler: vllm()}
	r := chat(1, e)
	r.LastMessage = 7
	want(t, s, r, FromRender, hiIDs)
	want(t, s, r, FromCache, hiIDs)
	r.Key = 2 // the other fields differ, and the engine may render them
	want(t, s, r, FromRender, hiIDs)
	e.kill(true)
	next := chat(3, e)
	next.Earlier = []uint64{7}
	want(t, s, next, FromEarlier, hiIDs)
}
