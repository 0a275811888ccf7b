package node

import (
	"encoding/json"
	"net/http"
	"time"

	"kvca/proxy/tenant"
)

// KeyList is the body of /keys.
type KeyList struct {
	Keys []UsedKey `json:"keys"`
	// KnownSince is when the youngest node has started. An earlier use may have been forgotten.
	KnownSince time.Time `json:"known_since"`
	// MissingNodes have not told their uses.
	MissingNodes []string `json:"missing_nodes,omitempty"`
}

// UsedKey is a key that is in force, with its last use on any node.
type UsedKey struct {
	tenant.ListedKey
	LastUsed time.Time `json:"last_used,omitzero"`
}

// serveKeys answers GET /keys. ?tenant=NAME selects one tenant's.
func (n *Node) serveKeys(w http.ResponseWriter, r *http.Request) {
	uses, wanted := n.observers.history.KeyUses(r.Context()), r.URL.Query().Get("tenant")
	list := KeyList{Keys: []UsedKey{}, KnownSince: uses.KnownSince, MissingNodes: uses.MissingNodes}
	if tenants := n.tenants.Load(); tenants != nil {
		for _, k := range tenants.Keys(tenant.DigestSecret(n.settings.Proxy.Key)) {
			if wanted == "" || wanted == k.Tenant {
				list.Keys = append(list.Keys, UsedKey{k, uses.Last[k.Fingerprint]})
			}
		}
	}
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	_ = json.NewEncoder(w).Encode(list) // a failed write means that the client is gone
}
