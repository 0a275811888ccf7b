package main

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"kvca/bench/sim/demo"
	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
)

// grafanaPanel is a panel, a folded row with its panels, or the whole dashboard.
type grafanaPanel struct {
	Title   string
	Targets []struct{ Expr string }
	Panels  []grafanaPanel
}

var (
	grafanaVariables = strings.NewReplacer("$job", "kvca", "$instance", ".*", "$__rate_interval", "1m", "$__range", "1h")
	kvcaMetric       = regexp.MustCompile(`kvca_\w+`)
)

func TestGrafanaQueriesRunOnPrometheus(t *testing.T) {
	longtest.SkipIfShort(t)
	if _, err := exec.LookPath("prometheus"); err != nil {
		t.Skip("prometheus is not installed (Debian's package prometheus has it)")
	}
	t.Parallel()
	var board grafanaPanel
	text, err := os.ReadFile("../../deploy/grafana/kvca.json")
	if err != nil || json.Unmarshal(text, &board) != nil {
		t.Fatal("the dashboard can't be read", err)
	}
	p := startPrometheus(t, busyCluster(t))
	p.await(t, `count(sum by (instance) (increase(kvca_backend_first_tokens_total[1m])) > 5) == 2`)
	p.await(t, `increase(kvca_link_rtt_seconds_count[1m]) > 0`)

	healthy := map[string][]string{"Errors": {"0"}, "Backends down": {"0"}, "Nodes down": {"0"}, "Findings": {"0"}, "Backends by state": {"2"}}
	for _, panel := range board.Panels {
		values := p.draw(t, panel)
		if len(panel.Targets) > 0 && len(values) == 0 {
			t.Errorf("the open panel %q is empty", panel.Title)
		}
		if want := healthy[panel.Title]; want != nil && !slices.Equal(values, want) {
			t.Errorf("%q shows %v, want %v", panel.Title, values, want)
		}
		delete(healthy, panel.Title)
		for _, folded := range panel.Panels {
			p.draw(t, folded)
		}
	}
	if len(healthy) > 0 {
		t.Errorf("these panels are not open: %v", healthy)
	}
}

// busyCluster runs two nodes with chats until the test ends, and returns their admin addresses.
func busyCluster(t *testing.T) (admins []string) {
	first := run(t, map[string][]string{"node-name": {"a"}, "max-active": {"auto"}, "gossip": {demoAny}, "link": {demoAny}, "simulate": {"2"}})
	second := run(t, map[string][]string{"node-name": {"b"}, "max-active": {"auto"}, "gossip": {demoAny}, "link": {demoAny}, "join": {first.GossipAddress()}})
	player := demo.Player{Script: demo.DefaultScript(demoModel, 1), Sessions: 12, Tally: demo.NewTally()}
	for _, n := range []*running{first, second} {
		player.URLs = append(player.URLs, n.Node.ClientURL())
		admins = append(admins, strings.TrimPrefix(n.Node.AdminURL(), "http://"))
	}
	var playing sync.WaitGroup
	playing.Go(func() { player.Run(t.Context()) })
	t.Cleanup(playing.Wait)
	return admins
}

// prometheusServer is a real Prometheus.
type prometheusServer struct {
	address string
	log     simtest.Log
}

func startPrometheus(t *testing.T, targets []string) *prometheusServer {
	file := simtest.WriteFile(t, "prometheus.yaml", fmt.Sprintf(
		"scrape_configs: [{job_name: kvca, scrape_interval: 1s, static_configs: [{targets: ['%s']}]}]", strings.Join(targets, "', '")))
	free := httptest.NewServer(nil) // finds a free port; older versions of Prometheus don't log a port that they choose
	free.Close()
	p := &prometheusServer{address: free.Listener.Addr().String()}
	process := exec.CommandContext(t.Context(), "prometheus", "--config.file="+file, "--storage.tsdb.path="+t.TempDir(), "--web.listen-address="+p.address)
	process.Stderr = &p.log
	if err := process.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = process.Wait() }) // it is killed
	return p
}

// await waits until a query has a result.
func (p *prometheusServer) await(t *testing.T, expr string) {
	for deadline := time.Now().Add(3 * waitLimit); ; time.Sleep(200 * time.Millisecond) {
		values, err := p.query(expr)
		if len(values) > 0 {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("%s has no result: %v\n%s", expr, err, p.log.String())
		}
	}
}

// draw returns the values of all queries of a panel.
func (p *prometheusServer) draw(t *testing.T, panel grafanaPanel) (all []string) {
	for _, target := range panel.Targets {
		values, err := p.query(grafanaVariables.Replace(target.Expr))
		if err != nil {
			t.Errorf("%q: %v", panel.Title, err)
		}
		all = append(all, values...)
		for _, name := range kvcaMetric.FindAllString(target.Expr, -1) {
			if buckets, _ := p.query(name + "_bucket"); len(buckets) > 0 {
				t.Errorf("%q asks for the histogram %s by its bare name", panel.Title, name)
			}
		}
	}
	t.Logf("%s: %.6s", panel.Title, all)
	return all
}

// query returns the values of an instant query, without NaN.
func (p *prometheusServer) query(expr string) (values []string, err error) {
	client := http.Client{Timeout: waitLimit, Transport: &http.Transport{DisableKeepAlives: true}}
	resp, err := client.PostForm("http://"+p.address+"/api/v1/query", url.Values{"query": {expr}})
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	var answer struct {
		Error string
		Data  struct{ Result []struct{ Value [2]any } }
	}
	if json.NewDecoder(resp.Body).Decode(&answer) != nil || resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("status %d: %s", resp.StatusCode, answer.Error)
	}
	for _, sample := range answer.Data.Result {
		if value := fmt.Sprint(sample.Value[1]); value != "NaN" {
			values = append(values, value)
		}
	}
	return values, nil
}
