package main

import (
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil/promlint"

	"kvca/cmd/kvca/statusview"
	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/status/clusterstatus"
	"kvca/state"
)

// runCluster starts count nodes that join the first one and share its two simulated backends. It
// waits until they have formed a cluster.
func runCluster(t *testing.T, count int, flags map[string][]string) []*running {
	t.Helper()
	var nodes []*running
	for i := range count {
		nodes = append(nodes, runMember(t, fmt.Sprintf("gw-%d", i), nodes, flags))
	}
	for _, r := range nodes {
		r.waitLinked(t, count)
	}
	return nodes
}

// runMember starts a node that joins the first node in before.
func runMember(t *testing.T, name string, before []*running, flags map[string][]string) *running {
	t.Helper()
	given := map[string][]string{
		"node-name": {name}, "gossip": {"127.0.0.1:0"}, "link": {"127.0.0.1:0"}, "debug-headers": {"true"},
		"simulate": {"2"}, "simulate-speed": {"100"},
	}
	if len(before) > 0 {
		given["join"] = []string{before[0].GossipAddress()}
		delete(given, "simulate")
		for _, e := range before[0].SimulatedBackends() {
			given["backend"] = append(given["backend"], e.ID+"="+e.URL)
		}
	}
	for name, values := range flags {
		if given[name] = values; values == nil {
			delete(given, name)
		}
	}
	return run(t, given)
}

// eventually polls until a condition holds, and fails the test after waitLimit.
func (r *running) eventually(t *testing.T, what string, is func() bool) {
	t.Helper()
	for end := time.Now().Add(waitLimit); !is(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("%s: not %s; status %+v", r.Name(), what, r.status(t))
		}
	}
}

func (r *running) status(t *testing.T) *clusterstatus.Status {
	t.Helper()
	s, _, err := fetchStatus(t.Context(), adminClient{base: r.AdminURL()})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// backend returns a backend's status, or nil if the node does not know the backend.
func (r *running) backend(t *testing.T, id string) *clusterstatus.BackendStatus {
	t.Helper()
	all := r.status(t).Backends
	if i := slices.IndexFunc(all, func(b clusterstatus.BackendStatus) bool { return b.ID == id }); i >= 0 {
		return &all[i]
	}
	return nil
}

func TestNodesFindEachOtherAndAgreeOnOwners(t *testing.T) {
	longtest.SkipIfShort(t)
	nodes := runCluster(t, 3, nil)
	owners := make(map[string]string)
	owned := 0
	for _, r := range nodes {
		r.eventually(t, "told every version", func() bool {
			return !slices.ContainsFunc(r.status(t).Members, func(m state.Member) bool { return m.Version == "" })
		})
		s := r.status(t)
		if !s.Ready || len(s.Members) != 3 || len(s.Backends) != 2 || s.Members[0].Name != r.Name() || s.Members[0].Link != "self" {
			t.Errorf("status of %s: %+v", r.Name(), s)
		}
		for _, m := range s.Members {
			if m.State != "alive" || m.Client == "" {
				t.Errorf("%s sees %+v", r.Name(), m)
			}
		}
		owned += s.Members[0].Owned
		for _, b := range s.Backends {
			if first := owners[b.ID]; first != "" && first != b.Owner || !strings.HasPrefix(b.Owner, "gw-") {
				t.Errorf("%s says that %s owns %s, another that %s does", r.Name(), b.Owner, b.ID, first)
			}
			owners[b.ID] = b.Owner
		}
	}
	if owned != 2 {
		t.Errorf("%d backends are owned, want each of 2 once", owned)
	}
	out, errs, code := kvca(t, "", "status", "--admin", nodes[1].AdminURL())
	for _, want := range []string{"gw-0", "gw-1", "gw-2", "self", "up"} {
		if code != 0 || !strings.Contains(out, want) {
			t.Errorf("status: no %q in %q, errors %q", want, out, errs)
		}
	}
}

func TestFollowUpAtAnotherNodeReachesTheBackendOfItsConversation(t *testing.T) {
	longtest.SkipIfShort(t)
	nodes := runCluster(t, 3, nil)
	first, text := nodes[0].Chat(t, conversation(4000, false))
	if first.StatusCode != http.StatusOK {
		t.Fatalf("%s: %s", first.Status, text)
	}
	at := first.Header.Get("X-KVCA-Backend")
	for _, r := range nodes[1:] {
		r.eventually(t, "told of the first turn", func() bool { return r.status(t).BlockMap.Locations > 0 })
		out, errs, code := kvca(t, conversation(4000, true), "explain", "--admin", r.AdminURL(), "--json")
		if owner := `"owner": "` + r.backend(t, at).Owner + `"`; code != 0 || !strings.Contains(out, owner) {
			t.Errorf("explain: no %s in %q, errors %q", owner, out, errs)
		}
		next, _ := r.Chat(t, conversation(4000, true))
		if b, reason := next.Header.Get("X-KVCA-Backend"), next.Header.Get("X-KVCA-Reason"); b != at || reason != "hit" {
			t.Errorf("%s sends the follow-up to %q for %q, the first turn was at %q", r.Name(), b, reason, at)
		}
	}
	for _, r := range nodes {
		r.eventually(t, "at rest", func() bool {
			s := r.status(t)
			return s.Reservations.Held == 0 && s.Backends[0].Active+s.Backends[1].Active == 0
		})
	}
}

func TestDrainAtOneNodeAppliesToAllNodes(t *testing.T) {
	longtest.SkipIfShort(t)
	t.Parallel()
	nodes := runCluster(t, 2, nil)
	for _, step := range []struct{ path, health string }{{"drain", "draining"}, {"undrain", "healthy"}} {
		answer, err := nodes[0].Client.Post(nodes[0].AdminURL()+"/backends/sim-1/"+step.path, "", nil)
		if err != nil {
			t.Fatal(err)
		}
		answer.Body.Close()
		for _, r := range nodes {
			r.eventually(t, step.health, func() bool { return r.backend(t, "sim-1").Health == step.health })
		}
	}
}

func TestNodeWithoutBackendsLearnsThoseOfItsPeers(t *testing.T) {
	longtest.SkipIfShort(t)
	t.Parallel()
	giver := runCluster(t, 1, nil)[0]
	learner := runMember(t, "gw-1", []*running{giver}, map[string][]string{"backend": nil})
	learner.eventually(t, "told of the backends", func() bool {
		b := learner.backend(t, "sim-0")
		return b != nil && b.Learned && b.Health == "healthy"
	})
	if answer, text := learner.Chat(t, conversation(10, false)); answer.StatusCode != http.StatusOK {
		t.Errorf("%s: %s", answer.Status, text)
	}
	request, err := http.NewRequest(http.MethodDelete, giver.AdminURL()+"/backends/sim-0", http.NoBody)
	if err != nil {
		t.Fatal(err)
	}
	answer, err := giver.Client.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	answer.Body.Close()
	learner.eventually(t, "told of the removal", func() bool { return learner.backend(t, "sim-0") == nil })
	if learner.backend(t, "sim-1") == nil {
		t.Error("the other backend is gone too")
	}
}

func TestARoleGivenAtOneNodeReachesTheOthers(t *testing.T) {
	longtest.SkipIfShort(t)
	t.Parallel()
	nodes := runCluster(t, 2, nil)
	body := fmt.Sprintf(`{"id":"p","url":%q,"role":"prefill"}`, nodes[0].SimulatedBackends()[0].URL)
	if _, err := (adminClient{base: nodes[0].AdminURL()}).call(t.Context(), http.MethodPost, "/backends", strings.NewReader(body)); err != nil {
		t.Fatal(err)
	}
	nodes[1].eventually(t, "told of the role", func() bool {
		b := nodes[1].backend(t, "p")
		return b != nil && b.Role == "prefill" && b.KVTransfer == "nixl" && b.RoleWaitsFor == nil
	})
	late := runMember(t, "late", nodes, nil)
	late.eventually(t, "showing the role", func() bool {
		var out strings.Builder
		return statusview.Write(&out, late.status(t), statusview.Options{Details: true}) == nil && strings.Contains(strings.Join(strings.Fields(out.String()), " "), "IN EFFECT p prefill nixl")
	})
}

func TestNodeThatStopsLeavesItsBackendsToTheOthers(t *testing.T) {
	longtest.SkipIfShort(t)
	t.Parallel()
	nodes := runCluster(t, 3, map[string][]string{
		"cluster-secret-file": {simtest.WriteFile(t, "secret", strings.Repeat("s", 32)+"\n")},
	})
	nodes[2].Stop()
	if err := nodes[2].WaitForEnd(t); err != nil {
		t.Error(err)
	}
	for _, r := range nodes[:2] {
		r.eventually(t, "told of the goodbye", func() bool {
			s := r.status(t)
			gone := slices.ContainsFunc(s.Members, func(m state.Member) bool { return m.Name == "gw-2" && m.State == "left" })
			kept := !slices.ContainsFunc(s.Backends, func(b clusterstatus.BackendStatus) bool { return b.Owner == "gw-2" })
			return gone && kept
		})
	}
	if answer, text := nodes[1].Chat(t, conversation(10, false)); answer.StatusCode != http.StatusOK {
		t.Errorf("%s: %s", answer.Status, text)
	}
}

// The test applies the checks of `promtool check metrics` to a node with peers, and checks that the
// manual lists each metric.
func TestMetricsOfPeersAreCleanAndListed(t *testing.T) {
	longtest.SkipIfShort(t)
	nodes := runCluster(t, 2, nil)
	nodes[0].Chat(t, conversation(4000, false))
	manual, err := os.ReadFile("../../docs/metrics.md")
	if err != nil {
		t.Fatal(err)
	}
	text, err := adminClient{base: nodes[0].AdminURL()}.call(t.Context(), http.MethodGet, "/metrics", nil)
	if err != nil {
		t.Fatal(err)
	}
	problems, err := promlint.New(strings.NewReader(string(text))).Lint()
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range problems {
		t.Errorf("%s: %s", p.Metric, p.Text)
	}
	families := 0
	for line := range strings.Lines(string(text)) {
		line, ok := strings.CutPrefix(line, "# TYPE ")
		name, _, _ := strings.Cut(line, " ")
		if !ok || !strings.HasPrefix(name, "kvca_") {
			continue
		}
		families++
		if !strings.Contains(string(manual), "`"+name+"`") {
			t.Errorf("docs/metrics.md does not list the metric %s", name)
		}
	}
	if families < 50 {
		t.Errorf("only %d metrics", families)
	}
}

// waitLinked waits until the node is ready in a cluster with the given number of members.
func (r *running) waitLinked(t *testing.T, members int) {
	t.Helper()
	if err := r.WaitReady(t.Context(), members); err != nil {
		t.Fatalf("%s: %v", r.Name(), err)
	}
}

func TestLinksUseTheirOwnCertificates(t *testing.T) {
	longtest.SkipIfShort(t)
	cert, key, ca := simtest.CertificateFiles(t)
	runCluster(t, 2, map[string][]string{"cluster-cert": {cert}, "cluster-key": {key}, "cluster-ca": {ca}})
}

func TestFollowUpReachesTheBackendOfItsConversation(t *testing.T) {
	r := run(t, simulated)
	first, text := r.Chat(t, conversation(4000, false))
	if first.StatusCode != http.StatusOK {
		t.Fatalf("%s: %s", first.Status, text)
	}
	second, _ := r.Chat(t, conversation(4000, true))
	if a, b := first.Header.Get("X-KVCA-Backend"), second.Header.Get("X-KVCA-Backend"); a == "" || a != b || second.Header.Get("X-KVCA-Reason") != "hit" {
		t.Errorf("first at %q, second at %q for %q", a, b, second.Header.Get("X-KVCA-Reason"))
	}
	r.Stop()
	if err := r.WaitForEnd(t); err != nil {
		t.Error(err)
	}
	if held := int(gauge(t, r.Node, "kvca_reservations_held")); held != 0 {
		t.Errorf("%d reservations are left", held)
	}
}
