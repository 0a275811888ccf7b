package load

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"strconv"
	"sync"
	"time"

	"kvca/proxy/timing"
)

// SessionClient plays sessions as streamed chats: a turn waits for the answer before it, and repeats it.
// It is the client of `kvca demo` and `kvca bench`. Many goroutines may use one.
type SessionClient struct {
	HTTP *http.Client
	// URLs are base addresses without /v1. Each turn goes to a random one.
	URLs  []string
	Model string
	// Salt chooses the words. Clients with different salts share no prompt.
	Salt uint64
	// Members are further members of each body, as JSON, each with a comma behind it.
	Members string
}

// Outcome is what came of one turn that was sent.
type Outcome struct {
	// Answer is nil if Err is set. Previous is the answer that the turn continued, or nil.
	Answer, Previous *StreamAnswer
	Err              error
	// Elapsed is the time from sending the request to the end of its answer, or to the error.
	Elapsed time.Duration
	// BodyBytes is the size of the request, and AnswerTokens its max_tokens.
	BodyBytes, AnswerTokens int
}

// Play plays a session, and returns when none of its turns is left. No turn is sent once sending has ended, nor
// after the failure of a turn that it waits for. The end of requests cancels the turns under way. report may be
// called from several goroutines at once.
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
	o.Answer, o.Err = streamChat(ctx, c.HTTP, c.URLs[rand.IntN(len(c.URLs))], header, body)
	o.Elapsed = time.Since(began)
	if o.Err == nil && o.Answer.TTFT == 0 { // its tokens had no text
		o.Answer.TTFT = o.Elapsed
	}
	t.answer = o.Answer
	return o
}

func (c *SessionClient) body(turn *Turn, t *transcript) []byte {
	body := fmt.Appendf(nil, `{"model":%s,"stream":true,"stream_options":{"include_usage":true},%s`, jsonString(c.Model), c.Members)
	if turn.AnswerTokens > 0 {
		body = fmt.Appendf(body, `"max_tokens":%d,`, turn.AnswerTokens)
	}
	body = t.appendPrompt(append(body, `"messages":[`...))
	return append(body[:len(body)-1], "]}"...)
}
