package admissiontest

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/test/nodetest"
)

// tokensPerWrite is the number of tokens per event in a batch's stream, after the first events. A
// chat's events have one token each, because the gateway times them.
const tokensPerWrite = 32

// request is what a client asks for. Its texts need no escaping in JSON.
type request struct {
	tenant, model   string
	history         string // messages, each followed by a comma
	text            string
	embeds, streams bool
	choices         int
	maxTokens       int    // 0 for none
	users           int    // the user ID is drawn from this many; 0 for none
	user            string // the end user ID, if users is 0
	timeout         timeout
	// These fields go to the simulated engine in headers that the gateway does not interpret.
	answerTokens, pictureTokens int
	silence                     silence
}

func message(role, text string) string { return `{"role":"` + role + `","content":"` + text + `"},` }

func (r request) encode(d dice) (path, body string) {
	if r.embeds {
		return "/v1/embeddings", fmt.Sprintf(`{"model":%q,"dimensions":1,"input":"%s"}`, r.model, r.text)
	}
	options := fmt.Sprintf(`"model":%q,"stream":%t`, r.model, r.streams)
	if r.tenant == chatTenant {
		options += `,"stream_options":{"include_usage":true}`
	}
	if r.maxTokens > 0 {
		options += fmt.Sprint(`,"max_tokens":`, r.maxTokens)
	}
	if r.choices > 1 {
		options += fmt.Sprint(`,"n":`, r.choices)
	}
	content := `"` + r.text + `"`
	if r.pictureTokens > 0 {
		content = `[{"type":"text","text":` + content + `},{"type":"image_url","image_url":{"url":"data:image/png;base64,` + d.text(8) + `"}}]`
	}
	return "/v1/chat/completions", `{` + options + `,"messages":[` + r.history + `{"role":"user","content":` + content + `}]}`
}

// exchange is a client's record of one request. Its times are seconds since the batches started.
// world.mu guards it.
type exchange struct {
	tenant            string
	sent, first, last float64 // first and last are the times of its first and last token, if any
	tokens, cached    int
	ended             bool
	beginsLate        bool // its silence delays the first token
	failure           error
}

// secondsPerToken returns the mean time per output token. It needs at least two tokens.
func (x *exchange) secondsPerToken() float64 { return (x.last - x.first) / float64(x.tokens-1) }

// runBatch starts a batch's clients. After a failure a client pauses for a second.
func (w *world) runBatch(d dice, b batch) {
	for i := range b.clients {
		own, b := d.fork(), b
		if b.namesClients {
			b.name = fmt.Sprint("client-", i)
		}
		go func() {
			w.sleepUntil(own.Float64() * float64(b.rampSeconds))
			for {
				if !w.converse(own, b) {
					time.Sleep(time.Second)
				}
			}
		}()
	}
}

// converse sends one of a batch's requests, and its follow-ups if the batch has turns. It ends at a failure.
func (w *world) converse(d dice, b batch) (ok bool) {
	r := b.next(d)
	for turn := 1; ; turn++ {
		answer, ok := w.send(d, r)
		if !ok || turn >= b.turns {
			return ok
		}
		r.history += message("user", r.text) + message("assistant", answer)
		r.text = d.text(d.around(followUpTokens))
	}
}

// send sends a request to a random node, and returns the generated text.
func (w *world) send(d dice, r request) (answer string, ok bool) {
	header, beginsLate := r.silence.drawHeaders(d, r.answerTokens)
	x := &exchange{tenant: r.tenant, sent: w.now(), beginsLate: beginsLate}
	w.mu.Lock()
	w.exchanges = append(w.exchanges, x)
	w.mu.Unlock()
	resp, err := w.post(d, r, header)
	if err == nil {
		answer, err = w.readAnswer(resp, x)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	x.ended = true
	x.failure = err
	return answer, err == nil
}

func (w *world) post(d dice, r request, header http.Header) (*http.Response, error) {
	path, body := r.encode(d)
	req, err := http.NewRequest(http.MethodPost, "http://"+oneOf(d, w.addresses...)+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header = header
	keyOwner := r.tenant
	switch {
	case r.users > 0:
		r.user = fmt.Sprint("user-", d.IntN(r.users))
	case w.sharesKey:
		r.user = r.tenant
		keyOwner = w.batches[0].tenant
	}
	if r.user != "" {
		req.Header.Set("X-OpenWebUI-User-Id", r.user)
	}
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set("Authorization", "Bearer "+nodetest.Key(keyOwner))
	req.Header.Set(engine.OwnerHeader, r.tenant)
	req.Header.Set(engine.AnswerTokensHeader, strconv.Itoa(r.answerTokens))
	req.Header.Set(engine.PictureTokensHeader, strconv.Itoa(r.pictureTokens))
	if r.tenant != chatTenant {
		req.Header.Set(engine.TokensPerWriteHeader, strconv.Itoa(tokensPerWrite))
	}
	if r.timeout.isNamed {
		req.Header.Set("X-Stainless-Timeout", strconv.Itoa(r.timeout.seconds))
	}
	client := *w.client
	client.Timeout = time.Duration(r.timeout.seconds) * time.Second
	return client.Do(req)
}

// readAnswer records the tokens as they arrive. An embedding counts as one token.
func (w *world) readAnswer(resp *http.Response, x *exchange) (string, error) {
	defer resp.Body.Close()
	var answer strings.Builder
	lines := bufio.NewReaderSize(resp.Body, 1024)
	for {
		line, err := lines.ReadBytes('\n')
		if resp.StatusCode != http.StatusOK || bytes.Contains(line, []byte(`error":`)) {
			return "", fmt.Errorf("status %d: %.400s", resp.StatusCode, bytes.TrimSpace(line))
		}
		_, text, isContent := bytes.Cut(line, []byte(`content":"`))
		if !isContent {
			_, text, _ = bytes.Cut(line, []byte(`arguments":"`))
		}
		text, _, _ = bytes.Cut(text, []byte(`"`))
		answer.Write(text)
		w.noteTokens(x, len(text)/4+bytes.Count(line, []byte(`"embedding":`)))
		if _, count, found := bytes.Cut(line, []byte(`"cached_tokens":`)); found {
			w.mu.Lock()
			fmt.Sscanf(string(count), "%d", &x.cached)
			w.mu.Unlock()
		}
		if errors.Is(err, io.EOF) {
			return answer.String(), nil
		}
		if err != nil {
			return "", err
		}
	}
}

func (w *world) noteTokens(x *exchange, n int) {
	if n == 0 {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	x.last = w.now()
	if x.tokens == 0 {
		x.first = x.last
	}
	x.tokens += n
}
