package load

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"

	"kvca/cmd/kvca/test/simtest/longtest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func fleet(t *testing.T, change func(*FakeConfig)) (*FakeFleet, string) {
	t.Helper()
	cfg := DefaultFakeConfig()
	change(&cfg)
	f, err := StartFakes(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = f.Close() })
	return f, strings.TrimPrefix(f.URLs()[0], "http://")
}

func TestQuantilesAreRightToThreePercent(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	var h Histogram
	exact := make([]time.Duration, 10_000)
	for i := range exact {
		exact[i] = time.Duration(r.ExpFloat64() * float64(time.Millisecond))
		h.Add(exact[i])
	}
	slices.Sort(exact)
	for _, q := range []float64{0.01, 0.5, 0.9, 0.99, 0.999, 1} {
		want := exact[max(int(q*float64(len(exact)))-1, 0)]
		got := h.Quantile(q)
		if got < want || float64(got) > float64(want)*1.04 {
			t.Errorf("quantile %v = %v, exact %v", q, got, want)
		}
	}
	if h.Max() != exact[len(exact)-1] || h.Count() != 10_000 {
		t.Errorf("max %v count %d", h.Max(), h.Count())
	}
}

func TestBucketEdges(t *testing.T) {
	for _, d := range []time.Duration{0, 1, 31, 32, 33, 63, 64, 1000, 123_456_789, 1 << 62} {
		i := bucket(d)
		if edge(i) < d || i > 0 && edge(i-1) >= d {
			t.Errorf("%d is in bucket %d, which ends at %d and begins after %d", d, i, edge(i), edge(i-1))
		}
	}
}

func TestChatHasTheLengthAskedFor(t *testing.T) {
	for _, n := range []int{2 << 10, 32 << 10, 400_000} {
		b := Chat("m", n, true, 1)
		if !json.Valid(b) || len(b) < n*9/10 || len(b) > n*11/10 {
			t.Errorf("%d bytes asked, got %d, valid %v", n, len(b), json.Valid(b))
		}
		if !bytes.Equal(b, Chat("m", n, true, 1)) || bytes.Equal(b, Chat("m", n, true, 2)) {
			t.Error("a chat must depend on its seed and on nothing else")
		}
	}
}

func TestDistinctPromptsDifferAndEnd(t *testing.T) {
	requests := Distinct("m", 2048, 1000, 7)
	a, b := requests(), requests()
	seen := map[string]bool{}
	for {
		one := a()
		if one == nil {
			break
		}
		seen[string(one)] = true
		if other := b(); other != nil {
			seen[string(other)] = true
		}
	}
	if len(seen) != 1000 {
		t.Errorf("%d distinct prompts, want 1000", len(seen))
	}
	for request := range seen {
		_, payload, _ := strings.Cut(request, "\r\n\r\n")
		if !json.Valid([]byte(payload)) {
			t.Fatalf("invalid body %.80s", payload)
		}
		break
	}
}

func TestAffinityCountsKeptFollowUps(t *testing.T) {
	kept, spread := Affinity([]Served{
		{Conversation: 0, Turn: 0, Backend: 1},
		{Conversation: 1, Turn: 0, Backend: 0},
		{Conversation: 0, Turn: 1, Backend: 1},
		{Conversation: 0, Turn: 2, Backend: 0},
	}, 2)
	if kept != 0.5 || spread != 1 {
		t.Errorf("kept %v, spread %v", kept, spread)
	}
}

func TestClosedLoopCountsEveryRequest(t *testing.T) {
	f, addr := fleet(t, func(c *FakeConfig) { c.Backends = 1 })
	l := Closed{Addrs: []string{addr}, Connections: 4, Requests: Distinct("fake", 2048, 500, 1), Duration: time.Minute, Timeout: time.Second}
	res := l.Run(t.Context())
	if res.OK != 500 || res.Failed != 0 || f.Stats().Backends[0].Requests != 500 {
		t.Errorf("%d ok, %d failed (%v), backend saw %d", res.OK, res.Failed, res.Err, f.Stats().Backends[0].Requests)
	}
}

func TestPacedLoopKeepsItsRate(t *testing.T) {
	longtest.SkipIfShort(t)
	f, addr := fleet(t, func(c *FakeConfig) { c.Backends = 1 })
	l := Closed{Addrs: []string{addr}, Connections: 4, Requests: Same(Chat("fake", 300, false, 1)), Rate: 100, Duration: 300 * time.Millisecond, Timeout: 5 * time.Second}
	res := l.Run(t.Context())
	if res.OK < 1 || res.OK > 31 || res.Failed != 0 || f.Stats().Backends[0].Requests != res.OK {
		t.Errorf("%d ok, %d failed (%v), want 30 at most", res.OK, res.Failed, res.Err)
	}
}

func TestDistinctBodyIsWhatWasSent(t *testing.T) {
	src := Distinct("m", 1000, 5, 7)()
	for k := range int64(5) {
		sent := src()
		if want := Request(DistinctBody("m", 1000, k+1, 7)); !bytes.Equal(sent, want) {
			t.Fatalf("request %d is %s, want %s", k+1, sent, want)
		}
	}
	first := DistinctBody("m", 1000, 1, 7)
	next := FollowUp(first, "an answer", "a \"question\"")
	if !json.Valid(next) || !bytes.HasPrefix(next, bytes.TrimSuffix(first, []byte("]}"))) {
		t.Errorf("follow-up %s", next)
	}
}

// answering starts a server that sends the given raw responses in order, one per request, and
// closes a connection after every second one.
func answering(t *testing.T, answers ...string) (addr string) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	asked := 0 // one client at a time
	var serving sync.WaitGroup
	serving.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			br := bufio.NewReader(c)
			for range 2 {
				req, err := http.ReadRequest(br)
				if err != nil {
					break
				}
				_, _ = io.Copy(io.Discard, req.Body)
				_, _ = io.WriteString(c, answers[asked%len(answers)])
				asked++
			}
			c.Close()
		}
	})
	t.Cleanup(func() { l.Close(); serving.Wait() })
	return l.Addr().String()
}

func TestOnlyARequestWithoutAnyResponseIsResent(t *testing.T) {
	const whole = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
	for _, c := range []struct {
		second string
		failed bool
	}{
		{whole, false},
		{"", false}, // as if it had been closed while it was idle
		{"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nok", true},
		{"HTTP/1.", true},
	} {
		addr := answering(t, whole, c.second, whole)
		one := newConn(addr, 5*time.Second)
		if err := check(one.do(Request([]byte("{}")))); err != nil {
			t.Fatal(err)
		}
		err := check(one.do(Request([]byte("{}"))))
		if (err != nil) != c.failed {
			t.Errorf("second answer %q: error %v, want failed %v", c.second, err, c.failed)
		}
		one.close()
	}
}

func TestScriptSendsEveryTurnWithItsHistory(t *testing.T) {
	bodies := Script{Model: "fake", Conversations: 7, Turns: 4, SystemBytes: 100, Shared: true, UserBytes: 60}.Bodies()
	if !bytes.HasPrefix(bodies[7], bytes.TrimSuffix(bodies[0], []byte("]}"))) || !json.Valid(bodies[7]) {
		t.Errorf("%s does not continue %s", bodies[7], bodies[0])
	}
	if system, _, _ := bytes.Cut(bodies[0], markerStart); !bytes.HasPrefix(bodies[1], system) {
		t.Error("the system prompt is not shared")
	}
	f, addr := fleet(t, func(c *FakeConfig) { c.Backends = 1 })
	res := Closed{Addrs: []string{addr, addr}, Connections: 3, Requests: List(bodies), Duration: time.Minute, Timeout: time.Minute}.Run(t.Context())
	if kept, _ := Affinity(f.Stats().Served, 1); res.OK != 28 || kept != 1 {
		t.Errorf("%d ok (%v), %v kept", res.OK, res.Err, kept)
	}
}

func TestBackendSeesClientsStayAndLeave(t *testing.T) {
	longtest.SkipIfShort(t)
	f, addr := fleet(t, func(c *FakeConfig) { c.Backends, c.ChunkDelay = 1, time.Minute })
	body := Marked(Chat("fake", 300, true, 1), 7)
	leave, err := Hold(addr, body, 5*time.Second)
	if err != nil || f.Stats().Active() != 1 {
		t.Fatalf("%d active, %v", f.Stats().Active(), err)
	}
	leave()
	if _, err := Leave(addr, Request(body), 200*time.Millisecond); err != nil {
		t.Error(err)
	}
	for began := time.Now(); len(f.Stats().Served) < 2 && time.Since(began) < 10*time.Second; {
		time.Sleep(time.Millisecond)
	}
	if s := f.Stats().Served; len(s) != 2 || !s[0].Cancelled || !s[1].Cancelled || s[0].Conversation != 7 {
		t.Errorf("the backend saw %+v", s)
	}
	if _, err := Leave(addr, []byte("no request\r\n\r\n"), time.Minute); err == nil {
		t.Error("a client that was cut off counts as one that left")
	}
	if _, err := Hold(answering(t, "HTTP/1.1 503 No\r\nContent-Length: 2\r\n\r\nno"), body, time.Minute); err == nil {
		t.Error("a refusal counts as a held stream")
	}
}

func TestClosedLoopCountsRateLimitsSeparately(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	statuses := []int{200, 429, 502, 429}
	var asked atomic.Int64
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if got := r.Header.Get("Authorization"); got != "Bearer k" {
			t.Errorf("Authorization is %q", got)
		}
		n := asked.Add(1)
		if n == 4 {
			cancel()
		}
		w.WriteHeader(statuses[n-1])
	}))
	defer s.Close()
	l := Closed{Addrs: []string{s.Listener.Addr().String()}, Connections: 1, Requests: Same(nil).WithKey("k"), Duration: time.Minute, Timeout: time.Minute}
	if res := l.Run(ctx); res.OK != 1 || res.Limited != 2 || res.Failed != 3 || res.Err == nil {
		t.Errorf("%d ok, %d failed, %d of them limited: %v", res.OK, res.Failed, res.Limited, res.Err)
	}
}
