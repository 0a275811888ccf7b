package backend

import (
	"testing"

	"kvca/proxy/backend/dialect"
	"kvca/router/fleet"
)

func TestPeersModelListOverridesAssumedLoadedModels(t *testing.T) {
	swaps := func(e *probedEngine, _ int, _ *Config) {
		e.pages["/v1/models"] = page(200, `{"data":[{"id":"a","owned_by":"llama-swap","status":{"value":"loaded"}}]}`)
	}
	inProbingCluster(t, 2, swaps, func(c *probingCluster) {
		c.nodes[1].facts.Describe(fleet.Capacity{Loaded: dialect.FromEngine([]string{"b"})})
		c.await("the listed model", 2*modelsInterval, c.nodes, func(n *probingNode) bool { return n.facts.HasLoaded("a") })
	})
}
