package node

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/bench/sim/load"
	"kvca/cmd/kvca/node/config"
	"kvca/cmd/kvca/test/nodetest"
	"kvca/cmd/kvca/test/simtest"
)

var chatTimePerToken = flag.String("time-per-token", "10s", "the chats' time_per_token, or empty for none; 10s judges admission alone")

// tokenRange includes both of its ends.
type tokenRange struct{ least, most int }

func (r tokenRange) draw(dice *rand.Rand) int { return r.least + dice.IntN(r.most-r.least+1) }

// team is a tenant whose clients each send one conversation after another.
type team struct {
	name           string
	model          string // "" for sim
	class, clients int
	prompt         tokenRange
	answer         tokenRange // 20 to 39 if unset
	documents      int        // the number of shared documents of 6,000 tokens; each prompt starts with one
	followUps      int
	pause          time.Duration
	// keepsNode gives each client one node. Otherwise each request goes to a random one.
	keepsNode bool
	// namesSessions makes each conversation send a session ID from its first turn, as an agent
	// does.
	namesSessions bool
}

var chatTeam = team{name: "chat", class: 1, clients: 4, prompt: tokenRange{100, 300}, pause: 2 * time.Second}

func (m team) drawSession(dice *rand.Rand) (s load.Session) {
	text := func(seed uint64, tokens int) []load.Piece { return []load.Piece{{Seed: seed, Bytes: 4 * tokens}} }
	answer := cmp.Or(m.answer, tokenRange{20, 39})
	first := load.Turn{User: text(dice.Uint64(), m.prompt.draw(dice)), AnswerTokens: answer.draw(dice)}
	if m.documents > 0 {
		first.System = text(1+dice.Uint64N(uint64(m.documents)), 6000)
	}
	if m.namesSessions {
		first.Agent = dice.Uint64()
	}
	s.AddTurn(first)
	for range m.followUps {
		s.AddTurn(load.Turn{User: text(dice.Uint64(), 200), AnswerTokens: answer.draw(dice), Pause: 500 * time.Millisecond, Agent: first.Agent})
	}
	return s
}

// workload is a set of teams and their engines. Only the first engine has the model "adapter".
type workload struct {
	name    string
	engines int
	teams   []team
	profile *engine.Profile // nil for slowProfile
}

// slowProfile has long steps, so that a virtual minute takes little CPU.
var slowProfile = engine.Profile{
	Name: "slow", KVTokens: 32_000, BlockTokens: 64, TokenBytes: 128 << 10, MaxSeqs: 256, MaxBatchedTokens: 4096,
	DecodeStep: 200 * time.Millisecond, PrefillStep: 200 * time.Millisecond, PerPromptToken: 100 * time.Microsecond,
}

// loadedCluster is a cluster of complete nodes under a workload, in virtual time.
type loadedCluster struct {
	virtualCluster
	workload
	nodes  []*configured
	common string // the settings apart from max_active
	// refused has the dials that fail. Each key is a host's name, a space and an address.
	refused sync.Map

	mu      sync.Mutex
	replies replies
	delays  []time.Duration // from the client to the engine, for each request that has got there
}

// startCluster returns once the nodes know each other and their engines.
func (w workload) startCluster(t *testing.T, v virtualCluster, nodes int, maxActive string) *loadedCluster {
	c := &loadedCluster{virtualCluster: v, workload: w}
	c.common = "queue_wait: 2m\nmax_index_bytes: 8MiB\nkeys_file: " + w.writeKeys(t) + "\nbackend:\n"
	for i := range w.engines {
		c.common += "- " + c.startEngine(t, i) + "\n"
	}
	for i := range nodes {
		c.nodes = append(c.nodes, c.startNode(t, string(rune('a'+i)), maxActive))
	}
	time.Sleep(5 * time.Second)
	return c
}

// nodeHosts gives a node separate hosts for its peers, its clients and its engines, so that a fault
// can affect only some of these connections.
type nodeHosts struct {
	simtest.NodeNetwork
	clients, engines simtest.NodeNetwork
	refused          *sync.Map
}

func (c *loadedCluster) hostsOf(node string) nodeHosts {
	host := func(suffix string) simtest.NodeNetwork {
		return simtest.NodeNetwork{Host: c.network.Host(node + suffix)}
	}
	return nodeHosts{host(""), host("-clients"), host("-engines"), &c.refused}
}

func (h nodeHosts) Listen(address string) (net.Listener, error) {
	if strings.HasSuffix(address, ":8080") {
		return h.clients.Listen(address)
	}
	return h.NodeNetwork.Listen(address)
}

func (h nodeHosts) Dial(ctx context.Context, network, address string) (net.Conn, error) {
	if _, isRefused := h.refused.Load(h.engines.Host.Name() + " " + address); isRefused {
		return nil, &net.OpError{Op: "dial", Net: network, Err: syscall.ECONNREFUSED}
	}
	if strings.HasSuffix(address, ":80") {
		return h.engines.Dial(ctx, network, address)
	}
	return h.NodeNetwork.Dial(ctx, network, address)
}

func (c *loadedCluster) startNode(t *testing.T, name, maxActive string) *configured {
	hosts := c.hostsOf(name)
	newNode := func(s *config.Settings, log *slog.Logger) (*Node, error) { return NewOn(hosts, s, log) }
	return runFileWith(t, c.file(name, c.settingsWith(maxActive)), newNode, &http.Transport{DialContext: hosts.Dial})
}

func (c *loadedCluster) settingsWith(maxActive string) string {
	return c.common + "max_active: " + maxActive + "\n"
}

func (w workload) writeKeys(t *testing.T) (path string) {
	text := "tenants:\n"
	for _, m := range w.teams {
		text += fmt.Sprintf("- name: %s\n  class: %d\n  keys: [%q]\n", m.name, m.class, nodetest.KeyHash(m.name))
		if m.name == chatTeam.name && *chatTimePerToken != "" {
			text += "  time_per_token: " + *chatTimePerToken + "\n"
		}
	}
	return simtest.WriteFile(t, "keys.yaml", text)
}

// sentHeader tells the engine when the client sent a request.
const sentHeader = "X-Sent-At"

func (c *loadedCluster) startEngine(t *testing.T, index int) (backend string) {
	cfg := engine.ServerConfig{Profile: *cmp.Or(c.profile, &slowProfile)}
	if index == 0 {
		cfg.Models = []string{"adapter"}
	}
	host := c.network.Host(fmt.Sprint("e", index))
	e, err := nodetest.StartEngine(host, nodetest.EngineConfig{ServerConfig: cfg, Wrap: c.noteDelays})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(e.Close)
	return host.Name() + "=" + e.URL
}

func (c *loadedCluster) noteDelays(e *engine.Server) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if sent, err := time.Parse(time.RFC3339Nano, r.Header.Get(sentHeader)); err == nil {
			c.mu.Lock()
			c.delays = append(c.delays, time.Since(sent))
			c.mu.Unlock()
		}
		e.ServeHTTP(w, r)
	})
}

// teamTransport adds a team's key and the sentHeader.
type teamTransport struct {
	*http.Transport
	team team
}

func (tt teamTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.Header.Set(sentHeader, time.Now().Format(time.RFC3339Nano))
	r.Header.Set("Authorization", "Bearer "+nodetest.Key(tt.team.name))
	return tt.Transport.RoundTrip(r)
}

// startClients starts all clients within ramp. The returned function gives open requests the grace
// period to end, and then cancels them.
func (c *loadedCluster) startClients(t *testing.T, seed uint64, ramp time.Duration) (stop func(grace time.Duration)) {
	requests, cancelRequests := context.WithCancel(t.Context())
	sending, stopSending := context.WithCancel(requests)
	transport := &http.Transport{DialContext: simtest.NodeNetwork{Host: c.network.Host("client")}.Dial, MaxIdleConnsPerHost: 4096}
	var urls []string
	for _, n := range c.nodes {
		urls = append(urls, n.ClientURL())
	}
	var clients sync.WaitGroup
	for k, m := range c.teams {
		for i := range m.clients {
			client := load.SessionClient{HTTP: &http.Client{Transport: teamTransport{transport, m}}, URLs: urls, Model: cmp.Or(m.model, "sim")}
			node := i % len(urls)
			if m.keepsNode {
				client.URLs = urls[node : node+1]
			}
			dice := rand.New(rand.NewPCG(seed, uint64(k)<<32|uint64(i)))
			clients.Go(func() {
				time.Sleep(time.Duration(dice.Int64N(int64(ramp))))
				for sending.Err() == nil {
					client.Play(sending, requests, m.drawSession(dice), func(o load.Outcome) { c.record(reply{o, m.name, node}) })
					time.Sleep(m.pause)
				}
			})
		}
	}
	return func(grace time.Duration) {
		stopSending()
		defer time.AfterFunc(grace, cancelRequests).Stop()
		clients.Wait()
		transport.CloseIdleConnections()
	}
}

// record saves a reply. After a failure, it also pauses the client.
func (c *loadedCluster) record(r reply) {
	c.mu.Lock()
	c.replies = append(c.replies, r)
	c.mu.Unlock()
	if r.Err != nil {
		time.Sleep(time.Second)
	}
}

// watch sleeps, and returns the replies that have ended meanwhile.
func (c *loadedCluster) watch(d time.Duration) replies {
	c.mu.Lock()
	before := len(c.replies)
	c.mu.Unlock()
	time.Sleep(d)
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.replies[before:])
}

// reply is the outcome of one request. node is meaningful only if the team has keepsNode.
type reply struct {
	load.Outcome
	team string
	node int
}

type replies []reply

func (all replies) filter(keep func(reply) bool) replies {
	return slices.DeleteFunc(slices.Clone(all), func(r reply) bool { return !keep(r) })
}

func (all replies) answers() replies { return all.filter(func(r reply) bool { return r.Err == nil }) }

func (all replies) ofTeam(name string) replies {
	return all.filter(func(r reply) bool { return r.team == name })
}

func (all replies) ofNode(index int) replies {
	return all.filter(func(r reply) bool { return r.node == index })
}

func (all replies) promptTokens() (sum float64) {
	for _, r := range all.answers() {
		sum += float64(r.Answer.Prompt)
	}
	return sum
}

func (all replies) summary() string {
	a := all.answers()
	if len(a) == 0 {
		return "no answers"
	}
	slices.SortFunc(a, func(x, y reply) int { return cmp.Compare(x.Answer.TTFT, y.Answer.TTFT) })
	return fmt.Sprintf("%d answers, %.0f prompt tokens, first token p50 %.2f s, p95 %.2f s",
		len(a), a.promptTokens(), a[len(a)/2].Answer.TTFT.Seconds(), a[len(a)*95/100].Answer.TTFT.Seconds())
}

func (all replies) expectNoFailure(t *testing.T) {
	t.Helper()
	if failed := all.filter(func(r reply) bool { return r.Err != nil }); len(failed) > 0 {
		t.Errorf("%d of %d requests failed, the first after %v: %v", len(failed), len(all), failed[0].Elapsed, failed[0].Err)
	}
}

// metricTotal adds up all series of a metric on some nodes. Only a histogram has samples.
func metricTotal(t *testing.T, name string, nodes ...*configured) (sum float64, samples int) {
	for _, n := range nodes {
		families, err := n.metrics.Gather()
		if err != nil {
			t.Fatal(err)
		}
		for _, family := range families {
			if family.GetName() != name {
				continue
			}
			for _, m := range family.Metric {
				sum += m.GetCounter().GetValue() + m.GetGauge().GetValue() + m.GetHistogram().GetSampleSum()
				samples += int(m.GetHistogram().GetSampleCount())
			}
		}
	}
	return sum, samples
}
