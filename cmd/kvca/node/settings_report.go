package node

import (
	"errors"
	"fmt"
	"slices"

	"kvca/cmd/kvca/config"
	"kvca/proxy"
)

// settingsReport tells the findings what only the node knows of its settings.
func (n *Node) settingsReport() proxy.SettingsReport {
	return proxy.SettingsReport{Refusals: n.refusals(), UnknownModels: n.unknownModels(), NeedsRestart: n.current.Load().NeedsRestart}
}

// refusedFiles returns the flags whose files have changes that are not in force.
func (n *Node) refusedFiles() (flags []string) {
	if n.lastReloadError() != nil {
		flags = append(flags, "--config")
	}
	if tenants := n.tenants.Load(); tenants != nil && tenants.HasFaults() {
		flags = append(flags, "--keys-file")
	}
	for _, file := range n.secretFiles {
		if file.refused() {
			flags = append(flags, "--"+file.flag)
		}
	}
	slices.Sort(flags)
	return slices.Compact(flags) // two listeners may share a certificate
}

// refusals says why files are among refusedFiles, where that is known, by their flags.
func (n *Node) refusals() map[string]proxy.FileRefusal {
	refusals := make(map[string]proxy.FileRefusal)
	err := n.lastReloadError()
	if restart, ok := errors.AsType[*config.RestartError](err); ok {
		refusals["--config"] = proxy.FileRefusal{NeedRestart: restart.NeedRestart.Keys(), HeldBack: restart.HeldBack.Keys(), DropsKeys: restart.DropsKeys}
	}
	if faults, ok := errors.AsType[config.Faults](err); ok {
		refusals["--config"] = proxy.FileRefusal{Faults: faults.Places()}
	}
	if tenants := n.tenants.Load(); tenants != nil && tenants.HasFaults() {
		var places []string
		for _, line := range tenants.FaultLines() {
			places = append(places, fmt.Sprint("line ", line))
		}
		refusals["--keys-file"] = proxy.FileRefusal{Faults: places}
	}
	return refusals
}
