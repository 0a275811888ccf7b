package node

import (
	"fmt"
	"strings"

	"kvca/cluster"
	"kvca/proxy/backend"
)

// This file has the forms that a backend's settings take outside the pool: for peers, and for GET /config.

// toPeer returns the settings that pass between nodes. Keys and the names of files never do.
func toPeer(c *backend.Config) cluster.Backend {
	return cluster.Backend{
		ID: c.ID, URL: c.URL, Models: c.Models, Weight: c.Weight, CacheTokens: c.CacheTokens, Slots: c.Slots,
		Zone: c.Zone, Group: c.Group, Lockstep: c.Lockstep, Events: c.Events,
		ServerName: c.ServerName, InsecureSkipVerify: c.InsecureSkipVerify,
		BackendRole: cluster.BackendRole{Role: c.Role, KVTransfer: c.KVTransfer, BootstrapPort: c.BootstrapPort},
		Learned:     c.Learned,
	}
}

// fromPeer is the reverse of toPeer. A backend that the peer drains begins drained.
func fromPeer(b *cluster.Backend) backend.Config {
	return backend.Config{
		ID: b.ID, URL: b.URL, Models: b.Models, Weight: b.Weight, CacheTokens: b.CacheTokens, Slots: b.Slots,
		Zone: b.Zone, Group: b.Group, Lockstep: b.Lockstep, Events: b.Events,
		ServerName: b.ServerName, InsecureSkipVerify: b.InsecureSkipVerify,
		Role: b.Role, KVTransfer: b.KVTransfer, BootstrapPort: b.BootstrapPort,
		Learned: b.Learned, Draining: b.Health == healthDraining,
	}
}

// ListedBackend has a backend's settings under the keys of the configuration file. It has the files of keys, and never a key.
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
	Lockstep    string   `json:"lockstep,omitempty"`

	KVTransfer         string `json:"kv_transfer,omitempty"`
	BootstrapPort      int    `json:"bootstrap_port,omitempty"`
	Events             string `json:"events,omitempty"`
	APIKeyFile         string `json:"api_key_file,omitempty"`
	APIKeyHeader       string `json:"api_key_header,omitempty"`
	AdminKeyFile       string `json:"admin_key_file,omitempty"`
	CAFile             string `json:"ca_file,omitempty"`
	ServerName         string `json:"server_name,omitempty"`
	InsecureSkipVerify bool   `json:"insecure_skip_verify,omitempty"`
}

func listedBackend(c *backend.Config) ListedBackend {
	return ListedBackend{
		ID: c.ID, URL: c.URL, Models: c.Models, Weight: c.Weight, CacheTokens: c.CacheTokens, Slots: c.Slots,
		Zone: c.Zone, Group: c.Group, Lockstep: c.Lockstep, Events: c.Events,
		ServerName: c.ServerName, InsecureSkipVerify: c.InsecureSkipVerify,
		Role: c.Role, KVTransfer: c.KVTransfer, BootstrapPort: c.BootstrapPort,
		APIKeyFile: c.APIKeyFile, APIKeyHeader: c.APIKeyHeader, AdminKeyFile: c.AdminKeyFile, CAFile: c.CAFile,
	}
}

// digestOfBackends covers the settings that should be equal on all nodes. Nodes of all releases compare it, so the text must
// stay as it is. A further setting may appear only in backends that have it, as Lockstep does.
func digestOfBackends(list []ListedBackend) string {
	entries := make([]string, len(list))
	for i, b := range list {
		text := fmt.Sprintf("ID:%s URL:%s Weight:%v Models:%v CacheTokens:%d Slots:%d Zone:%s Group:%s Role:%s",
			b.ID, b.URL, b.Weight, b.Models, b.CacheTokens, b.Slots, b.Zone, b.Group, b.Role)
		if b.Lockstep != "" {
			text += " Lockstep:" + b.Lockstep
		}
		entries[i] = "{" + text + "}"
	}
	return digestOf("[" + strings.Join(entries, " ") + "]")
}
