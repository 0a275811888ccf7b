package node

import (
	"encoding/json"
	"net/http"
	"slices"
	"strings"

	"kvca/cmd/kvca/config"
	"kvca/proxy/tenant"
)

// InForce is the answer of GET /config: what a running node goes by, whatever its files say now.
type InForce struct {
	Node string `json:"node"`
	// Settings is a configuration file, with each value's origin as a comment.
	Settings string `json:"settings"`
	// Backends are those that the settings and the discovery files list, or that were added by command, and that the node has.
	Backends []ListedBackend `json:"backends"`
	// Added are the IDs of those that no file lists. Removed are the IDs of listed ones that were removed by command.
	Added   []string `json:"added,omitempty"`
	Removed []string `json:"removed,omitempty"`
	// Tenants is nil without a keys file.
	Tenants []tenant.Description `json:"tenants,omitempty"`
	// Refused are the flags whose files have changes that are not in force.
	Refused []string `json:"refused,omitempty"`
}

// describeBackends sets Backends, Added and Removed.
func (n *Node) describeBackends(answer *InForce) {
	answer.Backends = []ListedBackend{}
	isListed := make(map[string]bool)
	for _, listed := range n.listedBackends() {
		isListed[listed.ID] = true
		if n.pool.Get(listed.ID) == nil && !n.discovering() {
			answer.Removed = append(answer.Removed, listed.ID)
		}
	}
	simulated := byID(n.SimulatedBackends())
	for _, b := range n.pool.Backends() {
		c := b.Config()
		_, isSimulated := simulated[c.ID]
		isAdded := !isListed[c.ID] && !isSimulated && !c.Learned && !n.discovery.Manages(c.ID)
		if isAdded {
			answer.Added = append(answer.Added, c.ID)
		}
		if isAdded || isListed[c.ID] {
			answer.Backends = append(answer.Backends, listedBackend(&c))
		}
	}
	slices.Sort(answer.Added)
	slices.SortFunc(answer.Backends, func(a, b ListedBackend) int { return strings.Compare(a.ID, b.ID) })
}

// serveInForce answers GET /config. ?changed=true leaves out the defaults.
func (n *Node) serveInForce(w http.ResponseWriter, r *http.Request) {
	answer := InForce{Node: n.settings.Proxy.Node, Refused: n.refusedFiles()}
	n.describeBackends(&answer)
	own, overrides := n.current.Load(), config.Overrides{Removed: answer.Removed}
	overrides.MaxActive, overrides.Leader = n.leadingMaxActive(own.Proxy.MaxActive)
	var settings strings.Builder
	_ = own.ShowInForce(&settings, r.URL.Query().Get("changed") == "true", overrides) // a Builder never fails
	answer.Settings = settings.String()
	if tenants := n.tenants.Load(); tenants != nil {
		answer.Tenants = tenants.Describe(n.digestSecret())
	}
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	_ = json.NewEncoder(w).Encode(answer) // a failed write means that the client is gone
}
