package node

import (
	"encoding/json"
	"net/http"
	"strings"

	"kvca/proxy/backend"
	"kvca/proxy/tenant"
)

// InForce is the answer of GET /config: what a running node goes by, whatever its files say now.
type InForce struct {
	Node string `json:"node"`
	// Settings is a configuration file, with each value's origin as a comment.
	Settings string `json:"settings"`
	// Backends are those that the settings and the discovery files list.
	Backends []ListedBackend `json:"backends"`
	// Tenants is nil without a keys file.
	Tenants []tenant.Description `json:"tenants,omitempty"`
	// Refused are the flags whose files have changes that are not in force.
	Refused []string `json:"refused,omitempty"`
}

// ListedBackend has the keys of a backend that should be equal on all nodes.
type ListedBackend struct {
	ID          string   `json:"id"`
	URL         string   `json:"url"`
	Weight      float64  `json:"weight,omitempty"`
	Models      []string `json:"models,omitempty"`
	CacheTokens int      `json:"cache_tokens,omitempty"`
	Slots       int      `json:"slots,omitempty"`
	Zone        string   `json:"zone,omitempty"`
	Group       string   `json:"group,omitempty"`
	Role        string   `json:"role,omitempty"`
}

func listedBackend(c *backend.Config) ListedBackend {
	return ListedBackend{
		ID: c.ID, URL: c.URL, Weight: c.Weight, Models: c.Models, CacheTokens: c.CacheTokens, Slots: c.Slots, Zone: c.Zone, Group: c.Group, Role: c.Role,
	}
}

// serveInForce answers GET /config. ?changed=true leaves out the defaults.
func (n *Node) serveInForce(w http.ResponseWriter, r *http.Request) {
	var settings strings.Builder
	_ = n.current.Load().Show(&settings, r.URL.Query().Get("changed") == "true") // a Builder never fails
	answer := InForce{Node: n.settings.Proxy.Node, Settings: settings.String(), Backends: n.listedBackends(), Refused: n.refusedFiles()}
	if n.tenants != nil {
		answer.Tenants = n.tenants.Describe(n.digestSecret())
	}
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	_ = json.NewEncoder(w).Encode(answer) // a failed write means that the client is gone
}
