package soak

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptrace"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"kvca/bench/sim/load"
)

// Clients are the traffic. Their requests go to nodes that are ready.
type Clients struct {
	Model string
	// OtherModels are the names for requests of the kind OtherModel. Each has Model as its fallback.
	OtherModels []string
	// Ready returns the addresses of the ready nodes, and Why the errors of the others. Names maps
	// an address to its node's name.
	Ready func() []string
	Why   func() error
	Names map[string]string
	// Rate is requests a second of all Workers together.
	Rate    float64
	Workers int
	Seed    uint64
	History *History
	// Only lists the kinds to send, in equal shares; nil for the whole mix.
	Only []Kind

	transport *http.Transport
	// sent and failed count by kind; again counts those that were sent again since
	// their connection had been closed while it was idle.
	sent, failed [kinds]atomic.Int64
	again        atomic.Int64
	// fallbacks counts the answers of a fallback model.
	fallbacks atomic.Int64
	// asked are the last chats that were answered.
	mu     sync.Mutex
	asked  []question
	serial atomic.Int64
}

// Kind is what a client does.
type Kind int

// The kinds of requests.
const (
	Chat Kind = iota
	Stream
	FollowUp
	Embedding
	Large
	SlowUpload
	Leaver
	Garbage
	OtherModel
	kinds
)

// String is the kind's name in tables.
func (k Kind) String() string {
	return [...]string{"chat", "stream", "follow-up", "embedding", "400 kB", "slow upload", "leaver", "garbage", "other model"}[k]
}

// shares are how often each kind comes, in hundredths.
var shares = [kinds]int{Chat: 19, Stream: 19, FollowUp: 16, Embedding: 8, Large: 4, SlowUpload: 3, Leaver: 9, Garbage: 4, OtherModel: 18}

func (c *Clients) draw(r *rand.Rand) Kind {
	if c.Only != nil {
		return c.Only[r.IntN(len(c.Only))]
	}
	n := r.IntN(100)
	for k, share := range shares {
		if n -= share; n < 0 {
			return Kind(k)
		}
	}
	return Chat
}

// requestTime bounds one request; a fault that stops something lasts much shorter.
const requestTime = 40 * time.Second

// question is a chat that was answered.
type question struct {
	at   time.Time
	body []byte
}

// maxAsked bounds those that are remembered: two minutes of chats at a usual rate.
const maxAsked = 4096

func (c *Clients) answered(body []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.asked) == maxAsked {
		c.asked = append(c.asked[:0], c.asked[maxAsked/2:]...)
	}
	c.asked = append(c.asked, question{time.Now(), body})
}

// Asked returns an even sample of n of the chats answered within the given time.
func (c *Clients) Asked(within time.Duration, n int) (bodies [][]byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	late := c.asked
	for len(late) > 0 && time.Since(late[0].at) > within {
		late = late[1:]
	}
	for i := range min(n, len(late)) {
		bodies = append(bodies, late[i*len(late)/min(n, len(late))].body)
	}
	return bodies
}

// Run sends requests until ctx ends, and lets what is under way end.
func (c *Clients) Run(ctx context.Context) {
	c.transport = &http.Transport{MaxIdleConnsPerHost: c.Workers, DisableCompression: true}
	defer c.transport.CloseIdleConnections()
	began := time.Now()
	var running sync.WaitGroup
	for i := range c.Workers {
		running.Go(func() { c.worker(ctx, began, i) })
	}
	running.Wait()
}

// worker sends one request after the other, at its share of the rate as far as
// their answers come in time.
func (c *Clients) worker(ctx context.Context, began time.Time, number int) {
	w := &worker{Clients: c, rand: rand.New(rand.NewPCG(c.Seed, uint64(number)))}
	every := time.Duration(float64(c.Workers) / c.Rate * float64(time.Second))
	due := began.Add(time.Duration(number) * every / time.Duration(c.Workers))
	for {
		if now := time.Now(); due.Before(now) {
			due = now // what was missed is not made up for
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(time.Until(due)):
		}
		due = due.Add(every)
		w.sendOne()
	}
}

const (
	promptBytes = 2 << 10
	largeBytes  = 400 << 10
	// turns is how long a conversation is.
	turns = 6
)

// worker is one client. It belongs to one goroutine.
type worker struct {
	*Clients
	rand *rand.Rand
	// talk is what was said in the conversation that it is in, nil for none; turn is
	// which one comes.
	talk               []byte
	conversation, turn int
}

var errNoNode = errors.New("no node is ready")

// sendOne makes one request.
func (w *worker) sendOne() {
	f := &Failure{Kind: w.draw(w.rand), Began: time.Now()}
	w.sent[f.Kind].Add(1)
	if ready := w.Ready(); len(ready) == 0 {
		f.Err = fmt.Errorf("%w: %w", errNoNode, w.Why())
	} else {
		addr := ready[w.rand.IntN(len(ready))]
		f.Node = w.Names[addr]
		f.Err = w.send(f, addr)
	}
	if f.Err != nil {
		f.Ended = time.Now()
		w.failed[f.Kind].Add(1)
		w.History.failed(f)
	}
}

func (w *worker) send(f *Failure, addr string) error {
	ctx, cancel := context.WithTimeout(context.Background(), requestTime)
	defer cancel()
	switch f.Kind {
	case Garbage:
		return w.garble(addr)
	case Stream:
		return checkStream(w.post(ctx, f, addr, "/v1/chat/completions", w.prompt(promptBytes, true)))
	case FollowUp:
		return w.converse(ctx, f, addr)
	case Embedding:
		body := fmt.Appendf(nil, `{"model":%q,"input":%q}`, w.Model, load.Text(w.rand, promptBytes))
		_, err := checkObject(w.post(ctx, f, addr, "/v1/embeddings", body))
		return err
	case Large:
		_, err := checkObject(w.post(ctx, f, addr, "/v1/chat/completions", w.prompt(largeBytes, false)))
		return err
	case SlowUpload:
		return w.upload(ctx, f, addr)
	case Leaver:
		return w.leave(ctx, f, addr)
	case OtherModel:
		return w.askOtherModel(ctx, f, addr)
	default:
		body := w.prompt(promptBytes, false)
		_, err := checkObject(w.post(ctx, f, addr, "/v1/chat/completions", body))
		if err == nil {
			w.answered(body)
		}
		return err
	}
}

// askOtherModel sends a chat or a stream for an adapter, or for a model that is not served.
func (w *worker) askOtherModel(ctx context.Context, f *Failure, addr string) error {
	model, stream := w.OtherModels[w.rand.IntN(len(w.OtherModels))], w.rand.IntN(2) == 0
	r := w.post(ctx, f, addr, "/v1/chat/completions", load.Chat(model, promptBytes, stream, w.newSeed()))
	if stream {
		return checkStream(r)
	}
	_, err := checkObject(r)
	return err
}

// newSeed returns the seed of a prompt that never came before.
func (w *worker) newSeed() uint64 { return w.Seed<<32 + uint64(w.serial.Add(1)) }

// prompt is one that never came before.
func (w *worker) prompt(n int, stream bool) []byte {
	return load.Chat(w.Model, n, stream, w.newSeed())
}

// reply is an answer that was read to its end, or as far as it went.
type reply struct {
	body []byte
	err  error
}

// post sends a body and reads the answer. What came of it stands in f. A connection
// that was closed while it was idle is replaced once, as any client does.
func (w *worker) post(ctx context.Context, f *Failure, addr, path string, body []byte) reply {
	for tries := 0; ; tries++ {
		req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+addr+path, bytes.NewReader(body))
		if err != nil {
			return reply{err: fmt.Errorf("make request: %w", err)}
		}
		req.Header.Set("Content-Type", "application/json")
		if f.Kind != OtherModel { // a fallback changes the model's name in the body
			req.Header.Set(load.ChecksumHeader, load.Checksums(body))
		}
		r, stale := w.exchange(f, req)
		if !stale || tries > 0 || ctx.Err() != nil {
			return r
		}
		w.again.Add(1)
	}
}

// exchange sends one request. stale means that it went over a connection that had been
// used before, and had no answer.
func (w *worker) exchange(f *Failure, req *http.Request) (r reply, stale bool) {
	var reused, answered atomic.Bool // the transport's goroutines may be late
	req = req.WithContext(httptrace.WithClientTrace(req.Context(), &httptrace.ClientTrace{
		GotConn:              func(i httptrace.GotConnInfo) { reused.Store(i.Reused) },
		GotFirstResponseByte: func() { answered.Store(true) },
	}))
	resp, err := w.transport.RoundTrip(req)
	if err != nil {
		return reply{err: err}, reused.Load() && !answered.Load()
	}
	defer resp.Body.Close()
	f.Status, f.Backend, f.Garbage = resp.StatusCode, resp.Header.Get("X-KVCA-Backend"), resp.Header.Get(load.GarbageHeader)
	if resp.Header.Get("X-KVCA-Model") != "" {
		w.fallbacks.Add(1)
	}
	text, err := io.ReadAll(resp.Body)
	f.Begun = len(text) > 0
	if err == nil && resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("status %d: %.200s", resp.StatusCode, text)
	}
	return reply{body: text, err: err}, false
}

// checkObject returns the body, or an error if it is not one JSON object.
func checkObject(r reply) ([]byte, error) {
	if r.err == nil && (!json.Valid(r.body) || r.body[0] != '{') {
		return nil, fmt.Errorf("the answer is no object: %.100q", r.body)
	}
	return r.body, r.err
}

// checkStream makes an error of a stream without its end.
func checkStream(r reply) error {
	if r.err == nil && !bytes.Contains(r.body, []byte("data: [DONE]")) {
		return fmt.Errorf("the stream ended before it was complete: ...%.100q", r.body[max(0, len(r.body)-100):])
	}
	return r.err
}

// converse asks the next question of a conversation, which repeats what was said.
func (w *worker) converse(ctx context.Context, f *Failure, addr string) error {
	if w.talk == nil || w.turn == turns {
		w.conversation, w.turn = int(w.serial.Add(1)%1e9), 0
		w.talk = load.Marked(w.prompt(promptBytes, false), w.conversation)
	}
	w.turn++
	answer, err := checkObject(w.post(ctx, f, addr, "/v1/chat/completions", w.talk))
	if err != nil {
		w.talk = nil
		return err
	}
	var said struct {
		Choices []struct{ Message struct{ Content string } }
	}
	if err := json.Unmarshal(answer, &said); err != nil || len(said.Choices) == 0 {
		w.talk = nil
		return fmt.Errorf("read answer: %w: %.100s", err, answer)
	}
	w.talk = load.FollowUp(w.talk, said.Choices[0].Message.Content, w.mark()+load.Text(w.rand, 200))
	return nil
}

// mark lets a fake backend recognise the conversation and report cached tokens for it. Otherwise
// the gateway would see a cache miss and forget the blocks.
func (w *worker) mark() string { return load.Marker(w.conversation, w.turn) + " " }

// upload sends a body piece by piece, with pauses shorter than the gateway allows.
func (w *worker) upload(ctx context.Context, f *Failure, addr string) error {
	const pieces = 10
	body := w.prompt(64<<10, false)
	from, to := io.Pipe()
	go func() {
		for i := range pieces {
			part := body[len(body)*i/pieces : len(body)*(i+1)/pieces]
			if _, err := to.Write(part); err != nil {
				return
			}
			time.Sleep(200 * time.Millisecond)
		}
		_ = to.Close()
	}()
	defer from.Close() // which ends the writer
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+addr+"/v1/chat/completions", from)
	if err != nil {
		return fmt.Errorf("make request: %w", err)
	}
	req.ContentLength = int64(len(body))
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set(load.ChecksumHeader, load.Checksums(body))
	req.Header.Set("Connection", "close") // it can't be sent again
	r, _ := w.exchange(f, req)
	_, err = checkObject(r)
	return err
}

// leave asks for a stream and goes away before its end. Only an answer that is an
// error is a fault.
func (w *worker) leave(ctx context.Context, f *Failure, addr string) error {
	ctx, cancel := context.WithTimeout(ctx, time.Duration(w.rand.IntN(400))*time.Millisecond)
	defer cancel()
	r := w.post(ctx, f, addr, "/v1/chat/completions", w.prompt(promptBytes<<w.rand.IntN(6), true))
	if r.err != nil && (ctx.Err() != nil || strings.Contains(r.err.Error(), "context deadline")) {
		return nil
	}
	return checkStream(r)
}

// garbled are requests that no gateway can do anything with. Each is to be refused
// with a status from 400 to 499, or by the connection's end.
var garbled = []string{
	"\x00\x01\x02\x03\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
	"GET\r\n\r\n",
	"POST /v1/chat/completions HTTP/1.1\r\nHost: g\r\nContent-Length: 5\r\n\r\n{\"a\":",
	"POST /v1/chat/completions HTTP/1.1\r\nHost: g\r\nContent-Length: 9\r\n\r\nnot json!",
	"POST /v1/chat/completions HTTP/1.1\r\nHost: g\r\nContent-Length: 2\r\n\r\n[]",
	"POST /v1/chat/completions HTTP/1.1\r\nHost: g\r\nContent-Length: 12\r\n\r\n{\"model\":17}",
	"POST /v1/chat/completions HTTP/1.1\r\nHost: g\r\nContent-Length: 18\r\n\r\n{\"model\":\"nobody\"}",
	"POST /v1/chat/completions HTTP/1.1\r\nHost: g\r\nContent-Length: 4\r\nContent-Length: 5\r\n\r\n{}{}}",
	"POST /v1/chat/completions HTTP/1.1\r\nHost: g\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n",
	"POST /v1/chat/completions HTTP/1.1\r\nHost: g\r\nContent-Encoding: br\r\nContent-Length: 4\r\n\r\nabcd",
	"DELETE /v1/chat/completions HTTP/1.1\r\nHost: g\r\n\r\n",
	"GET /../../etc/passwd HTTP/1.1\r\nHost: g\r\n\r\n",
	"GET /v1/" + strings.Repeat("a", 6000) + " HTTP/1.1\r\nHost: g\r\n\r\n",
	"POST /v1/chat/completions HTTP/1.1\r\nHost: g\r\nX: " + strings.Repeat("y", 2<<20) + "\r\n\r\n",
	"POST /v1/chat/completions HTTP/1.1\r\nHost: g\r\nContent-Length: 600\r\n\r\n" + strings.Repeat("[", 600),
	// and one that never ends its body: the gateway must give it up by itself
	"POST /v1/chat/completions HTTP/1.1\r\nHost: g\r\nContent-Length: 5000\r\n\r\n{\"model\":",
}

// garble sends one of them and reads what comes.
func (w *worker) garble(addr string) error {
	c, err := net.DialTimeout("tcp", addr, requestTime)
	if err != nil {
		return fmt.Errorf("connect: %w", err)
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(requestTime))
	text := garbled[w.rand.IntN(len(garbled))]
	if _, err := io.WriteString(c, text); err != nil {
		return nil // refused before it had all of it
	}
	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	var slow net.Error
	switch {
	case errors.As(err, &slow) && slow.Timeout():
		return fmt.Errorf("no answer and no end for %.60q within %v", text, requestTime)
	case err != nil:
		return nil
	}
	defer resp.Body.Close()
	if resp.StatusCode/100 != 4 {
		return fmt.Errorf("status %d for %.60q, want 400 to 499", resp.StatusCode, text)
	}
	return nil
}

// absentModel is served by no engine, so its fallback always answers.
const absentModel = "absent"

// adaptersOf lists the adapters of engine i: one of its own, one that it shares with a neighbour, and
// some that all engines have. Any fault of an engine thus takes all backends from one adapter.
func adaptersOf(i int) []string {
	return []string{fmt.Sprint("own-", i), fmt.Sprint("pair-", i/2), "common-0", "common-1", "common-2", "common-3"}
}

// otherModels lists the adapters of all engines, and absentModel. The base model is the fallback of each.
func otherModels() []string {
	models := []string{absentModel}
	for i := range backendCount {
		models = append(models, adaptersOf(i)...)
	}
	slices.Sort(models)
	return slices.Compact(models)
}
