package load

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"
)

// headerBackend names the backend that answered; the gateway sets it when its debug headers are on.
const headerBackend = "X-KVCA-Backend"

// Bounds of what a client takes from a gateway.
const (
	maxEventBytes  = 1 << 20 // of one line of a stream
	maxAnswerBytes = 4 << 20 // of an answer's text
	maxErrorBytes  = 300     // of an error's body
)

// StreamAnswer is what a client got for one turn.
type StreamAnswer struct {
	Backend                string
	Text                   string
	Prompt, Cached, Output int // tokens
	// TTFT is the time from sending the request to the first text or reasoning that came back.
	TTFT time.Duration
	// HasCached says that the answer's usage had a count of cached tokens.
	HasCached bool
}

// StatusError is a response whose status is not 200.
type StatusError struct {
	Status int
	// Backend is "" unless a gateway named it. Body has the first 300 bytes.
	Backend, Body string
}

func (e *StatusError) Error() string {
	if e.Backend == "" {
		return fmt.Sprintf("status %d: %s", e.Status, e.Body)
	}
	return fmt.Sprintf("status %d, backend %q: %s", e.Status, e.Backend, e.Body)
}

// StreamChat sends one turn and reads its stream to the end.
func StreamChat(ctx context.Context, client *http.Client, url string, body []byte) (*StreamAnswer, error) {
	return streamChat(ctx, client, url, make(http.Header), body)
}

func streamChat(ctx context.Context, client *http.Client, url string, header http.Header, body []byte) (*StreamAnswer, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, url+"/v1/chat/completions", bytes.NewReader(body))
	if err != nil {
		return nil, fmt.Errorf("make a request: %w", err)
	}
	req.Header = header
	req.Header.Set("Content-Type", "application/json")
	began := time.Now()
	resp, err := client.Do(req)
	if err != nil {
		return nil, fmt.Errorf("send a chat: %w", err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		text, _ := io.ReadAll(io.LimitReader(resp.Body, maxErrorBytes)) // the status is the error
		return nil, &StatusError{resp.StatusCode, resp.Header.Get(headerBackend), string(bytes.TrimSpace(text))}
	}
	r := streamReader{began: began, answer: StreamAnswer{Backend: resp.Header.Get(headerBackend)}}
	if err := r.read(resp.Body); err != nil {
		return nil, fmt.Errorf("read the answer of %s: %w", cmp.Or(r.answer.Backend, url), err)
	}
	return &r.answer, nil
}

// streamReader puts an answer together from its stream.
type streamReader struct {
	began   time.Time
	text    strings.Builder
	counted bool // usage has come
	answer  StreamAnswer
}

// streamChunk has the fields of a stream event that are used.
type streamChunk struct {
	Choices []struct {
		Delta struct {
			Content string `json:"content"`
			// Engines differ in the name of a reasoning model's thoughts.
			Reasoning        string `json:"reasoning"`
			ReasoningContent string `json:"reasoning_content"`
		} `json:"delta"`
	} `json:"choices"`
	Usage *struct {
		Prompt  int `json:"prompt_tokens"`
		Output  int `json:"completion_tokens"`
		Details struct {
			Cached *int `json:"cached_tokens"`
		} `json:"prompt_tokens_details"`
	} `json:"usage"`
	Error json.RawMessage `json:"error"`
}

var (
	errBroken    = errors.New("the stream ended before [DONE]")
	errUncounted = errors.New("the stream has no usage")
)

// read takes events until [DONE], and then the stream's end, so that the
// connection can be used again.
func (r *streamReader) read(body io.Reader) error {
	lines := bufio.NewScanner(body)
	lines.Buffer(make([]byte, 0, 4<<10), maxEventBytes)
	done := false
	for lines.Scan() {
		data, ok := bytes.CutPrefix(lines.Bytes(), []byte("data:"))
		if !ok {
			continue
		}
		data = bytes.TrimSpace(data)
		if done = string(data) == "[DONE]"; done {
			continue
		}
		if err := r.readEvent(data); err != nil {
			return err
		}
	}
	if err := lines.Err(); err != nil {
		return err
	}
	if !done {
		return errBroken
	}
	if !r.counted {
		return errUncounted
	}
	r.answer.Text = r.text.String()
	return nil
}

// readEvent reads one event.
func (r *streamReader) readEvent(data []byte) error {
	var c streamChunk
	if err := json.Unmarshal(data, &c); err != nil {
		return fmt.Errorf("decode an event: %w", err)
	}
	if len(c.Error) > 0 && string(c.Error) != "null" {
		return fmt.Errorf("an error in the stream: %.300s", c.Error)
	}
	for _, choice := range c.Choices {
		if d := choice.Delta; cmp.Or(d.Content, d.Reasoning, d.ReasoningContent) != "" && r.answer.TTFT == 0 {
			r.answer.TTFT = time.Since(r.began)
		}
		r.text.WriteString(choice.Delta.Content)
	}
	if r.text.Len() > maxAnswerBytes {
		return fmt.Errorf("the answer exceeds %d bytes", maxAnswerBytes)
	}
	if c.Usage != nil {
		r.counted, r.answer.Output = true, c.Usage.Output
		r.answer.Prompt = c.Usage.Prompt
		if cached := c.Usage.Details.Cached; cached != nil {
			r.answer.Cached, r.answer.HasCached = *cached, true
		}
	}
	return nil
}
