package node

import (
	"context"
	"fmt"

	"kvca/proxy/tenant"
)

// openTenants reads the keys file that the node starts with, if there is one.
func (n *Node) openTenants() error {
	n.onHangup = append(n.onHangup, n.reloadTenants)
	if n.settings.Access.KeysFile == "" {
		return nil
	}
	tenants, err := tenant.Open(n.settings.Access.KeysFile, n.log)
	if err != nil {
		return fmt.Errorf("--keys-file: %w", err)
	}
	n.services.Tenants = tenants
	return n.setFirstTenants(tenants)
}

func (n *Node) setFirstTenants(tenants *tenant.Directory) error {
	if err := tenants.Register(n.metrics); err != nil {
		return fmt.Errorf("--keys-file: %w", err)
	}
	n.tenants.Store(tenants)
	close(n.hasTenants)
	return nil
}

// switchTenants puts a keys file in force that a reload has named. n.applying is held.
func (n *Node) switchTenants(next *tenant.Directory) error {
	if tenants := n.tenants.Load(); tenants != nil {
		tenants.SwitchTo(next)
		return nil
	}
	n.proxy.RequireKeys(next)
	return n.setFirstTenants(next)
}

func (n *Node) reloadTenants() error {
	if tenants := n.tenants.Load(); tenants != nil {
		return tenants.Reload()
	}
	return nil
}

// followTenants follows the keys file from when there is one, until ctx ends.
func (n *Node) followTenants(ctx context.Context) {
	select {
	case <-n.hasTenants:
		n.tenants.Load().Run(ctx)
	case <-ctx.Done():
	}
}
