package node

import (
	"io"
	"net/http"
	"strings"
	"testing"

	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
)

// scaledToZero runs a node whose service discovery has listed the model before, but now has no
// engines.
func scaledToZero(t *testing.T, model string, flags map[string][]string) *running {
	r := run(t, flags)
	r.pool.SetSourceModels(map[string]bool{model: true})
	return r
}

func hasMetric(r *running, line string) bool {
	return strings.Contains(getAdmin(r.Node, "/metrics").Body.String(), line+"\n")
}

func TestModelScaledToZeroIsListedRefusedAndCounted(t *testing.T) {
	longtest.SkipIfShort(t)
	for name, flags := range map[string]map[string][]string{
		"no queue":      {"simulate": {"1"}},
		"queue timeout": {"max-active": {"1"}, "queue-wait": {"100ms"}},
	} {
		t.Run(name, func(t *testing.T) {
			r := scaledToZero(t, "idle", flags)
			if !hasMetric(r, `kvca_model_demand_requests{model="idle"} 0`) {
				t.Error("the model has no series before its first request")
			}
			answer, text := r.Chat(t, strings.Replace(aChat, "sim", "idle", 1))
			if answer.StatusCode != http.StatusServiceUnavailable || answer.Header.Get("Retry-After") == "" || !strings.Contains(text, "no_backend") {
				t.Errorf("%s %v: %s", answer.Status, answer.Header, text)
			}
			awaitCondition(t, "the counts", func() bool {
				return hasMetric(r, `kvca_model_demand_requests{model="idle"} 1`) &&
					hasMetric(r, `kvca_requests_total{code="503",endpoint="/v1/chat/completions",model="idle"} 1`)
			})
			card, err := r.Client.Get(r.ClientURL() + "/v1/models/idle")
			if err != nil || card.StatusCode != http.StatusOK {
				t.Fatalf("the model is not listed: %v, %v", card, err)
			}
			card.Body.Close()
		})
	}
}

func TestFallbackCountsAsDemandForTheModelAskedFor(t *testing.T) {
	r := scaledToZero(t, "idle", map[string][]string{"simulate": {"1"}, "fallback": {"idle=sim"}})
	answer, text := r.Chat(t, strings.Replace(aChat, "sim", "idle", 1))
	if demands := r.pool.Demands(); answer.StatusCode != http.StatusOK || demands["idle"] != 1 || demands["sim"] != 1 {
		t.Errorf("demands %v after %s: %s", demands, answer.Status, text)
	}
}

// Either node may be the scheduler of the model's queue, so the test runs twice, and each node
// finds the engine first once.
func TestQueueWaitsUntilItsOwnNodeHasTheFirstEngine(t *testing.T) {
	longtest.SkipIfShort(t)
	t.Parallel()
	engine := backend.Config{ID: "first", URL: run(t, simulated).SimulatedBackends()[0].URL}
	for _, names := range [][]string{{"a", "b"}, {"b", "a"}} {
		flags := map[string][]string{"max-active": {"1"}, "gossip": {"127.0.0.1:0"}, "link": {"127.0.0.1:0"}, "node-name": names[:1]}
		flags["learn-backends"], flags["learn-settings"] = []string{"false"}, []string{"false"} // as with real service discovery
		early := scaledToZero(t, "sim", flags)
		flags["node-name"] = names[1:]
		flags["join"] = []string{early.GossipAddress()}
		late := scaledToZero(t, "sim", flags)
		for _, r := range []*running{early, late} {
			const requests = 3
			statuses := make(chan string, requests)
			for range requests {
				go func() { statuses <- chatStatus(r) }()
			}
			awaitCondition(t, "the waiters", func() bool {
				return r.services.Queue.WaitingAll() == requests && r.pool.Demands()["sim"] == requests
			})
			if err := r.pool.Add(engine); err != nil {
				t.Fatal(err)
			}
			for range requests {
				if status := simtest.Receive(t, statuses); status != "200 OK" {
					t.Errorf("%s answers %s", r.Name(), status)
				}
			}
		}
	}
}

func chatStatus(r *running) string {
	answer, err := r.Client.Post(r.ClientURL()+"/v1/chat/completions", "application/json", strings.NewReader(aChat))
	if err != nil {
		return err.Error()
	}
	defer answer.Body.Close()
	io.Copy(io.Discard, answer.Body)
	return answer.Status
}
