package config

import (
	"fmt"
	"log/slog"

	"kvca/proxy/document"
)

// autoConnections stands for as many client connections as the limit on open files
// allows.
const autoConnections = -1

// readConnections reads a number of connections, or auto.
func readConnections(text string) (int, error) {
	if text == "auto" {
		return autoConnections, nil
	}
	n, err := document.Int(text)
	if err != nil || n < 0 || n > 1<<24 {
		return 0, fmt.Errorf("%q is no number of connections: want one up to %d such as 1000, 0 for no bound, or auto", text, 1<<24)
	}
	return n, nil
}

// Descriptors that are kept from clients: for the admin API, other nodes, health checks
// and files. It is an eighth of them, but at least minReservedDescriptors.
const (
	minReservedDescriptors = 64
	minClientConnections   = 16
)

// maxClientConnections is how many connections of clients fit a limit on open files,
// where each may need one to a backend as well.
func maxClientConnections(openFiles uint64) int {
	openFiles = min(openFiles, 1<<24)
	reserved := max(openFiles/8, minReservedDescriptors)
	return int(max((max(openFiles, reserved)-reserved)/2, minClientConnections))
}

// clientListeners is how many listeners clients may connect to.
func (f *Access) clientListeners() int {
	if f.TrustedListen != "" {
		return 2
	}
	return 1
}

// ClientConnections bounds the connections of each listener of clients; 0 is for no
// bound. openFiles is the limit on file descriptors, 0 if unknown.
func (f *Access) ClientConnections(openFiles uint64) int {
	switch {
	case f.maxConnections != autoConnections:
		return f.maxConnections
	case openFiles == 0:
		return 0
	}
	return maxClientConnections(openFiles) / f.clientListeners()
}

// WarnTooManyConnections warns of a number of connections that an operator has set and that
// the process can't have.
func (f *Access) WarnTooManyConnections(log *slog.Logger, openFiles uint64) {
	fits := maxClientConnections(openFiles) / f.clientListeners()
	if openFiles > 0 && f.maxConnections > fits {
		log.Warn("--max-client-connections does not fit the limit on open files, as a request takes two: lower it, or raise the limit (LimitNOFILE, ulimit -n)",
			"max_client_connections", f.maxConnections, "fits", fits, "file_descriptors", openFiles)
	}
}
