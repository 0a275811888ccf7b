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
	"math/rand/v2"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"

	"kvca/internal/timing"
)

// Session is the plan of one conversation, or of an agent with its sub-agents. It has lengths and
// no text, so that it can be played many times with fresh words. Playing does not change it.
type Session []Turn

// NoTurn stands for the start of a session, where the index of a turn is expected.
const NoTurn = -1

// Turn is one request of a session.
type Turn struct {
	// After is the earlier turn whose response this one waits for, or NoTurn. Pause is the time
	// from that response until this turn is sent.
	After int
	Pause time.Duration
	// Earliest is the minimum time from the start of the session until this turn is sent.
	Earliest time.Duration
	// Continues is the earlier turn whose prompt and response begin this prompt, or NoTurn. This
	// turn waits for it too.
	Continues int
	// DroppedShare is the fraction of that response, from 0 to 1, that the client does not repeat,
	// such as reasoning.
	DroppedShare float64
	// System, unless it is empty, and User are the messages that this turn adds.
	System, User []Piece
	// AnswerTokens is the request's max_tokens, 0 for none.
	AnswerTokens int
	// Agent is the seed of the header X-Session-Id, 0 for no header.
	Agent uint64
}

// Piece is a part of a message. Pieces with the same Seed begin with the same words.
type Piece struct {
	Seed  uint64
	Bytes int
}

// AddTurn appends a turn that continues the last one.
func (s *Session) AddTurn(t Turn) {
	t.After = len(*s) - 1
	t.Continues = t.After
	*s = append(*s, t)
}

// spell returns the text of pieces. Another salt gives other words.
func spell(pieces []Piece, salt uint64) string {
	var text strings.Builder
	for _, p := range pieces {
		text.WriteString(Text(rand.New(rand.NewPCG(salt, p.Seed)), p.Bytes))
	}
	return text.String()
}

// transcript holds the messages of one turn. Other turns may read it once done is closed.
type transcript struct {
	done     chan struct{}
	earlier  *transcript   // of the turn that it continues, or nil
	messages []byte        // the messages that the turn added, as JSON, each followed by a comma
	answer   *StreamAnswer // nil if the turn failed or was not sent
}

// write sets the messages: the earlier response, and what the turn adds.
func (t *transcript) write(turn *Turn, salt uint64) {
	if t.earlier != nil {
		text := t.earlier.answer.Text
		text = strings.ToValidUTF8(text[int(turn.DroppedShare*float64(len(text))):], "")
		if text == "" {
			text = "OK" // some chat templates reject an empty message
		}
		t.addMessage("assistant", text)
	}
	if len(turn.System) > 0 {
		t.addMessage("system", spell(turn.System, salt))
	}
	t.addMessage("user", spell(turn.User, salt))
}

func (t *transcript) addMessage(role, content string) {
	t.messages = append(t.messages, `{"role":"`+role+`","content":`...)
	t.messages = append(t.messages, jsonString(content)...)
	t.messages = append(t.messages, "},"...)
}

// appendPrompt appends all messages from the start of the conversation.
func (t *transcript) appendPrompt(body []byte) []byte {
	if t.earlier != nil {
		body = t.earlier.appendPrompt(body)
	}
	return append(body, t.messages...)
}

func jsonString(text string) []byte {
	quoted, _ := json.Marshal(text) // strings can't fail
	return quoted
}

// SessionClient sends sessions as streaming chats. A turn waits for the previous response, and
// repeats it in its prompt. It is the client of `kvca demo` and `kvca bench`, and is safe for
// concurrent use.
type SessionClient struct {
	HTTP *http.Client
	// URLs are base addresses without /v1. Each turn goes to a random one.
	URLs  []string
	Model string
	// Salt chooses the words. Clients with different salts share no prompt.
	Salt uint64
	// Members are additional JSON fields for each body, each followed by a comma.
	Members string
	// Timeout is how long the client waits for a first token before it disconnects and retries, up
	// to maxAsks attempts in all. It declares that timeout in a header, as OpenAI's SDKs do. With
	// 0, it declares none and never times out.
	Timeout time.Duration
}

// maxAsks is how often OpenAI's SDKs send a request by default.
const maxAsks = 3

// errNoFirstToken is the error of a turn that reached SessionClient.Timeout.
var errNoFirstToken = errors.New("no first token within the client's timeout")

// Outcome is the result of one turn that was sent.
type Outcome struct {
	// Answer is nil if Err is set. Previous is the response that the turn continued, or nil.
	Answer, Previous *StreamAnswer
	Err              error
	// Elapsed is the time from sending the request to the end of its response, or to the error.
	Elapsed time.Duration
	// BodyBytes is the size of the request, and AnswerTokens its max_tokens.
	BodyBytes, AnswerTokens int
}

// Play sends a session's turns, and returns when none is left. No turn is sent once the context
// sending has ended, or after the failure of a turn that it waits for. The end of the context
// requests cancels the turns in flight. report may be called from several goroutines at once.
func (c *SessionClient) Play(sending, requests context.Context, s Session, report func(Outcome)) {
	began := time.Now()
	transcripts := make([]transcript, len(s))
	isAnswered := func(turn int) bool {
		if turn == NoTurn {
			return true
		}
		<-transcripts[turn].done
		return transcripts[turn].answer != nil
	}
	var turns sync.WaitGroup
	for i := range s {
		turn, t := &s[i], &transcripts[i]
		t.done = make(chan struct{})
		if turn.Continues != NoTurn {
			t.earlier = &transcripts[turn.Continues]
		}
		turns.Go(func() {
			defer close(t.done)
			if !isAnswered(turn.After) {
				return
			}
			timing.Sleep(sending, max(turn.Pause, turn.Earliest-time.Since(began)))
			if isAnswered(turn.Continues) && sending.Err() == nil {
				report(c.send(requests, turn, t))
			}
		})
	}
	turns.Wait()
}

// Ask sends a turn at once, as the first of a conversation.
func (c *SessionClient) Ask(ctx context.Context, turn Turn) Outcome {
	return c.send(ctx, &turn, new(transcript))
}

func (c *SessionClient) send(ctx context.Context, turn *Turn, t *transcript) Outcome {
	t.write(turn, c.Salt)
	body := c.body(turn, t)
	header := make(http.Header)
	if turn.Agent != 0 {
		header.Set("X-Session-Id", strconv.FormatUint(turn.Agent^c.Salt, 16))
	}
	o := Outcome{BodyBytes: len(body), AnswerTokens: turn.AnswerTokens}
	if t.earlier != nil {
		o.Previous = t.earlier.answer
	}
	began := time.Now()
	for range maxAsks {
		lost := time.Since(began)
		o.Answer, o.Err = c.askOnce(ctx, header.Clone(), body)
		if o.Err == nil && o.Answer.TTFT > 0 {
			o.Answer.TTFT += lost
		}
		if o.Err != errNoFirstToken {
			break
		}
	}
	o.Elapsed = time.Since(began)
	if o.Err == nil && o.Answer.TTFT == 0 { // its tokens had no text
		o.Answer.TTFT = o.Elapsed
	}
	t.answer = o.Answer
	return o
}

// askOnce makes one attempt, and returns errNoFirstToken if it times out.
func (c *SessionClient) askOnce(ctx context.Context, header http.Header, body []byte) (*StreamAnswer, error) {
	url := c.URLs[rand.IntN(len(c.URLs))]
	if c.Timeout == 0 {
		return streamChat(ctx, c.HTTP, url, header, body, nil)
	}
	header.Set("X-Stainless-Timeout", strconv.FormatFloat(c.Timeout.Seconds(), 'f', -1, 64))
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	timer := time.AfterFunc(c.Timeout, func() { cancel(errNoFirstToken) })
	defer timer.Stop()
	answer, err := streamChat(ctx, c.HTTP, url, header, body, timer)
	if err != nil && context.Cause(ctx) == errNoFirstToken {
		return nil, errNoFirstToken
	}
	return answer, err
}

func (c *SessionClient) body(turn *Turn, t *transcript) []byte {
	body := fmt.Appendf(nil, `{"model":%s,"stream":true,"stream_options":{"include_usage":true},%s`, jsonString(c.Model), c.Members)
	if turn.AnswerTokens > 0 {
		body = fmt.Appendf(body, `"max_tokens":%d,`, turn.AnswerTokens)
	}
	body = t.appendPrompt(append(body, `"messages":[`...))
	return append(body[:len(body)-1], "]}"...)
}

// headerBackend identifies the backend that served a request. The gateway sets it when its debug
// headers are on.
const headerBackend = "X-KVCA-Backend"

// These limit how much a client reads from a gateway.
const (
	maxEventBytes  = 1 << 20 // of one line of a stream
	maxAnswerBytes = 4 << 20 // of a response's text
	maxErrorBytes  = 300     // of an error's body
)

// StreamAnswer is what a client got for one turn.
type StreamAnswer struct {
	Backend                string
	Text                   string
	Prompt, Cached, Output int // tokens
	// TTFT is the time from sending the request to the first text or reasoning that came back.
	TTFT time.Duration
	// HasCached says that the response's usage had a count of cached tokens.
	HasCached bool
}

// StatusError is a response whose status is not 200.
type StatusError struct {
	Status int
	// Backend is "" unless a gateway reported it. Body has the first 300 bytes.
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
	return streamChat(ctx, client, url, make(http.Header), body, nil)
}

// streamChat is StreamChat with headers. If timeout is not nil, it stops that timer at the first
// token.
func streamChat(
	ctx context.Context, client *http.Client, url string, header http.Header, body []byte, timeout *time.Timer,
) (*StreamAnswer, error) {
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
	r := streamReader{began: began, timeout: timeout, answer: StreamAnswer{Backend: resp.Header.Get(headerBackend)}}
	if err := r.read(resp.Body); err != nil {
		return nil, fmt.Errorf("read the response of %s: %w", cmp.Or(r.answer.Backend, url), err)
	}
	return &r.answer, nil
}

// streamReader assembles a response from its stream.
type streamReader struct {
	began   time.Time
	timeout *time.Timer // see streamChat
	text    strings.Builder
	counted bool // the usage has arrived
	answer  StreamAnswer
}

// streamChunk has the fields of a stream event that are used.
type streamChunk struct {
	Choices []struct {
		Delta struct {
			Content string `json:"content"`
			// Engines differ in the name of the reasoning field.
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

// read reads events until [DONE], and then to the stream's end, so that the connection can be
// reused.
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
			if r.timeout != nil {
				r.timeout.Stop()
			}
		}
		r.text.WriteString(choice.Delta.Content)
	}
	if r.text.Len() > maxAnswerBytes {
		return fmt.Errorf("the response exceeds %d bytes", maxAnswerBytes)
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
