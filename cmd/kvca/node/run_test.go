package node

import (
	"context"
	"encoding/json"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"kvca/cluster/fleetsync"
	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/backend/discovery"
	"kvca/proxy/status/clusterstatus"
	"kvca/state"
)

func TestShortfallComparesTheLocalFleetWithAPeers(t *testing.T) {
	source := func(spec string, s state.SourceState) state.SourceStatus {
		return state.SourceStatus{Source: spec, State: s}
	}
	key := discovery.SourceKey
	peerWith := func(health string) fleetsync.PeerFleet {
		return fleetsync.PeerFleet{
			Backends: []fleetsync.Backend{{Health: health, Source: key("k8s://a")}, {Health: health, Source: key("k8s://b")}},
			Sources:  []state.SourceSummary{{Key: key("k8s://a"), Models: []string{"A"}}, {Key: key("k8s://b"), Models: []string{"B"}}, {Key: key("k8s://unused")}},
		}
	}
	serving := func(models string, sources ...state.SourceStatus) localFleet {
		return localFleet{[]backend.Status{{Health: healthHealthy, Models: strings.Fields(models)}}, sources}
	}
	atZero := fleetsync.PeerFleet{Sources: []state.SourceSummary{{Key: key("k8s://b"), State: state.SourceOK, Models: []string{"B"}}}}
	down := localFleet{backends: []backend.Status{{Health: "unhealthy"}}}
	for name, c := range map[string]struct {
		own   localFleet
		peer  fleetsync.PeerFleet
		ready bool
	}{
		"first install":            {localFleet{}, fleetsync.PeerFleet{}, true},
		"scaling to zero":          {localFleet{}, peerWith(healthDraining), true},
		"wrong service":            {localFleet{}, peerWith(healthHealthy), false},
		"mistyped at zero":         {serving("A", source("k8s://bb", state.SourceMissing)), atZero, false},
		"added beside one at zero": {serving("A", source("k8s://b", state.SourceOK), source("k8s://c", state.SourceMissing)), atZero, true},
		"wrong address":            {down, peerWith(healthHealthy), false},
		"engines down for all":     {down, peerWith("unhealthy"), true},
		"one of two mistyped":      {serving("A", source("k8s://bb", state.SourceMissing)), peerWith(healthHealthy), false},
		"one of two forbidden":     {serving("A", source("k8s://b?weight=2", state.SourceFailed)), peerWith(healthHealthy), false},
		"one of two taken out":     {serving("A", source("k8s://unused", state.SourceMissing)), peerWith(healthHealthy), true},
		"replaced by one at zero":  {serving("A", source("k8s://c", state.SourceOK)), peerWith(healthHealthy), true},
		"added before it is there": {serving("A B", source("k8s://c", state.SourceMissing)), peerWith(healthHealthy), true},
	} {
		if why := c.own.shortfall(c.peer); (why == "") != c.ready {
			t.Errorf("%s: shortfall %q, want ready to be %v", name, why, c.ready)
		}
	}
}

// awaitCondition fails the test unless done becomes true.
func awaitCondition(t *testing.T, what string, done func() bool) {
	t.Helper()
	pollUntil(t.Context(), waitLimit, done)
	if !done() {
		t.Fatalf("waited in vain for %s", what)
	}
}

func getAdmin(n *Node, path string) *httptest.ResponseRecorder {
	answer := httptest.NewRecorder()
	n.health.ServeHTTP(answer, httptest.NewRequest(http.MethodGet, path, nil))
	return answer
}

func writeBackendsFile(t *testing.T, path string, urls ...string) {
	t.Helper()
	text, _ := json.Marshal(append([]string{}, urls...))
	if err := os.WriteFile(path, text, 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestNodeWithAWrongSourceIsReadyOnlyOnceItIsCorrected(t *testing.T) {
	longtest.SkipIfShort(t)
	t.Parallel()
	anyPort := []string{"127.0.0.1:0"}
	first := run(t, map[string][]string{"simulate": {"1"}, "node-name": {"a"}, "gossip": anyPort, "link": anyPort})
	file := filepath.Join(t.TempDir(), "backends.json")
	second, err := New(standaloneSettings(t, map[string][]string{
		"discover": {"file:" + file}, "node-name": {"b"}, "gossip": anyPort, "link": anyPort, "join": {first.GossipAddress()},
	}), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- second.Run(ctx) }()
	defer simtest.Receive(t, ended)
	defer stop()

	var status clusterstatus.Status
	awaitCondition(t, "the reason", func() bool {
		json.Unmarshal(getAdmin(second, "/cluster/status").Body.Bytes(), &status)
		return status.NotReady == "it has no backend, while a has 1"
	})
	if code := getAdmin(second, "/readyz").Code; code == http.StatusOK || !strings.Contains(status.Discovery[0].Error, "no such file") {
		t.Errorf("/readyz is %d, with the sources %+v", code, status.Discovery)
	}

	writeBackendsFile(t, file, first.SimulatedBackends()[0].URL)
	awaitCondition(t, "readiness", func() bool { return getAdmin(second, "/readyz").Code == http.StatusOK })
	second.pool.Drop(second.pool.All()[0].ID)
	if code := getAdmin(second, "/readyz").Code; code != http.StatusOK {
		t.Errorf("/readyz is %d after a running node lost its backend", code)
	}
}
