package node

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/test/nodetest"
	"kvca/cmd/kvca/test/simtest"
	"kvca/proxy/status/clusterstatus"
	"kvca/proxy/status/finding"
	"kvca/proxy/tenant"
)

// reloadTime is the longest time until all nodes have applied a changed file and informed each
// other.
const reloadTime = 12 * time.Second

// operatedFleet has engines, nodes and clients in virtual time, for tests that act as an operator.
type operatedFleet struct {
	*testing.T
	cluster virtualCluster
	http    *http.Client
	// variables replace $NAME in settings: each engine's URL by its name, and the keys file as $keys.
	variables map[string]string
	nodes     []*configured

	entrance         atomic.Pointer[string] // the URL that clients call
	sending          context.Context
	clients          sync.WaitGroup
	answered, failed atomic.Int64
	// brokenOff counts the failed requests whose client did not get a retryable status.
	brokenOff atomic.Int64
}

func inOperatedFleet(t *testing.T, test func(*operatedFleet)) {
	inVirtualCluster(t, func(t *testing.T, v virtualCluster) {
		transport := &http.Transport{DialContext: simtest.NodeNetwork{Host: v.network.Host("client")}.Dial, DisableKeepAlives: true}
		sending, stop := context.WithCancel(t.Context())
		f := &operatedFleet{
			T: t, cluster: v, http: &http.Client{Transport: transport}, sending: sending,
			variables: map[string]string{"keys": simtest.WriteFile(t, "keys.yaml", "")},
		}
		defer f.clients.Wait()
		defer stop()
		test(f)
	})
}

func (f *operatedFleet) must(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

func (f *operatedFleet) newEngine(c engine.ServerConfig) http.Handler {
	e := engine.NewServer(c)
	e.Start(f.Context())
	f.Cleanup(e.Close)
	return e
}

func (f *operatedFleet) serve(name string, h http.Handler) {
	server := &http.Server{Handler: h}
	url, err := nodetest.Serve(f.cluster.network.Host(name), 0, server)
	f.must(err)
	f.Cleanup(func() { server.Close() })
	f.variables[name] = url
}

func (f *operatedFleet) addEngines(profile engine.Profile, names ...string) {
	for _, name := range names {
		f.serve(name, f.newEngine(engine.ServerConfig{Profile: profile}))
	}
}

// writeKeys takes a line such as "chat, class: 1" for each tenant. A tenant's name is also its API
// key.
func (f *operatedFleet) writeKeys(tenants ...string) {
	text := "tenants:\n"
	for _, line := range tenants {
		name, _, _ := strings.Cut(line, ",")
		text += fmt.Sprintf("- {name: %s, keys: [%q]}\n", line, tenant.Hash(name))
	}
	overwrite(f.T, f.variables["keys"], text)
}

func (f *operatedFleet) expand(settings string) string {
	return os.Expand(settings, func(name string) string { return f.variables[name] }) + "\n"
}

// start adds the node a, then b, and so on. Clients call the latest.
func (f *operatedFleet) start(settings string) *configured {
	n := f.cluster.run(f.T, string(rune('a'+len(f.nodes))), f.expand(settings))
	f.nodes = append(f.nodes, n)
	f.entrance.Store(new(n.ClientURL()))
	time.Sleep(time.Second)
	return n
}

// edit replaces the settings of the given nodes, or of all nodes if none is given, and waits for
// the reload.
func (f *operatedFleet) edit(settings string, nodes ...*configured) {
	if nodes == nil {
		nodes = f.nodes
	}
	for _, n := range nodes {
		n.write(f.T, f.cluster.file(n.Name(), f.expand(settings)))
	}
	time.Sleep(reloadTime)
}

func (f *operatedFleet) statusOf(n *configured) (s clusterstatus.Status) {
	f.must(json.Unmarshal(getAdmin(n.Node, "/cluster/status").Body.Bytes(), &s))
	return s
}

// finding returns the text of the latest node's finding of the given kind, or "".
func (f *operatedFleet) finding(kind string) string {
	findings := f.statusOf(f.nodes[len(f.nodes)-1]).Findings
	if i := slices.IndexFunc(findings, func(found finding.Finding) bool { return found.Kind == kind }); i >= 0 {
		return strings.Join([]string{findings[i].Problem, findings[i].Cost, findings[i].Advice}, " ")
	}
	return ""
}

// expectWords checks that the text contains each word. A word that begins with ! must not occur.
func (f *operatedFleet) expectWords(text string, words ...string) {
	f.Helper()
	for _, word := range words {
		if plain, isUnwanted := strings.CutPrefix(word, "!"); strings.Contains(text, plain) == isUnwanted {
			f.Errorf("want %q in: %s", word, text)
		}
	}
}

// clientGroup describes clients that each run one conversation after another. Lengths are in
// tokens.
type clientGroup struct {
	key                string
	clients, followUps int
	prompt, answer     int
	pause              time.Duration
	stream, flex       bool
	// An agent sends a session ID. A client sends its timeout, in seconds, and its user agent
	// unless they are "".
	isAgent            bool
	timeout, userAgent string
	// isSDK is true if the timeout comes from an SDK, and was not chosen by the client's author.
	isSDK bool
	// hasTimeStamp puts a time stamp into the system prompt. samePrompt gives all conversations the
	// same beginning.
	hasTimeStamp, samePrompt bool
	// leavesAfter is a timeout that the client does not send, or 0.
	leavesAfter time.Duration
}

// keepSending runs the clients until the test ends.
func (f *operatedFleet) keepSending(g clientGroup) {
	for i := range g.clients {
		dice := rand.New(rand.NewPCG(uint64(i), uint64(g.prompt)))
		f.clients.Go(func() {
			time.Sleep(time.Duration(dice.Int64N(int64(2 * time.Second))))
			for f.sending.Err() == nil {
				f.converse(g, dice.Uint64())
			}
		})
	}
}

func (f *operatedFleet) converse(g clientGroup, id uint64) {
	for turn := 0; turn <= g.followUps && f.sending.Err() == nil; turn++ {
		if status := f.ask(g, id, turn); status == http.StatusOK {
			f.answered.Add(1)
		} else {
			f.failed.Add(1)
			if status == 0 {
				f.brokenOff.Add(1)
			}
			time.Sleep(time.Second)
		}
		time.Sleep(g.pause)
	}
}

// ask sends a turn of a conversation. The status is 0 if the response was interrupted.
func (f *operatedFleet) ask(g clientGroup, id uint64, turn int) (status int) {
	system, opening := "Be brief.", fmt.Sprint(id)
	if g.hasTimeStamp {
		system = fmt.Sprintf("It is %d.\n%s", time.Now().UnixNano(), system)
	}
	if g.samePrompt {
		opening = "hi"
	}
	messages := []map[string]string{{"role": "system", "content": system}, {"role": "user", "content": opening + strings.Repeat(" abc", g.prompt)}}
	for range turn {
		messages = append(messages, map[string]string{"role": "assistant", "content": "Fine."}, map[string]string{"role": "user", "content": "Go on."})
	}
	members := map[string]any{"model": "sim", "messages": messages, "max_tokens": max(g.answer, 1), "stream": g.stream}
	if g.flex {
		members["service_tier"] = "flex"
	}
	body, _ := json.Marshal(members)
	ctx, cancel := context.WithTimeout(f.sending, cmp.Or(g.leavesAfter, time.Hour))
	defer cancel()
	r, _ := http.NewRequestWithContext(ctx, http.MethodPost, *f.entrance.Load()+"/v1/chat/completions", strings.NewReader(string(body)))
	r.Header = http.Header{"Content-Type": {"application/json"}, "X-Api-Key": {g.key}, "X-Chat-Id": {fmt.Sprint(id)}}
	if g.timeout != "" {
		r.Header.Set("X-Stainless-Timeout", g.timeout)
	}
	if g.isSDK {
		r.Header.Set("X-Stainless-Lang", "python")
	}
	if g.userAgent != "" {
		r.Header.Set("User-Agent", g.userAgent)
	}
	if g.isAgent {
		r.Header.Set("X-Session-Id", fmt.Sprint(id))
	}
	response, err := f.http.Do(r)
	if err != nil {
		return 0
	}
	defer response.Body.Close()
	if text, err := io.ReadAll(response.Body); err != nil || strings.Contains(string(text), `data: {"error"`) {
		return 0
	}
	return response.StatusCode
}
