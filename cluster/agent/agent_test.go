package agent

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"

	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/state/kvindex"
	"kvca/state/ring"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fakeNode is a node as agents see it. It sends what the test tells it to, and records what it
// receives.
type fakeNode struct {
	t     *testing.T
	acks  bool
	wants bool

	mu     sync.Mutex
	peer   *link.Peer
	links  int
	offers []wire.SourceOffer
	node   *node
	bytes  int // received but not acknowledged
	most   int
}

func (h *fakeNode) Check(*link.Hello) error { return errors.New("no peers here") }

func (h *fakeNode) Up(p *link.Peer) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.peer, h.bytes, h.node = p, 0, &node{source: newSource(h.t)}
	h.links++
}

func (h *fakeNode) Down(*link.Peer, error) {}

func (h *fakeNode) Frame(p *link.Peer, kind byte, body []byte) {
	h.mu.Lock()
	defer h.mu.Unlock()
	r := wire.NewReader(body)
	switch kind {
	case wire.AgentOffer:
		_, o := r.AgentOffer()
		if h.offers = append(h.offers, o); h.wants && len(h.offers) == 1 {
			p.Send(link.Deltas, wire.KVWant, wire.AppendWant(nil, o.ID, true))
		}
	case wire.AgentPart:
		part := r.Part()
		h.bytes += len(body)
		h.most = max(h.most, h.bytes)
		h.node.apply(h.t, part, body[len(body)-r.Rest():])
		if h.acks {
			p.Send(link.Deltas, wire.KVAck, wire.AppendKVAck(nil, part.ID, part.Epoch, part.Seq))
			h.bytes = 0
		}
	}
}

func (h *fakeNode) holds() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.node == nil {
		return 0
	}
	return len(holdings(h.node.source))
}

// withAgentAndNode runs a node and an agent of two backends in virtual time.
func withAgentAndNode(t *testing.T, h *fakeNode, f func(a *Agent)) {
	simtest.Test(t, func(t *testing.T) {
		h.t = t
		net := simtest.NewNetwork(1)
		defer net.Close()
		net.SetStreams(time.Millisecond, 0)
		at := net.Host("n0")
		l, err := at.Listen(7)
		if err != nil {
			t.Fatal(err)
		}
		links, err := link.New(link.Config{
			Self:     func() link.Hello { return link.Hello{Node: "n0", Boot: 1, MinProtocol: 1, MaxProtocol: 1} },
			Listener: l, Handler: h, Agents: h,
			Token: func(name string) ([]byte, bool) { return []byte(token), name == "a" },
		})
		if err != nil {
			t.Fatal(err)
		}
		a, err := New(Config{
			Nodes: []string{fmt.Sprintf("%s:7", at.IP())}, Name: "a", Token: []byte(token),
			Backends: []Backend{{ID: "b"}}, Dial: net.Host("a").Dial,
		})
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(context.Background())
		var work sync.WaitGroup
		work.Go(func() { links.Run(ctx) })
		work.Go(func() {
			if err := a.Run(ctx); !errors.Is(err, context.Canceled) {
				t.Errorf("the agent ends with %v", err)
			}
		})
		f(a)
		cancel()
		work.Wait()
	})
}

func sinkOf(t *testing.T, a *Agent) *Replica {
	m, err := a.Sink("b", 0)
	if err != nil {
		t.Fatal(err)
	}
	return m
}

func after(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func TestAgentStreamsOnlyTheSourcesThatTheNodeWants(t *testing.T) {
	h := &fakeNode{acks: true}
	withAgentAndNode(t, h, func(a *Agent) {
		m := sinkOf(t, a)
		m.Store(chainOf(100))
		after(time.Second)
		if h.holds() != 0 || len(h.offers) != 1 || isStreaming(a) {
			t.Fatalf("%d blocks are told unasked, %d offers", h.holds(), len(h.offers))
		}
		want := func(on bool) {
			h.peer.Send(link.Deltas, wire.KVWant, wire.AppendWant(nil, m.id, on))
			after(100 * time.Millisecond)
		}
		if want(true); h.holds() != 100 {
			t.Errorf("%d blocks are told, want all", h.holds())
		}
		m.Remove([]uint64{100}, kvindex.GPU)
		m.SetLive(true)
		if after(100 * time.Millisecond); h.holds() != 99 || !h.offers[len(h.offers)-1].Live {
			t.Errorf("%d blocks, offers %+v", h.holds(), h.offers)
		}
		want(false)
		m.Reset()
		if after(time.Second); h.holds() != 99 {
			t.Error("it is told what it does not want any more")
		}
		if want(true); h.holds() != 0 {
			t.Error("a new stream does not begin with nothing")
		}
		want(true)
		h.peer.Send(link.Deltas, wire.KVWant, wire.AppendWant(nil, wire.SourceID{Key: ring.Key("other")}, true)) // a source that the agent does not have
		after(time.Second)
		if s := a.Status(); s.Node != "n0" || s.Problem != "" || !isStreaming(a) || h.links != 1 {
			t.Errorf("%+v over %d links", s, h.links)
		}
	})
}

func TestUnacknowledgedBytesAreBounded(t *testing.T) {
	longtest.SkipIfShort(t)
	h := &fakeNode{wants: true}
	withAgentAndNode(t, h, func(a *Agent) {
		sinkOf(t, a).Store(chainOf(50_000))
		after(5 * time.Second)
		if h.most < window/2 || h.most > window+128<<10 {
			t.Errorf("%d bytes are under way, want about %d", h.most, window)
		}
		after(ackTimeout)
		if h.links != 2 {
			t.Errorf("%d links: one whose node no acknowledgements is to be given up", h.links)
		}
		if !strings.Contains(a.Status().Problem, "no acknowledgements") && a.Status().Node == "" {
			t.Errorf("%+v", a.Status())
		}
	})
}

func TestAgentReconnectsAndResendsEverything(t *testing.T) {
	h := &fakeNode{wants: true, acks: true}
	withAgentAndNode(t, h, func(a *Agent) {
		m := sinkOf(t, a)
		m.Store(chainOf(1000))
		after(time.Second)
		h.mu.Lock()
		h.offers = nil
		h.mu.Unlock()
		h.peer.Close(errors.New("by and by"))
		m.Remove(chainOf(10).Hashes, kvindex.GPU)
		if after(3 * time.Second); h.holds() != 990 || h.links != 2 {
			t.Errorf("%d blocks over %d links", h.holds(), h.links)
		}
	})
}

func isStreaming(a *Agent) bool {
	m := a.replicas[0]
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.streaming
}

const token = "a token of some length"

func TestCredentialsAreReadByLine(t *testing.T) {
	c, err := ReadCredentials(strings.NewReader(`
# agents of rack 1
rack1   0123456789abcdef  b0,b1

rack2	fedcba9876543210	b2
`))
	if err != nil {
		t.Fatal(err)
	}
	if got := c.Names(); len(got) != 2 || got[0] != "rack1" || got[1] != "rack2" {
		t.Errorf("names %q", got)
	}
	if token, ok := c.Token("rack1"); !ok || string(token) != "0123456789abcdef" {
		t.Errorf("token %q %v", token, ok)
	}
	for _, tc := range []struct {
		name, backend string
		may           bool
	}{
		{"rack1", "b0", true},
		{"rack1", "b1", true},
		{"rack1", "b2", false},
		{"rack2", "b2", true},
		{"rack3", "b0", false},
		{"rack1", "", false},
	} {
		if got := c.Allows(tc.name, tc.backend); got != tc.may {
			t.Errorf("may %s describe %q: %v", tc.name, tc.backend, got)
		}
	}
	var none Credentials
	if _, ok := none.Token("rack1"); ok || none.Allows("rack1", "b0") || len(none.Names()) != 0 {
		t.Error("the zero value lets someone in")
	}
}

func TestCredentialErrorsAreAllReportedWithoutTokens(t *testing.T) {
	c, err := ReadCredentials(strings.NewReader(strings.Join([]string{
		"a0 tooshort b0",
		"a1 0123456789abcdef",
		"a2 0123456789abcdef b0,,b1",
		"a3 0123456789abcdef b0",
		"a3 fedcba9876543210 b1",
		"a\xff 0123456789abcdef b0",
	}, "\n")))
	if err == nil || len(c.Names()) != 0 {
		t.Fatalf("%v, names %v", err, c.Names())
	}
	for _, want := range []string{
		"line 1: a token of 8 bytes", "line 2: 2 words", "line 3: an empty backend id",
		`line 5: agent "a3" is listed twice`, "line 6: a name of 2 bytes",
	} {
		if !strings.Contains(err.Error(), want) {
			t.Errorf("not said: %q in\n%v", want, err)
		}
	}
	if strings.Contains(err.Error(), "tooshort") || strings.Contains(err.Error(), "0123") {
		t.Errorf("a token is said: %v", err)
	}
}

func FuzzReadCredentials(f *testing.F) {
	f.Add("a 0123456789abcdef b,c\n# x\n")
	f.Fuzz(func(t *testing.T, s string) {
		c, err := ReadCredentials(strings.NewReader(s))
		for _, name := range c.Names() {
			if token, ok := c.Token(name); err != nil || !ok || len(token) < minToken || name == "" {
				t.Errorf("let in: %q by %q, with error %v", name, token, err)
			}
		}
	})
}

func TestConfigReportsAllErrors(t *testing.T) {
	_, err := New(Config{Nodes: []string{"n0"}, Token: []byte("short"), MaxBytes: -1, Backends: []Backend{{ID: ""}, {ID: "b"}, {ID: "b", Ranks: -1}}})
	if err == nil {
		t.Fatal("taken")
	}
	for _, want := range []string{`node "n0": want HOST:PORT`, "Name has 0 bytes", "Token has 5 bytes", "MaxBytes is -1", "a backend id of 0 bytes", `"b" is listed twice`, "Ranks is -1"} {
		if !strings.Contains(err.Error(), want) {
			t.Errorf("not said: %q in\n%v", want, err)
		}
	}
	a, err := New(Config{Nodes: []string{"n0:1"}, Name: "a", Token: []byte(token), Backends: []Backend{{ID: "b", Ranks: 2}}})
	if err != nil {
		t.Fatal(err)
	}
	for rank, want := range []bool{true, true, false} {
		if _, err := a.Sink("b", rank); (err == nil) != want {
			t.Errorf("rank %d: %v", rank, err)
		}
	}
	if _, err := a.Sink("c", 0); err == nil {
		t.Error("there is a sink of a backend that is not the agent's")
	}
}
