package engine

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"kvca/cmd/kvca/test/simtest"
	"kvca/proxy/kvindex/kvevent"
	"kvca/proxy/kvindex/zmtp"
	"kvca/state/kvindex"
)

// announcing returns an unstarted server that passes its KV event batches to hear.
func announcing(cfg ServerConfig, hear func(*kvevent.Batch)) *Server {
	cfg.Events.Endpoint = "tcp://*:0"
	s := NewServer(cfg)
	var d kvevent.Decoder
	s.announcer.send = func(payload []byte) {
		b, err := d.Decode(payload)
		if err != nil {
			b = &kvevent.Batch{Problem: err.Error()}
		}
		hear(b)
	}
	return s
}

// tiny returns a profile with a cache of only a few blocks, so that evictions are frequent.
func tiny(blocks int) Profile {
	return with(flat, func(p *Profile) { p.KVTokens, p.MaxBatchedTokens = blocks*p.BlockTokens, 24 })
}

// hear applies a batch as a subscriber does.
func (h holding) hear(t interface{ Errorf(string, ...any) }, b *kvevent.Batch) {
	if b.Damaged+b.Skipped > 0 || b.Problem != "" || len(b.Events) == 0 {
		t.Errorf("a batch of %d events, %d damaged, %d skipped: %s", len(b.Events), b.Damaged, b.Skipped, b.Problem)
	}
	for _, ev := range b.Events {
		c := Change{Hashes: ev.Hashes}
		switch ev.Kind {
		case kvevent.Stored:
			c = Change{Kind: Stored, Hashes: ev.Stored.Hashes}
		case kvevent.Removed:
			c.Kind = Removed
		case kvevent.Cleared:
			c.Kind = Cleared
		}
		h.apply(t, []Change{c})
	}
}

// asked submits a prompt to a server's engine.
func asked(s *Server, id uint64, now time.Duration, w generationRequest) {
	j := s.newJob(0, w)
	j.req.ID = id
	s.driver.engine.Submit(now, j.req)
}

// generationRequests draws a request from a set with shared prefixes, two models and two cache
// salts.
func generationRequests(t *rapid.T) generationRequest {
	text := words(rapid.IntRange(1, 20).Draw(t, "length"), uint64(rapid.IntRange(1, 3).Draw(t, "family")))
	w := generationRequest{
		model: rapid.SampledFrom([]string{"sim", "sim", "tuned"}).Draw(t, "model"), salt: rapid.SampledFrom([]string{"", "", "s"}).Draw(t, "salt"),
		prompt: tokens(nil).appendText(text), maxTokens: rapid.IntRange(1, 12).Draw(t, "answer"),
	}
	if rapid.Bool().Draw(t, "completion") {
		w.prefix = text[:len(text)-rapid.IntRange(0, 3).Draw(t, "part")]
		w.prompt = tokens(nil).appendText(w.prefix)
	}
	return w
}

// A subscriber that applies all batches must end up with the content of the server's cache.
func TestEventBatchesReproduceTheCacheContent(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		known := holding{}
		cfg := ServerConfig{Profile: tiny(rapid.IntRange(10, 30).Draw(rt, "blocks")), Models: []string{"tuned"}}
		s := announcing(cfg, func(b *kvevent.Batch) { known.hear(rt, b) })
		e, now := s.driver.engine, time.Duration(0)
		for id := range uint64(rapid.IntRange(1, 20).Draw(rt, "requests")) {
			asked(s, id, now, generationRequests(rt))
			now += time.Duration(rapid.IntRange(0, 150).Draw(rt, "gap")) * time.Millisecond
			e.Advance(now, func(Event) {})
			if rapid.IntRange(0, 9).Draw(rt, "clear") == 0 {
				e.Clear()
			}
			heard := maps.Clone(known)
			heard.apply(rt, e.journal.changes) // the changes that the current step has not reported yet
			if want := contents(e.pool); !maps.Equal(heard, want) {
				rt.Errorf("heard of %v, cached is %v", heard, want)
			}
		}
	})
}

// A block's hash can be recomputed from its event, so no input of the hash is missing or wrong.
func TestEventsCarryAllInputsOfTheBlockHash(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		cfg := ServerConfig{Profile: tiny(rapid.IntRange(10, 30).Draw(rt, "blocks")), Models: []string{"tuned"}, Events: Events{Rank: 3}}
		s := announcing(cfg, func(b *kvevent.Batch) {
			if !b.HasRank || b.Rank != 3 || b.Time <= 0 {
				rt.Errorf("rank %d at %v", b.Rank, b.Time)
			}
			for _, ev := range b.Events {
				checkIdentity(rt, &ev)
			}
		})
		for id := range uint64(rapid.IntRange(1, 10).Draw(rt, "requests")) {
			asked(s, id, 0, generationRequests(rt))
		}
		drain(s.driver.engine)
	})
}

func checkIdentity(t *rapid.T, ev *kvevent.Event) {
	if ev.Kind == kvevent.Cleared {
		return
	}
	if ev.Tier != kvindex.GPU || ev.Group != 0 || ev.Remote {
		t.Errorf("blocks of group %d in tier %v", ev.Group, ev.Tier)
	}
	if ev.Kind == kvevent.Removed {
		if len(ev.Hashes) != 1 {
			t.Errorf("%d blocks removed by one event, an engine has one for each", len(ev.Hashes))
		}
		return
	}
	st := &ev.Stored
	before := st.Parent
	if model := st.LoRA; !st.HasParent {
		if model == "" {
			model = "sim"
		}
		before = root(model, st.Salt)
	}
	if got := tokens(st.Tokens).chain(before, st.BlockSize); !slices.Equal(got, st.Hashes) || ev.SpecKind != "full_attention" {
		t.Errorf("blocks %x are made of others, %x", st.Hashes, got)
	}
}

// batches collects the kinds and sizes of the KV events that a running server publishes.
type batches struct{ list []string }

func (b *batches) hear(got *kvevent.Batch) {
	text := ""
	for _, ev := range got.Events {
		n := len(ev.Hashes) + len(ev.Stored.Hashes)
		text += fmt.Sprintf("%v %d;", ev.Kind, n)
	}
	b.list = append(b.list, text)
}

func (b *batches) expect(t *testing.T, when string, want ...string) {
	t.Helper()
	if !slices.Equal(b.list, want) {
		t.Errorf("%s: announced %q, want %q", when, b.list, want)
	}
	b.list = nil
}

func TestACacheIsResetOnlyWhileIdle(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		var heard batches
		s := announcing(ServerConfig{}, heard.hear)
		s.Start(t.Context())
		defer s.Close()
		reset := func() any { return object(t, ask(t, s, "/reset_prefix_cache", ""))["success"] }
		prompt := m{"prompt": words(40, 1), "max_tokens": 1}

		object(t, ask(t, s, "/v1/completions", prompt))
		heard.expect(t, "a prompt of 40 tokens", "BlockStored 2;")
		busy := make(chan struct{})
		go func() {
			defer close(busy)
			object(t, ask(t, s, "/v1/completions", m{"prompt": "x", "max_tokens": 10}))
		}()
		time.Sleep(30 * time.Millisecond)
		if reset() != false {
			t.Error("a busy engine was reset")
		}
		simtest.Receive(t, busy)
		heard.expect(t, "a busy engine")

		for range 2 {
			if reset() != true {
				t.Error("an idle engine was not reset")
			}
		}
		time.Sleep(time.Hour)
		heard.expect(t, "an idle engine after a reset")
		got := object(t, ask(t, s, "/v1/completions", prompt))
		heard.expect(t, "the next request", "AllBlocksCleared 0;AllBlocksCleared 0;BlockStored 2;")
		if n := dig(t, got, "usage", "prompt_tokens_details", "cached_tokens"); n != 0.0 {
			t.Errorf("%v tokens were still cached", n)
		}
	})
}

// The cached tokens in the usage must match the blocks that KV events have reported, except that
// the last token is never cached.
func TestUsageReportsTheCachedTokens(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		var heard batches
		s := announcing(ServerConfig{}, heard.hear)
		s.Start(t.Context())
		defer s.Close()
		for i, c := range []struct {
			tokens, cached int
			told           []string
		}{
			{100, 0, []string{"BlockStored 6;"}},
			{100, 96, nil},
			{96, 80, []string{"BlockStored 1;"}}, // the last block is computed again, and stored a second time
			{96, 80, []string{"BlockStored 1;"}},
			{120, 96, []string{"BlockStored 1;"}},
			{120, 112, nil},
			{-40, 0, []string{"BlockStored 2;"}}, // asks for the prompt's probabilities: everything is computed
			{40, 32, nil},
		} {
			body := m{"prompt": words(max(c.tokens, -c.tokens), 1), "max_tokens": 1}
			if c.tokens < 0 {
				body["prompt_logprobs"] = 1
			}
			got := object(t, ask(t, s, "/v1/completions", body))
			if n := dig(t, got, "usage", "prompt_tokens_details", "cached_tokens"); n != float64(c.cached) {
				t.Errorf("request %d: %v of %d tokens cached, want %d", i, n, c.tokens, c.cached)
			}
			heard.expect(t, fmt.Sprintf("request %d", i), c.told...)
		}
	})
}

// A response's blocks are published as they fill up, and a follow-up hits them.
func TestAFollowUpHitsAnnouncedBlocks(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		known := holding{}
		s := announcing(ServerConfig{}, func(b *kvevent.Batch) { known.hear(t, b) })
		s.Start(t.Context())
		defer s.Close()
		first := chatBody(user(words(40, 1)))
		first["max_tokens"] = 100
		text := dig(t, object(t, ask(t, s, "/v1/chat/completions", first)), "choices", 0, "message", "content")
		next := chatBody(user(words(40, 1)), m{"role": "assistant", "content": text}, user("and?"))
		prompt := conversation{messages: []message{{Role: "user", Content: words(40, 1)}, {Role: "assistant", Content: text.(string)}}}
		held := 0
		for _, hash := range prompt.render(false).chain(root(s.cfg.Model, ""), 16) {
			if known[hash] == 0 {
				break
			}
			held += 16
		}
		got := dig(t, object(t, ask(t, s, "/v1/chat/completions", next)), "usage", "prompt_tokens_details", "cached_tokens")
		if got != float64(held) || held < 128 {
			t.Errorf("%v tokens cached, %d announced", got, held)
		}
	})
}

// letter is one batch as it came over the wire.
type letter struct {
	topic   string
	seq     uint64
	payload string
}

// listener is a subscriber that keeps everything, in channels big enough for these tests.
type listener struct {
	connected chan struct{}
	messages  chan letter
}

func (l *listener) Connected(*zmtp.Conn)           { l.connected <- struct{}{} }
func (l *listener) Disconnected(*zmtp.Conn, error) {}
func (l *listener) Message(_ *zmtp.Conn, frames [][]byte) {
	m := letter{}
	if len(frames) == 3 && len(frames[1]) == 8 {
		m = letter{string(frames[0]), binary.BigEndian.Uint64(frames[1]), string(frames[2])}
	}
	l.messages <- m
}

func listening(t *testing.T, c zmtp.Config) *listener {
	t.Helper()
	l := &listener{make(chan struct{}, 100), make(chan letter, 1000)}
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- zmtp.Subscribe(ctx, c, l) }()
	t.Cleanup(func() {
		cancel()
		simtest.Receive(t, ended)
	})
	return l
}

func (l *listener) next(t *testing.T) letter {
	t.Helper()
	select {
	case m := <-l.messages:
		return m
	case <-time.After(10 * time.Second):
		t.Fatal("no message within 10 s")
	}
	return letter{}
}

// subscription waits until the server has a subscriber, since batches published earlier are lost.
func subscription(t *testing.T, s *Server) {
	t.Helper()
	for deadline := time.Now().Add(10 * time.Second); s.state().Subscribers == 0; time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("no subscription within 10 s")
		}
	}
}

var onLoopback = Events{Endpoint: "tcp://127.0.0.1:0", Bind: true, Replay: "tcp://127.0.0.1:0"}

// announced runs a server with events and a subscriber to it.
func announced(t *testing.T, cfg ServerConfig) (*Server, *listener, func(tokens int, seed uint64)) {
	t.Helper()
	s, base, client := served(t, cfg)
	// The server opens its event sockets before it serves requests.
	ask := func(tokens int, seed uint64) {
		t.Helper()
		body, _ := json.Marshal(m{"prompt": words(tokens, seed), "max_tokens": 1})
		resp, err := post(t, client, base+"/v1/completions", string(body))
		if err != nil || resp.StatusCode != http.StatusOK {
			t.Fatalf("%v, %v", resp, err)
		}
		_ = resp.Body.Close()
	}
	resp, err := post(t, client, base+"/tokenize", `{"prompt":"x"}`)
	if err != nil {
		t.Fatal(err)
	}
	_ = resp.Body.Close()
	endpoint, _ := s.EventSockets()
	l := listening(t, zmtp.Config{Endpoint: endpoint})
	subscription(t, s)
	return s, l, ask
}

func decoded(t *testing.T, payload string) *kvevent.Batch {
	t.Helper()
	var d kvevent.Decoder
	b, err := d.Decode([]byte(payload))
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func TestSubscriberReceivesEventsForCachedBlocks(t *testing.T) {
	small := Profile8B
	small.KVTokens = 20 * small.BlockTokens
	s, l, ask := announced(t, ServerConfig{Speedup: 100, Profile: small, Events: onLoopback})
	for i := range uint64(12) {
		ask(40+int(i)*8, i%5)
	}
	known, batches := holding{}, s.state().Batches
	var payloads []string
	for i := range batches {
		m := l.next(t)
		if m.topic != "" || m.seq != i {
			t.Errorf("batch %d has number %d and topic %q", i, m.seq, m.topic)
		}
		known.hear(t, decoded(t, m.payload))
		payloads = append(payloads, m.payload)
	}
	s.Inspect(func(e *Engine) {
		if want := contents(e.pool); !maps.Equal(known, want) || len(want) == 0 {
			t.Errorf("heard of %v, cached is %v", known, want)
		}
	})
	if got := replayed(t, s, 2); len(got) != len(payloads)-2 || got[0] != payloads[2] {
		t.Errorf("%d batches of %d are replayed from the third on", len(got), len(payloads))
	}
}

// replayed requests batches from the replay socket, starting at a sequence number.
func replayed(t *testing.T, s *Server, from uint64) (payloads []string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	_, endpoint := s.EventSockets()
	conn, err := zmtp.Dial(ctx, zmtp.Config{Endpoint: endpoint}, "DEALER")
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if err := conn.Send(nil, binary.BigEndian.AppendUint64(nil, from)); err != nil {
		t.Fatal(err)
	}
	for {
		frames, err := conn.Receive()
		if err != nil {
			t.Fatal(err)
		}
		if last := frames[len(frames)-1]; len(last) > 0 {
			payloads = append(payloads, string(last))
			continue
		}
		return payloads
	}
}

func TestAnEndpointWithAHostIsConnectedTo(t *testing.T) {
	free, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	endpoint := "tcp://" + free.Addr().String()
	_ = free.Close()
	l := listening(t, zmtp.Config{Endpoint: endpoint, Bind: true})
	s, base, client := served(t, ServerConfig{Speedup: 100, Events: Events{Endpoint: endpoint}})
	subscription(t, s)
	resp, err := post(t, client, base+"/v1/completions", `{"prompt":"`+words(20, 1)+`"}`)
	if err != nil {
		t.Fatal(err)
	}
	_ = resp.Body.Close()
	if m := l.next(t); m.seq != 0 || m.topic != "" {
		t.Errorf("batch %d with topic %q", m.seq, m.topic)
	}
	if got := s.eventSources()["0"]; got.Endpoint != endpoint || got.Replay != nil {
		t.Errorf("listed as %+v", got)
	}
}

// The response has the same fields as a recorded one, and shows a bound socket as bound.
func TestEventSourcesAreListedAsRecorded(t *testing.T) {
	raw, err := os.ReadFile("testdata/07_get_kv_event_sources.json")
	if err != nil {
		t.Fatal(err)
	}
	var recorded struct {
		Response struct {
			JSON map[string]map[string]any
		}
	}
	if err := json.Unmarshal(raw, &recorded); err != nil {
		t.Fatal(err)
	}
	cfg := onLoopback
	cfg.Rank = 2
	s := NewServer(ServerConfig{Events: cfg})
	defer s.Close()
	if err := s.OpenEvents(); err != nil {
		t.Fatal(err)
	}
	got := parse(t, get(s, "/kv_event_sources").Body.Bytes())["2"].(map[string]any)
	want := recorded.Response.JSON["0"]
	want["topic"] = ""
	endpoint, replay := s.EventSockets()
	want["endpoint"], want["replay_endpoint"] = "tcp://*"+endpoint[strings.LastIndexByte(endpoint, ':'):], replay
	if !maps.Equal(got, want) {
		t.Errorf("listed %v, want %v", got, want)
	}
	if w := get(NewServer(ServerConfig{}), "/kv_event_sources"); w.Body.String() != "{}" {
		t.Errorf("a server without events lists %s", w.Body)
	}
}

func TestAServerWithoutItsEventSocketsDoesNotServe(t *testing.T) {
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	for _, events := range []Events{
		{Endpoint: "tcp://" + taken.Addr().String(), Bind: true}, {Endpoint: "nowhere"},
	} {
		ln, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		s := NewServer(ServerConfig{Events: events})
		if err := Serve(t.Context(), ln, s); err == nil {
			t.Errorf("%+v: it serves", events)
		}
		if c, err := net.Dial("tcp", ln.Addr().String()); err == nil {
			_ = c.Close()
			t.Errorf("%+v: its listener is left open", events)
		}
		s.Close()
	}
}
