package proxy

import (
	"kvca/proxy/internal/intake"
	"kvca/proxy/internal/setup"
)

// `go doc kvca/proxy/internal/setup.Config` describes the fields of Config, and likewise for the other types.
type (
	// Config holds a Proxy's settings, which Reconfigure replaces. Start from DefaultConfig.
	Config = setup.Config
	// Fixed are the settings that only a restart changes.
	Fixed = setup.Fixed
	// Steering configures the filter for fields that let a client bypass the gateway's routing.
	Steering = setup.Steering
	// Services are the parts that a Proxy works with, for as long as it lives. Router and Pool are required.
	Services = setup.Services
	// Tenants finds the tenant of a request by its API key.
	Tenants = setup.Tenants
	// KVIndex is all that a request needs of the KV index; *kvlookup.Client implements it.
	KVIndex = setup.KVIndex
)

const (
	// MaxSessionWait bounds Config.SessionWait.
	MaxSessionWait = setup.MaxSessionWait
	// VideoJobsPath creates jobs that are then asked for by their ids, which no endpoint routes.
	VideoJobsPath = setup.VideoJobsPath
)

// ErrShuttingDown ends requests at the end of a drain. Cancel the server's base context with it as
// the cause: clients then get 503, or their API's error event.
var ErrShuttingDown = intake.ErrShuttingDown

// DefaultConfig is what `kvca serve` starts from.
func DefaultConfig() Config { return setup.DefaultConfig() }

// CheckSessionHeader returns an error unless name can stand in Config.SessionHeaders.
func CheckSessionHeader(name string) error { return setup.CheckSessionHeader(name) }

// CheckPath reports why a text can't be one of Config.Paths.
func CheckPath(path string) error { return setup.CheckPath(path) }

// CheckPathEffect reports why no request would reach an engine by one of Config.Paths. Such an entry does
// no harm, so the error is for a warning.
func CheckPathEffect(path string) error { return setup.CheckPathEffect(path) }

// CheckPathPrefix reports why a text can't be one of Config.PathPrefixes.
func CheckPathPrefix(prefix string) error { return setup.CheckPathPrefix(prefix) }

// IsLivenessPath reports whether a path asks if the gateway's process serves.
func IsLivenessPath(path string) bool { return setup.IsLivenessPath(path) }

// IsHealthPath reports whether a path is that of a check of liveness or readiness.
func IsHealthPath(path string) bool { return setup.IsHealthPath(path) }
