package demo

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"kvca/bench/sim/load"
	"kvca/cmd/kvca/test/simtest"
)

// play runs a Player against a handler, which must end the run by calling stop.
func play(t *testing.T, sessions int, handler func(stop func(), w http.ResponseWriter, r *http.Request)) *Snapshot {
	t.Helper()
	ctx, stop := context.WithTimeout(context.Background(), 20*time.Second)
	defer stop()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { handler(stop, w, r) }))
	defer server.Close()
	p := Player{URLs: []string{server.URL}, Script: small(), Sessions: sessions, Tally: NewTally()}
	p.Run(ctx)
	if ctx.Err() == context.DeadlineExceeded {
		t.Fatal("the play was not ended")
	}
	return p.Tally.Snapshot()
}

func TestPlayerCountsWhatItsClientsSee(t *testing.T) {
	var served atomic.Int64
	s := play(t, 4, func(stop func(), w http.ResponseWriter, _ *http.Request) {
		n := served.Add(1)
		w.Header().Set("X-KVCA-Backend", "only")
		io.WriteString(w, roleEvent+textEvent+usageEvent+doneEvent)
		if n == 100 {
			stop()
		}
	})
	c := &s.Total
	if c.Requests != served.Load() || c.Errors != 0 || s.Backends["only"] != c.Requests {
		t.Errorf("%d served, %+v, %v", served.Load(), c, s.Err)
	}
	if c.KeptShare() != 1 || c.FollowUps < 50 || c.FollowUps >= c.Requests || c.CachedShare() != 0.8 || c.MeanTTFT() <= 0 {
		t.Errorf("kept %v of %d, cached %v, TTFT %v", c.KeptShare(), c.FollowUps, c.CachedShare(), c.MeanTTFT())
	}
}

func TestAnswerTimeLastsUntilTheStreamEnds(t *testing.T) {
	const decoding = 20 * time.Millisecond
	s := play(t, 1, func(stop func(), w http.ResponseWriter, _ *http.Request) {
		io.WriteString(w, roleEvent+textEvent)
		w.(http.Flusher).Flush()
		time.Sleep(decoding) // a real socket has no virtual time
		io.WriteString(w, usageEvent+doneEvent)
		stop()
	})
	for _, c := range []*Counts{&s.Total, &s.Recent} {
		if c.MeanAnswerTime() < decoding || c.MeanAnswerTime() <= c.MeanTTFT() || c.P90AnswerTime() < decoding*9/10 {
			t.Errorf("answer time %v, p90 %v, TTFT %v", c.MeanAnswerTime(), c.P90AnswerTime(), c.MeanTTFT())
		}
	}
}

func TestConversationThatFailsIsNotContinued(t *testing.T) {
	var served, followUps atomic.Int64
	s := play(t, 2, func(stop func(), w http.ResponseWriter, r *http.Request) {
		var request struct{ Messages []any }
		if json.NewDecoder(r.Body).Decode(&request) == nil && len(request.Messages) > 2 {
			followUps.Add(1)
		}
		http.Error(w, "no room", http.StatusServiceUnavailable)
		if served.Add(1) == 10 {
			stop()
		}
	})
	if s.Total.Requests != 0 || s.Total.Errors < 9 || s.Err == nil || !strings.Contains(s.Err.Error(), "503") || !strings.Contains(s.Err.Error(), "no room") {
		t.Errorf("%+v, first error %v", s.Total, s.Err)
	}
	if followUps.Load() != 0 {
		t.Errorf("%d follow-ups", followUps.Load())
	}
}

func TestTurnsHaveGraceAtTheEnd(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		turns, cut := context.WithCancel(t.Context())
		stop()
		began := time.Now()
		cutLate(ctx, turns, cut)
		if turns.Err() == nil || time.Since(began) != endGrace {
			t.Errorf("cut after %v: %v", time.Since(began), turns.Err())
		}
	})
}

func TestTurnsGoToEveryNode(t *testing.T) {
	ctx, stop := context.WithTimeout(context.Background(), 20*time.Second)
	defer stop()
	var served [3]atomic.Int64
	p := Player{Script: small(), Sessions: 4, Tally: NewTally()}
	for i := range served {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("X-KVCA-Backend", "only")
			io.WriteString(w, roleEvent+textEvent+usageEvent+doneEvent)
			served[i].Add(1)
			if served[0].Load() >= 10 && served[1].Load() >= 10 && served[2].Load() >= 10 {
				stop()
			}
		}))
		defer server.Close()
		p.URLs = append(p.URLs, server.URL)
	}
	p.Run(ctx)
	if ctx.Err() == context.DeadlineExceeded {
		t.Fatalf("served %d, %d and %d", served[0].Load(), served[1].Load(), served[2].Load())
	}
	if c := p.Tally.Snapshot().Total; c.Errors != 0 || c.KeptShare() != 1 {
		t.Errorf("%+v", c)
	}
}

const (
	roleEvent  = `data: {"choices":[{"delta":{"role":"assistant","content":""}}]}` + "\n\n"
	textEvent  = `data: {"choices":[{"delta":{"content":"ab"}}]}` + "\n\n"
	usageEvent = `data: {"choices":[],"usage":{"prompt_tokens":40,"prompt_tokens_details":{"cached_tokens":32}}}` + "\n\n"
	doneEvent  = "data: [DONE]\n\n"
)

func small() Script {
	s := DefaultScript("sim", 7)
	s.SystemBytes, s.QuestionBytes, s.DocumentBytes = 100, Span{20, 40}, Span{200, 300}
	s.Turns, s.ThinkMillis = Span{3, 3}, Span{1, 3}
	return s
}

// hold runs a whole conversation in which every question gets the same response, and returns its
// request bodies.
func hold(s Script, session, n int) [][]byte {
	s.ThinkMillis = Span{}
	var asked bodyRecorder
	client := load.SessionClient{HTTP: &http.Client{Transport: &asked}, URLs: []string{"http://gateway"}, Model: s.Model, Salt: s.Seed}
	conversation, _ := s.conversation(session, n)
	client.Play(context.Background(), context.Background(), conversation, func(load.Outcome) {})
	return asked
}

type bodyRecorder [][]byte

func (b *bodyRecorder) RoundTrip(r *http.Request) (*http.Response, error) {
	body, err := io.ReadAll(r.Body)
	*b = append(*b, body)
	stream := strings.Replace(textEvent, "ab", `so \"be\" it\n`, 1) + usageEvent + doneEvent
	return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(strings.NewReader(stream))}, err
}

func TestSameSeedGivesTheSameRequests(t *testing.T) {
	s := small()
	first, again := hold(s, 3, 1), hold(s, 3, 1)
	if len(first) != 3 {
		t.Fatalf("%d turns", len(first))
	}
	for i := range first {
		if !bytes.Equal(first[i], again[i]) {
			t.Errorf("turn %d differs", i)
		}
	}
	other := small()
	other.Seed++
	for name, asked := range map[string][][]byte{"session": hold(s, 4, 1), "number": hold(s, 3, 2), "seed": hold(other, 3, 1)} {
		if bytes.Equal(first[0], asked[0]) {
			t.Errorf("another %s says the same", name)
		}
	}
}

func TestFollowUpRepeatsTheWholeHistory(t *testing.T) {
	asked := hold(small(), 0, 0)
	for i, body := range asked {
		var request struct {
			Model    string
			Stream   bool
			Messages []struct{ Role, Content string }
		}
		if err := json.Unmarshal(body, &request); err != nil {
			t.Fatal(err)
		}
		if n := 2 + 2*i; len(request.Messages) != n || request.Messages[n-1].Role != "user" || !request.Stream || request.Model != "sim" {
			t.Errorf("turn %d: %s", i, body)
		}
		if i > 0 && !bytes.HasPrefix(body, bytes.TrimSuffix(asked[i-1], []byte("]}"))) {
			t.Errorf("turn %d does not begin with the one before", i)
		}
		if i > 0 && request.Messages[2*i].Content != "so \"be\" it\n" {
			t.Errorf("turn %d has %q for the answer", i, request.Messages[2*i].Content)
		}
	}
}

func TestTenantsShareTheirSystemPrompt(t *testing.T) {
	s := small()
	s.Tenants = 2
	seen := make(map[string]bool)
	for session := range 50 {
		var request struct{ Messages []struct{ Content string } }
		if err := json.Unmarshal(hold(s, session, 0)[0], &request); err != nil {
			t.Fatal(err)
		}
		seen[request.Messages[0].Content] = true
	}
	if len(seen) != 2 {
		t.Errorf("%d system prompts of 2 tenants", len(seen))
	}
}
