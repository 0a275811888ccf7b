package node

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"

	"kvca/cmd/kvca/config"
	"kvca/proxy/filewatch"
	"kvca/proxy/tenant"
	"kvca/proxy/timing"
)

// comparedSettings returns the settings in force that should be equal on all nodes.
func (n *Node) comparedSettings() map[string]string {
	settings := n.current.Load().ComparedWithPeers()
	if n.tenants != nil {
		settings["keys-file"] = digestOfTenants(n.tenants.Tenants())
	}
	return settings
}

// digestOfTenants returns eight hex digits that are the same for the same tenants, in any order.
// It leaves out keys and salts, since a reader of status could test guesses against it.
func digestOfTenants(tenants []*tenant.Tenant) string {
	lines := make([]string, len(tenants))
	for i, t := range tenants {
		lines[i] = fmt.Sprintln(t.Name, t.Models, t.Class, t.Priority, t.Weight, t.ReservedPercent, t.Trusted, t.Limits, t.PerModel)
	}
	slices.Sort(lines)
	sum := sha256.Sum256([]byte(strings.Join(lines, "")))
	return hex.EncodeToString(sum[:4])
}

// publishSettings tells the peers of each reload of the configuration or the keys file, until ctx ends.
func (n *Node) publishSettings(ctx context.Context) {
	type version struct {
		settings *config.Settings
		tenants  *tenant.Roster
	}
	var published version
	for timing.Sleep(ctx, filewatch.Interval) {
		current := version{settings: n.current.Load()}
		if n.tenants != nil {
			current.tenants = n.tenants.Roster()
		}
		if current != published {
			published = current
			n.peers.SetSettings(n.comparedSettings())
		}
	}
}
