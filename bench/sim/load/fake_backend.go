package load

import (
	"bytes"
	"context"
	"fmt"
	"hash/crc32"
	"io"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// fakeBackend is one backend of a FakeFleet: a handler and its counters.
type fakeBackend struct {
	cfg       FakeConfig
	index     int
	started   time.Time
	answers   *answers
	cache     *cache
	hybrid    hybridCache
	log       *requestLog
	garbage   atomic.Int32 // a Garbage
	scheduler scheduler
	counters
}

var bodies = sync.Pool{New: func() any { return new(bytes.Buffer) }}

var streamFlag = []byte(`"stream":true`)

// chat serves one request, and counts it as cancelled if its client disconnects.
func (b *fakeBackend) chat(w http.ResponseWriter, r *http.Request) {
	b.active.Add(1)
	defer b.active.Add(-1)
	body := bodies.Get().(*bytes.Buffer)
	defer bodies.Put(body)
	body.Reset()
	if _, err := body.ReadFrom(http.MaxBytesReader(w, r.Body, b.cfg.MaxBodyBytes)); err != nil {
		b.broken.Add(1)
		http.Error(w, "request body: "+err.Error(), http.StatusBadRequest)
		return
	}
	b.requests.Add(1)
	m, marked := findMark(body.Bytes())
	usage := b.usage(body.Bytes(), m, marked)
	done := b.answer(w, r, body.Bytes(), usage)
	if !done {
		b.cancelled.Add(1)
	}
	if marked {
		b.log.add(Served{Conversation: m.conversation, Turn: m.turn, Backend: b.index, Cancelled: !done, Ended: time.Now()})
	}
}

func (b *fakeBackend) usage(body []byte, m mark, marked bool) []byte {
	held := b.cache.admit(body, m, marked)
	prompt, isFollowUp := len(body)/bytesPerToken, marked && held > m.first
	return appendUsage(nil, prompt, b.hybrid.hit(prompt, held/bytesPerToken, isFollowUp))
}

func (b *fakeBackend) answer(w http.ResponseWriter, r *http.Request, body, usage []byte) (done bool) {
	if bytes.Contains(body, streamFlag) {
		return b.stream(w, r, b.cfg.paceOf(body), usage)
	}
	if !b.prefill(r.Context()) {
		return false
	}
	h := w.Header()
	h["Content-Type"] = []string{"application/json"}
	h["Content-Length"] = []string{strconv.Itoa(len(b.answers.whole) + len(usage) + 1)}
	// Use one write, since the response fits in the server's buffer.
	_, err := w.Write(append(append(append(make([]byte, 0, 1536), b.answers.whole...), usage...), '}'))
	return err == nil
}

// stream sends its headers at once, as vLLM does, and the chunks after the delay.
func (b *fakeBackend) stream(w http.ResponseWriter, r *http.Request, p pace, usage []byte) bool {
	w.Header()["Content-Type"] = []string{"text/event-stream; charset=utf-8"}
	flusher := http.NewResponseController(w)
	if b.cfg.Delay > 0 {
		_ = flusher.Flush()
	}
	if !b.prefill(r.Context()) {
		return false
	}
	for range p.chunks - 1 {
		if _, err := w.Write(b.answers.chunk); err != nil {
			return false
		}
		if err := flusher.Flush(); err != nil || Sleep(r.Context(), p.delay) != nil || !b.scheduler.step(r.Context(), false) {
			return false
		}
	}
	_, err := w.Write(append(append(append(make([]byte, 0, 512), b.answers.last...), usage...), "}\n\ndata: [DONE]\n\n"...))
	return err == nil
}

// prefill waits until a response can begin. It returns false if the client disconnects first.
func (b *fakeBackend) prefill(ctx context.Context) bool {
	if Sleep(ctx, b.cfg.delay()) != nil {
		return false
	}
	b.notePeak()
	return b.scheduler.step(ctx, true)
}

// delay draws how long a response takes to begin.
func (c *FakeConfig) delay() time.Duration {
	if c.Spread == 0 {
		return c.Delay
	}
	return c.Delay - c.Spread + rand.N(2*c.Spread)
}

// embed responds with one vector.
func (b *fakeBackend) embed(w http.ResponseWriter, r *http.Request) {
	b.active.Add(1)
	defer b.active.Add(-1)
	n, err := io.Copy(io.Discard, http.MaxBytesReader(w, r.Body, b.cfg.MaxBodyBytes))
	if err != nil {
		b.broken.Add(1)
		http.Error(w, "request body: "+err.Error(), http.StatusBadRequest)
		return
	}
	b.requests.Add(1)
	if !b.prefill(r.Context()) {
		b.cancelled.Add(1)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_, _ = fmt.Fprintf(w, `{"object":"list","model":%q,"data":[{"object":"embedding","index":0,"embedding":[0.25,-0.5,0.125]}],`+
		`"usage":{"prompt_tokens":%d,"total_tokens":%[2]d}}`, b.cfg.Model, n/bytesPerToken)
}

func (b *fakeBackend) models(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	_, _ = w.Write(b.answers.models)
}

// metrics serves the metrics. Like vLLM's, they include the start time, which distinguishes a
// restarted engine from one that was only unreachable.
func (b *fakeBackend) metrics(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
	running := b.active.Load()
	_, _ = fmt.Fprintf(w, "# TYPE vllm:num_requests_running gauge\nvllm:num_requests_running{model_name=%q} %d\n"+
		"# TYPE vllm:num_requests_waiting gauge\nvllm:num_requests_waiting{model_name=%[1]q} 0\n", b.cfg.Model, running)
	_, _ = fmt.Fprintf(w, "# TYPE process_start_time_seconds gauge\nprocess_start_time_seconds %.2f\n", float64(b.started.UnixMilli())/1000)
	b.scheduler.writeMetrics(w, b.cfg.Model)
	b.hybrid.writeMetrics(w)
}

func (b *fakeBackend) info(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	_, _ = fmt.Fprintf(w, `{"model_id":%q,"model_path":%[1]q,"served_model_name":%[1]q,"is_generation":true,"version":"0"}`, b.cfg.Model)
}

func (b *fakeBackend) healthy(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "ok") }

// answers holds the precomputed response bytes of a backend.
type answers struct {
	// whole is a non-streaming response up to its usage.
	whole []byte
	// chunk is one event of a stream, last the final one up to its usage.
	chunk, last []byte
	models      []byte
}

const (
	answerWords = 120
	sentence    = "The sea lay calm that morning, and no wind moved over it. "
)

// AnswerText is the text of every non-streaming response, about 700 bytes.
var AnswerText = strings.Repeat(sentence, answerWords/10)

func newAnswers(id, model, adapters string) *answers {
	var cards []byte
	for name := range strings.FieldsSeq(adapters) {
		cards = fmt.Appendf(cards, `,{"id":%q,"object":"model","created":1764400000,"owned_by":"fake","root":%[1]q,"parent":%q}`, name, model)
	}
	head := fmt.Sprintf(`"id":"chatcmpl-%s","created":1764400000,"model":%q`, id, model)
	return &answers{
		whole: fmt.Appendf(nil, `{%s,"object":"chat.completion","choices":[{"index":0,"message":{"role":"assistant","content":%q},`+
			`"logprobs":null,"finish_reason":"stop"}],"usage":`, head, AnswerText),
		chunk: fmt.Appendf(nil, "data: {%s,\"object\":\"chat.completion.chunk\",\"choices\":[{\"index\":0,\"delta\":{\"content\":%q},"+
			"\"logprobs\":null,\"finish_reason\":null}]}\n\n", head, " morning"),
		last: fmt.Appendf(nil, "data: {%s,\"object\":\"chat.completion.chunk\",\"choices\":[{\"index\":0,\"delta\":{},"+
			"\"finish_reason\":\"stop\"}],\"usage\":", head),
		models: fmt.Appendf(nil, `{"object":"list","data":[{"id":%q,"object":"model","created":1764400000,"owned_by":"fake","root":%q,`+
			`"max_model_len":262144}%s]}`, model, model, cards),
	}
}

// appendUsage writes the usage object of a prompt.
func appendUsage(b []byte, promptTokens, cachedTokens int) []byte {
	b = append(b, `{"prompt_tokens":`...)
	b = strconv.AppendInt(b, int64(promptTokens), 10)
	b = append(b, `,"completion_tokens":160,"total_tokens":`...)
	b = strconv.AppendInt(b, int64(promptTokens+160), 10)
	b = append(b, `,"prompt_tokens_details":{"cached_tokens":`...)
	b = strconv.AppendInt(b, int64(cachedTokens), 10)
	return append(b, `}}`...)
}

// TotalTokens is the usage that a fake backend reports for a body.
func TotalTokens(body []byte) int { return len(body)/bytesPerToken + 160 }

// ChecksumHeader carries a client's Checksums, against which a fake backend checks what it
// receives.
const ChecksumHeader = "X-Fake-Checksums"

// checksumBytes is how much of a body one checksum covers, so that a truncated upload can be
// checked too.
const checksumBytes = 4 << 10

// Checksums returns the value of ChecksumHeader for a body: 8 characters for each 4 KiB.
func Checksums(body []byte) string {
	var text []byte
	for piece := range slices.Chunk(body, checksumBytes) {
		text = fmt.Appendf(text, "%08x", crc32.ChecksumIEEE(piece))
	}
	return string(text)
}

// checkBody verifies a body against its checksums, as far as it arrives, and counts the result.
// Afterwards r.Body yields the same bytes and the same error.
func (b *fakeBackend) checkBody(w http.ResponseWriter, r *http.Request) {
	sent := r.Header.Get(ChecksumHeader)
	if sent == "" {
		return
	}
	rest := http.MaxBytesReader(w, r.Body, b.cfg.MaxBodyBytes)
	body, err := io.ReadAll(rest)
	r.Body = io.NopCloser(io.MultiReader(bytes.NewReader(body), rest))
	intact := Checksums(body) == sent
	if err != nil {
		intact = strings.HasPrefix(sent, Checksums(body[:len(body)-len(body)%checksumBytes]))
	}
	b.checked.Add(1)
	if !intact {
		b.corrupt.Add(1)
	}
}

// Garbage is a kind of faulty response.
type Garbage int32

const (
	// Sound responds correctly.
	Sound Garbage = iota
	// Noise is not HTTP at all.
	Noise
	// Cut is a body that is shorter than its Content-Length.
	Cut
	// Failing responds to every request with status 500.
	Failing
	// Nonsense is a well-formed HTTP response with a body that no engine would send.
	Nonsense
	// EarlyRefusal is a 429 that is sent right after the request's headers. The body is read
	// afterwards.
	EarlyRefusal
	// LateError is a stream with one token and an error event.
	LateError
	garbages
)

// GarbageHeader has the kind of garbage in responses that have headers, so that a client can
// distinguish a backend's fault from a gateway's.
const GarbageHeader = "X-Fake-Garbage"

// String returns the kind's name, as POST /fake/garbage accepts it.
func (g Garbage) String() string {
	return [...]string{"sound", "noise", "cut", "failing", "nonsense", "early-refusal", "late-error"}[g]
}

// Garbages returns the kinds of response that no working engine sends.
func Garbages() []Garbage { return []Garbage{Noise, Cut, Failing, Nonsense} }

// setGarbage serves POST /fake/garbage?kind=noise.
func (b *fakeBackend) setGarbage(w http.ResponseWriter, r *http.Request) {
	kind := r.URL.Query().Get("kind")
	for g := range garbages {
		if g.String() == kind {
			b.garbage.Store(int32(g))
			return
		}
	}
	http.Error(w, fmt.Sprintf("kind %q is unknown, want one of sound, noise, cut, failing, nonsense, early-refusal, late-error", kind), http.StatusBadRequest)
}

// withGarbage wraps a handler, and serves garbage instead while that is switched on.
func (b *fakeBackend) withGarbage(honest http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		g := Garbage(b.garbage.Load())
		if g == EarlyRefusal {
			b.refuseEarly(w, r)
			return
		}
		b.checkBody(w, r)
		if g == Sound {
			honest(w, r)
			return
		}
		_, _ = io.Copy(io.Discard, http.MaxBytesReader(w, r.Body, b.cfg.MaxBodyBytes))
		w.Header().Set(GarbageHeader, g.String())
		switch g {
		case Noise:
			noise(w)
		case Cut:
			w.Header().Set("Content-Type", "application/json")
			w.Header().Set("Content-Length", "4096") // net/http closes the connection if the body is shorter
			_, _ = io.WriteString(w, `{"choices":[{"index":0,"mess`)
		case Failing:
			http.Error(w, "CUDA error: an illegal memory access was encountered", http.StatusInternalServerError)
		case LateError:
			w.Header().Set("Content-Type", "text/event-stream")
			_, _ = w.Write(b.answers.chunk)
			_ = http.NewResponseController(w).Flush()
			_ = Sleep(r.Context(), b.cfg.ChunkDelay)
			_, _ = io.WriteString(w, `data: {"error":{"message":"decode failed","code":500}}`+"\n\n")
		default:
			w.Header().Set("Content-Type", "application/json")
			_, _ = io.WriteString(w, strings.Repeat("\x00\xff}]{", 200))
		}
	}
}

// lateReadDelay is long enough for a gateway to get another backend's response, and to reuse its
// buffer.
const lateReadDelay = 500 * time.Millisecond

// refuseEarly rejects a request before reading its body, as a rate limiter in front of an engine
// may.
func (b *fakeBackend) refuseEarly(w http.ResponseWriter, r *http.Request) {
	rc := http.NewResponseController(w)
	_ = rc.EnableFullDuplex()
	w.Header().Set("Connection", "close")
	w.Header().Set("Content-Length", "2")
	w.WriteHeader(http.StatusTooManyRequests)
	_, _ = io.WriteString(w, "{}")
	_ = rc.Flush()
	time.Sleep(lateReadDelay)
	b.checkBody(w, r)
}

// noise writes what no HTTP client can read, and closes the connection.
func noise(w http.ResponseWriter) {
	c, _, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return
	}
	_, _ = io.WriteString(c, strings.Repeat("\x16\x03\x01 not at all \r\n\r\n", 50))
	_ = c.Close()
}

var markerStart = []byte("[[conv=")

// Marker returns the text by which a fake backend recognizes a turn of a conversation. If a body
// has several markers, the last one counts.
func Marker(conversation, turn int) string {
	return fmt.Sprintf("%s%d turn=%d]]", markerStart, conversation, turn)
}

// mark is the parsed markers of a body.
type mark struct {
	conversation, turn int
	// first is the offset of the first marker. The text before it may be shared with other
	// conversations.
	first int
}

func findMark(body []byte) (mark, bool) {
	first := bytes.Index(body, markerStart)
	if first < 0 {
		return mark{}, false
	}
	last := first
	for {
		next := bytes.Index(body[last+1:], markerStart)
		if next < 0 {
			break
		}
		last += 1 + next
	}
	m := mark{first: first}
	rest := body[last+len(markerStart):]
	m.conversation, rest = digits(rest)
	rest, ok := bytes.CutPrefix(rest, []byte(" turn="))
	if !ok {
		return mark{}, false
	}
	m.turn, rest = digits(rest)
	return m, bytes.HasPrefix(rest, []byte("]]"))
}

// digits reads a decimal number of at most nine digits.
func digits(b []byte) (n int, rest []byte) {
	i := 0
	for i < len(b) && i < 9 && b[i] >= '0' && b[i] <= '9' {
		n = n*10 + int(b[i]-'0')
		i++
	}
	return n, b[i:]
}

// Marked puts the marker of a conversation's first turn in front of a chat's first message.
func Marked(chat []byte, conversation int) []byte {
	return prependText(chat, Marker(conversation, 0)+" ")
}

// prependText returns a copy of a chat with text in front of its first message.
func prependText(chat []byte, text string) []byte {
	const content = `"content":"`
	return bytes.Replace(chat, []byte(content), []byte(content+text), 1)
}

// A paced stream arrives as an engine's does: token by token, at 40 tokens a second.
const (
	// PacedChunks is the number of its content events.
	PacedChunks = 200
	// PacedChunkDelay is the time between two of them.
	PacedChunkDelay = 25 * time.Millisecond
)

// pacedMarker is part of the prompt, since not every gateway forwards headers and unknown fields.
var pacedMarker = []byte("[[paced]]")

// Paced returns a copy of a streaming chat, marked so that fake backends respond with a paced
// stream.
func Paced(chat []byte) []byte { return prependText(chat, string(pacedMarker)+" ") }

// pace is how a stream is sent.
type pace struct {
	chunks int
	delay  time.Duration // between two chunks
}

// paceOf returns the pace of the response to a streaming request.
func (c *FakeConfig) paceOf(body []byte) pace {
	if bytes.Contains(body, pacedMarker) {
		return pace{PacedChunks, PacedChunkDelay}
	}
	return pace{c.Chunks, c.ChunkDelay}
}

// SchedulerState says whether a fake backend computes. Its health check, model list and metrics
// respond in every state, as vLLM's do.
type SchedulerState string

// The states of a scheduler.
const (
	// Running computes.
	Running SchedulerState = "running"
	// Asleep finishes the responses that have begun, and blocks all other requests. Its metrics
	// show that state.
	Asleep SchedulerState = "asleep"
	// Hung computes nothing.
	Hung SchedulerState = "hung"
)

// schedulerPoll is the interval at which a request polls a stopped scheduler.
const schedulerPoll = 20 * time.Millisecond

// scheduler is a fake backend's minimal model of an engine's scheduler.
type scheduler struct {
	asleep, hung atomic.Bool
	tokens       atomic.Int64 // one for each step of a request
	stalled      atomic.Int64 // streams that have had output, and now wait for a hung scheduler
}

// step waits until the scheduler computes a token of a request. It returns false if the client
// disconnects first.
func (s *scheduler) step(ctx context.Context, first bool) bool {
	if !first && s.hung.Load() {
		s.stalled.Add(1)
		defer s.stalled.Add(-1)
	}
	for s.hung.Load() || first && s.asleep.Load() {
		if Sleep(ctx, schedulerPoll) != nil {
			return false
		}
	}
	s.tokens.Add(1)
	return true
}

// setState serves POST /fake/scheduler?state=hung.
func (s *scheduler) setState(w http.ResponseWriter, r *http.Request) {
	state := SchedulerState(r.URL.Query().Get("state"))
	if state != Running && state != Asleep && state != Hung {
		http.Error(w, fmt.Sprintf("state %q is unknown, want running, asleep or hung", state), http.StatusBadRequest)
		return
	}
	s.asleep.Store(state == Asleep)
	s.hung.Store(state == Hung)
}

func (s *scheduler) writeMetrics(w io.Writer, model string) {
	awake := 1
	if s.asleep.Load() {
		awake = 0
	}
	_, _ = fmt.Fprintf(w, "# TYPE vllm:generation_tokens_total counter\nvllm:generation_tokens_total{model_name=%q} %d\n"+
		"# TYPE vllm:engine_sleep_state gauge\nvllm:engine_sleep_state{sleep_state=\"awake\"} %d\n"+
		"vllm:engine_sleep_state{sleep_state=\"weights_offloaded\"} %d\n", model, s.tokens.Load(), awake, 1-awake)
}

// complete serves /v1/completions with one token, which is all that a gateway's test request asks
// for.
func (b *fakeBackend) complete(w http.ResponseWriter, r *http.Request) {
	_, _ = io.Copy(io.Discard, http.MaxBytesReader(w, r.Body, b.cfg.MaxBodyBytes))
	if b.scheduler.step(r.Context(), true) {
		w.Header().Set("Content-Type", "application/json")
		_, _ = fmt.Fprintf(w, `{"object":"text_completion","model":%q,"choices":[{"index":0,"text":".","finish_reason":"length"}]}`, b.cfg.Model)
	}
}
