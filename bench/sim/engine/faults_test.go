package engine

import (
	"bytes"
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/proxy/kvindex/kvevent"
	"kvca/proxy/kvindex/zmtp"
)

func disturb(t *testing.T, s *Server, mode string) {
	t.Helper()
	object(t, ask(t, s, "/sim/events", m{"mode": mode}))
}

func TestInjectedEventFaultsTakeEffect(t *testing.T) {
	s, l, ask := announced(t, ServerConfig{Speedup: 100, Events: onLoopback})
	seed := uint64(0)
	expect := func(mode string, requests int, want ...uint64) {
		t.Helper()
		if mode != "" {
			disturb(t, s, mode)
		}
		for range requests {
			seed++
			ask(20, seed)
		}
		for _, seq := range want {
			if m := l.next(t); m.seq != seq {
				t.Errorf("%s: batch %d, want %d", mode, m.seq, seq)
			}
		}
	}
	expect("", 1, 0)
	expect("lost", 2, 2)
	expect("hole", 2, 4)
	expect("twice", 1, 5, 5)
	expect("swapped", 2, 7, 6)
	if got := replayed(t, s, 0); len(got) != 7 {
		t.Errorf("%d batches can be replayed, want all of 8 but the hole", len(got))
	}
	for _, order := range []m{{"mode": "other"}, {"mode": "lost", "count": 0}} {
		if w := askRaw(t, s, order); w.Code != http.StatusBadRequest {
			t.Errorf("order %v: status %d", order, w.Code)
		}
	}
	if w := askRaw(t, started(t, ServerConfig{}), m{"mode": "lost"}); w.Code != http.StatusBadRequest {
		t.Errorf("an order to a server without events: status %d", w.Code)
	}
}

func askRaw(t *testing.T, s *Server, order m) *timed { return ask(t, s, "/sim/events", order) }

// A restart disconnects the subscriber, empties the cache, and resets the sequence number to 0
// without any event.
func TestRestartShowsOnlyInTheSequenceNumbers(t *testing.T) {
	s, l, ask := announced(t, ServerConfig{Speedup: 100, Events: onLoopback})
	ask(40, 1)
	ask(40, 2)
	for range 2 {
		l.next(t)
	}
	simtest.Receive(t, l.connected)
	disturb(t, s, "restart")
	simtest.Receive(t, l.connected)
	subscription(t, s)
	ask(40, 1)
	m := l.next(t)
	b := decoded(t, m.payload)
	if m.seq != 0 || len(b.Events) != 1 || b.Events[0].Kind != kvevent.Stored || len(b.Events[0].Stored.Hashes) != 2 {
		t.Errorf("batch %d: %+v, want the first with two blocks stored again", m.seq, b.Events)
	}
}

// A new server with the same address and event endpoints looks like a restarted process.
func TestAnotherServerTakesThePlaceOfAKilledOne(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	address := ln.Addr().String()
	cfg := ServerConfig{Speedup: 100, Events: onLoopback}
	var l *listener
	for life := range 2 {
		s := NewServer(cfg)
		if err := s.OpenEvents(); err != nil {
			t.Fatal(err)
		}
		cfg.Events.Endpoint, cfg.Events.Replay = s.EventSockets()
		ctx, kill := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		go func() { ended <- Serve(ctx, ln, s) }()
		if l == nil {
			l = listening(t, zmtp.Config{Endpoint: cfg.Events.Endpoint})
		}
		subscription(t, s)
		client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
		resp, err := post(t, client, "http://"+address+"/v1/completions", `{"prompt":"`+words(20, 1)+`"}`)
		if err != nil {
			t.Fatal(err)
		}
		_ = resp.Body.Close()
		m := l.next(t)
		for life > 0 && m.seq != 0 { // skip the previous server's batches for its response's blocks
			m = l.next(t)
		}
		if m.seq != 0 {
			t.Errorf("life %d begins with batch %d", life, m.seq)
		}
		kill()
		if err := simtest.Receive(t, ended); err != nil {
			t.Fatal(err)
		}
		if ln, err = net.Listen("tcp", address); err != nil {
			t.Fatal(err)
		}
	}
	_ = ln.Close()
}

func streamOfTwenty(t *testing.T, header http.Header) *http.Request {
	body := m{"messages": []m{user("hi")}, "max_tokens": 20, "stream": true, "stream_options": m{"include_usage": true}}
	r := httptest.NewRequest(http.MethodPost, "/v1/chat/completions", bytes.NewReader(jsonOf(t, body)))
	r.Header = header
	return r
}

func TestParserHidesReasoningAndBuffersToolCall(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		w := httptest.NewRecorder()
		started(t, ServerConfig{Profile: tenBlocks}).ServeHTTP(w, streamOfTwenty(t, http.Header{HiddenTokensHeader: {"5"}, BufferedTokensHeader: {"12"}}))
		body := w.Body.String()
		_, arguments, _ := strings.Cut(body, `"arguments":"`)
		if strings.Count(body, `{"content":`) != 3 || strings.Index(arguments, `"`) != 12*tokenBytes || !strings.Contains(body, `"completion_tokens":20`) {
			t.Errorf("want 3 events of text, a call of 12 tokens, and a usage of 20:\n%s", body)
		}
	})
}

func TestHeldRoleComesWithFirstText(t *testing.T) {
	for holds, writes := range map[string]int{"": 4, "yes": 3} { // one write each for the headers, the tool call and [DONE]
		simtest.Test(t, func(t *testing.T) {
			w := newTimed()
			started(t, ServerConfig{Profile: tenBlocks}).ServeHTTP(w, streamOfTwenty(t, http.Header{BufferedTokensHeader: {"20"}, HoldRoleHeader: {holds}}))
			if w.flushes != writes {
				t.Errorf("%s=%q took %d writes, want %d", HoldRoleHeader, holds, w.flushes, writes)
			}
		})
	}
}

func TestDeferredRequestShowsInBothGauges(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		s := started(t, ServerConfig{Model: "m", Profile: tenBlocks})
		go s.ServeHTTP(httptest.NewRecorder(), streamOfTwenty(t, http.Header{DeferredMillisHeader: {"100"}}))
		for _, want := range []string{"1", "0"} {
			time.Sleep(50 * time.Millisecond)
			page := httptest.NewRecorder()
			s.ServeHTTP(page, httptest.NewRequest(http.MethodGet, "/metrics", nil))
			for _, series := range []string{`waiting{engine="0",model_name="m"} `, `reason="deferred"} `} {
				if !strings.Contains(page.Body.String(), series+want) {
					t.Errorf("the metrics lack %s%s", series, want)
				}
			}
			time.Sleep(time.Minute)
		}
	})
}
