package setup

import (
	"slices"
)

// The paths of health checks, which the gateway answers to everyone.
var (
	livenessPaths  = []string{"/healthz", "/liveness"}
	readinessPaths = []string{"/readyz", "/health", "/readiness", "/health_generate"}
	// reservedPaths are never sent to an engine: supervisors of the gateway itself rely on them.
	reservedPaths = []string{"/healthz", "/readyz"}
)

// IsLivenessPath reports whether a path asks if the gateway's process serves.
func IsLivenessPath(path string) bool { return slices.Contains(livenessPaths, path) }

// IsHealthPath reports whether a path is that of a check of liveness or readiness.
func IsHealthPath(path string) bool {
	return IsLivenessPath(path) || slices.Contains(readinessPaths, path)
}
