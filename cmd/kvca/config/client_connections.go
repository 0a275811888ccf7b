package config

import (
	"fmt"
	"log/slog"

	"kvca/proxy/document"
)

// autoConnections derives the connection limit from the limit on open files.
const autoConnections = -1

// readConnections reads a number of connections, or auto.
func readConnections(text string) (int, error) {
	if text == "auto" {
		return autoConnections, nil
	}
	n, err := document.Int(text)
	if err != nil || n < 0 || n > 1<<24 {
		return 0, fmt.Errorf("%q is not a number of connections: want one up to %d such as 1000, 0 for no limit, or auto", text, 1<<24)
	}
	return n, nil
}

// An eighth of the descriptors, at least minReservedDescriptors, is reserved for the admin API,
// peers, health checks and files.
const (
	minReservedDescriptors = 64
	minClientConnections   = 16
)

// maxClientConnections returns how many clients fit in openFiles if each also needs a backend
// connection.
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

// ClientConnections returns the connection limit of each client listener, or 0 for none. openFiles
// is the descriptor limit, or 0 if unknown.
func (f *Access) ClientConnections(openFiles uint64) int {
	switch {
	case f.maxConnections != autoConnections:
		return f.maxConnections
	case openFiles == 0:
		return 0
	}
	return maxClientConnections(openFiles) / f.clientListeners()
}

// WarnTooManyConnections warns if the configured connection limit needs more than openFiles
// descriptors.
func (f *Access) WarnTooManyConnections(log *slog.Logger, openFiles uint64) {
	fits := maxClientConnections(openFiles) / f.clientListeners()
	if openFiles > 0 && f.maxConnections > fits {
		log.Warn("--max-client-connections is too high for the limit on open files (two per request): lower it, or raise the limit (LimitNOFILE, ulimit -n)",
			"max_client_connections", f.maxConnections, "fits", fits, "file_descriptors", openFiles)
	}
}
