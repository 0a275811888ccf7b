package load

import (
	"context"
	"errors"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
)

func TestStreamIsReadToItsEnd(t *testing.T) {
	const events = `data: {"choices":[{"delta":{"role":"assistant","content":""}}]}

data: {"choices":[{"delta":{"content":"a b"}}]}

data: {"choices":[{"delta":{"content":" c"}}]}

`
	const usage = `data: {"choices":[],"usage":{"prompt_tokens":9,"completion_tokens":2,"prompt_tokens_details":{"cached_tokens":4}}}

`
	const end = "data: [DONE]\n\n"
	r := streamReader{began: time.Now()}
	err := r.read(strings.NewReader(events + usage + end))
	a := r.answer
	if err != nil || a.Text != "a b c" || a.Prompt != 9 || a.Output != 2 || a.Cached != 4 {
		t.Errorf("answer %+v, %v", a, err)
	}
	for _, cut := range []string{events, events + end, events + usage} {
		if err := new(streamReader).read(strings.NewReader(cut)); !errors.Is(err, errBroken) && !errors.Is(err, errUncounted) {
			t.Errorf("%q: %v", cut, err)
		}
	}
}

const (
	roleEvent  = `data: {"choices":[{"delta":{"role":"assistant","content":""}}]}` + "\n\n"
	textEvent  = `data: {"choices":[{"delta":{"content":"ab"}}]}` + "\n\n"
	usageEvent = `data: {"choices":[],"usage":{"prompt_tokens":40,"prompt_tokens_details":{"cached_tokens":32}}}` + "\n\n"
	doneEvent  = "data: [DONE]\n\n"
)

func TestAnswerIsPutTogetherFromItsStream(t *testing.T) {
	r := streamReader{began: time.Now().Add(-time.Second)}
	if err := r.read(strings.NewReader(roleEvent + textEvent + textEvent + usageEvent + doneEvent)); err != nil {
		t.Fatal(err)
	}
	if a := r.answer; a.Text != "abab" || a.Prompt != 40 || a.Cached != 32 || a.TTFT < time.Second {
		t.Errorf("answer is %+v", a)
	}
}

func TestRoleChunkIsNotAFirstToken(t *testing.T) {
	r := streamReader{began: time.Now().Add(-time.Second)}
	if err := r.read(strings.NewReader(roleEvent + usageEvent + doneEvent)); err != nil || r.answer.TTFT != 0 {
		t.Errorf("first token after %v, error %v", r.answer.TTFT, err)
	}
}

func TestUnfinishedStreamIsAnError(t *testing.T) {
	for stream, want := range map[string]error{
		textEvent + usageEvent: errBroken,
		textEvent + doneEvent:  errUncounted,
		"":                     errBroken,
	} {
		var r streamReader
		if err := r.read(strings.NewReader(stream)); !errors.Is(err, want) {
			t.Errorf("%q: %v", stream, err)
		}
	}
	var r streamReader
	err := r.read(strings.NewReader(textEvent + `data: {"error":{"message":"engine died"}}` + "\n\n" + doneEvent))
	if err == nil || !strings.Contains(err.Error(), "engine died") {
		t.Errorf("an error in the stream: %v", err)
	}
}

func TestReasoningIsAFirstTokenButNoText(t *testing.T) {
	for _, member := range []string{"reasoning", "reasoning_content"} {
		r := streamReader{began: time.Now().Add(-time.Second)}
		err := r.read(strings.NewReader(strings.Replace(textEvent, "content", member, 1) + usageEvent + doneEvent))
		if err != nil || r.answer.TTFT == 0 || r.answer.Text != "" {
			t.Errorf("%s: %+v, %v", member, r.answer, err)
		}
	}
}

// lateServer never responds to the first requests. It responds to the next one slowly, with a first
// token after a second.
type lateServer struct {
	unanswered int
	named      []string // the timeout that each request declared
}

func (s *lateServer) RoundTrip(r *http.Request) (*http.Response, error) {
	s.named = append(s.named, r.Header.Get("X-Stainless-Timeout"))
	body, w := io.Pipe()
	stop := context.AfterFunc(r.Context(), func() { w.CloseWithError(r.Context().Err()) })
	if len(s.named) > s.unanswered {
		time.AfterFunc(time.Second, func() { io.WriteString(w, textEvent) })
		time.AfterFunc(time.Hour, func() {
			io.WriteString(w, usageEvent+doneEvent)
			stop()
			w.Close()
		})
	}
	return &http.Response{StatusCode: http.StatusOK, Body: body}, nil
}

func TestClientLeavesAtItsTimeoutAndAsksAgain(t *testing.T) {
	for unanswered, wantErr := range []error{nil, nil, nil, errNoFirstToken} {
		simtest.Test(t, func(t *testing.T) {
			server := &lateServer{unanswered: unanswered}
			c := SessionClient{HTTP: &http.Client{Transport: server}, URLs: []string{"http://gateway"}, Timeout: time.Minute}
			o := c.Ask(t.Context(), Turn{User: []Piece{{Bytes: 10}}})
			if o.Err != wantErr || !slices.Equal(server.named, slices.Repeat([]string{"60"}, min(unanswered+1, maxAsks))) {
				t.Fatalf("%d unanswered: error %v after requests that name %q", unanswered, o.Err, server.named)
			}
			if want := time.Duration(unanswered)*time.Minute + time.Second; o.Err == nil && o.Answer.TTFT != want {
				t.Errorf("%d unanswered: first token after %v, want %v", unanswered, o.Answer.TTFT, want)
			}
		})
	}
}
