package node

import (
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/status/accounting"
	"kvca/proxy/status/clusterstatus"
)

func TestLiveWithClusterScopeCountsAPeersRequests(t *testing.T) {
	longtest.SkipIfShort(t)
	t.Parallel()
	anyPort := []string{"127.0.0.1:0"}
	busy := run(t, map[string][]string{"simulate": {"1"}, "node-name": {"a"}, "gossip": anyPort, "link": anyPort})
	idle := run(t, map[string][]string{"node-name": {"b"}, "gossip": anyPort, "link": anyPort, "join": {busy.GossipAddress()}})
	busy.Chat(t, aChat)
	awaitCondition(t, "the peer's request", func() bool {
		var live struct {
			Nodes  int
			Models []struct{ Model string }
		}
		json.Unmarshal(getAdmin(idle.Node, "/live?scope=cluster").Body.Bytes(), &live)
		return live.Nodes == 2 && len(live.Models) == 1 && live.Models[0].Model == "sim"
	})
}

func TestNodesOnLoopbackShareTheirTenantsWithoutASecret(t *testing.T) {
	longtest.SkipIfShort(t)
	t.Parallel()
	anyPort := []string{"127.0.0.1:0"}
	keys := simtest.WriteFile(t, "keys.yaml", `tenants: [{name: acme, keys: ["sha256:`+strings.Repeat("ab", 32)+`"]}]`)
	first := run(t, map[string][]string{"simulate": {"1"}, "node-name": {"a"}, "gossip": anyPort, "link": anyPort, "keys-file": {keys}})
	joined := run(t, map[string][]string{"node-name": {"b"}, "gossip": anyPort, "link": anyPort, "join": {first.GossipAddress()}})
	awaitCondition(t, "the peer's tenants", func() bool { return joined.tenants() != nil })
}

func TestStatusHasTheUsageOfAllNodes(t *testing.T) {
	longtest.SkipIfShort(t)
	t.Parallel()
	anyPort := []string{"127.0.0.1:0"}
	busy := run(t, map[string][]string{"simulate": {"1"}, "node-name": {"a"}, "gossip": anyPort, "link": anyPort})
	idle := run(t, map[string][]string{"node-name": {"b"}, "gossip": anyPort, "link": anyPort, "join": {busy.GossipAddress()}})
	busy.Chat(t, aChat)
	awaitCondition(t, "the peer's request", func() bool {
		var status clusterstatus.Status
		json.Unmarshal(getAdmin(idle.Node, "/cluster/status").Body.Bytes(), &status)
		return status.Usage.Total.Requests == 1 && status.Usage.Models[0].Name == "sim" && status.Usage.Tenants[0].PromptTokens > 0 &&
			len(status.Cache.Models) == 1 && status.Cache.Models[0].Text != ""
	})
	awaitCondition(t, "the peer's prompt tokens", func() bool {
		var cache accounting.CacheOverview
		json.Unmarshal(getAdmin(idle.Node, "/cache").Body.Bytes(), &cache)
		return len(cache.Lacks) == 0 && len(cache.Models) == 1 && cache.Models[0].PromptTokens > 0 && len(cache.Models[0].Series) > 0
	})
}

func TestCountsOfAStoppedNodeLeaveTheCacheAccount(t *testing.T) {
	inVirtualCluster(t, func(t *testing.T, v virtualCluster) {
		startVirtualEngine(t, v.network.Host("engine"))
		settings := fmt.Sprintf("max_index_bytes: 8MiB\nbackend: [e=http://%s]\n", v.network.Host("engine").IP())
		a := v.run(t, "a", settings)
		v.run(t, "b", settings)
		time.Sleep(5 * time.Second)
		ask := func(node string) { v.complete(t, node, "sim", strings.Repeat("word ", 400)+"end") }
		ask("a")
		ask("a")
		own := cacheAt(t, a)
		ask("b")
		if both := cacheAt(t, a); own.SavedTokens == 0 || both.SavedTokens <= own.SavedTokens {
			t.Fatalf("one node has saved %d tokens, and both %d", own.SavedTokens, both.SavedTokens)
		}

		v.network.Host("b").Kill()
		for _, after := range []time.Duration{0, time.Minute} { // before and after the cluster has noticed
			time.Sleep(after)
			got := cacheAt(t, a)
			if got.SavedTokens != own.SavedTokens || !reflect.DeepEqual(got.Models, own.Models) || after == 0 && !slices.Equal(got.Lacks, []string{"b"}) {
				t.Errorf("%v after b has stopped, got %+v, want %+v", after, got, own)
			}
		}
	})
}

// cacheAt returns the response of GET /cache without its time series. It checks that the series and
// status have the same sums.
func cacheAt(t *testing.T, n *configured) (cache accounting.CacheOverview) {
	t.Helper()
	var status clusterstatus.Status
	json.Unmarshal(getAdmin(n.Node, "/cache").Body.Bytes(), &cache)
	json.Unmarshal(getAdmin(n.Node, "/cluster/status").Body.Bytes(), &status)
	if len(cache.Models) != 1 || len(status.Cache.Models) != 1 || status.Cache.Models[0].Text != cache.Models[0].Text || status.Cache.SavedTokens != cache.SavedTokens {
		t.Fatalf("/cache has %+v, and status %+v", cache, status.Cache)
	}
	m := &cache.Models[0]
	var stepTokens int64
	for _, step := range m.Series {
		stepTokens += step.PromptTokens
	}
	if stepTokens != m.PromptTokens {
		t.Errorf("the steps have %d prompt tokens, and the model %d", stepTokens, m.PromptTokens)
	}
	m.Series = nil
	return cache
}
