package config

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"time"

	"kvca/bench/engine"
	"kvca/proxy"
	"kvca/proxy/backend"
	"kvca/proxy/document"
	"kvca/router"
	"kvca/state"
	"kvca/state/blockmap"
	"kvca/state/cbr"
	"kvca/state/chain"
)

// Settings is the complete configuration of a node. Options write into it.
type Settings struct {
	Listen, Admin string
	Router        router.Config
	Proxy         proxy.Config
	Pool          backend.PoolConfig
	BlockMap      blockmap.Config
	Backends      []backend.Config
	Discover      []string // specs of backend sources
	Cluster       Cluster
	Index         KVIndex
	Access        Access
	Telemetry     Telemetry

	// HashKey is nil if the key is derived from the cluster name.
	HashKey *chain.Key
	// fields holds the CBR options by model; "" applies to all.
	fields map[string]*cbr.Options

	DrainDelay, DrainTimeout time.Duration
	LogLevel                 slog.Level
	LogFormat                string

	Simulate        int
	SimulateProfile engine.Profile
	SimulateSpeed   float64
	SimulateEvents  bool
	SimulatePrefill int

	// Warnings are problems that do not stop a node.
	Warnings []string

	// given holds the winning values as written, by option key.
	given map[string][]document.Value
	// origins holds their sources, by option key.
	origins map[string]origin
	// file describes the configuration file, if there is one.
	file fileInfo
}

// newSettings returns the components' defaults, before any option is applied.
func newSettings() *Settings {
	s := &Settings{Router: router.DefaultConfig(), Proxy: proxy.DefaultConfig(), fields: make(map[string]*cbr.Options), given: make(map[string][]document.Value), origins: make(map[string]origin)}
	s.Proxy.Node = hostName()
	s.Router.Policies = make(map[string]string)
	s.Proxy.Aliases, s.Proxy.Fallbacks = make(map[string]string), make(map[string][]string)
	s.Proxy.GroupShares = make(map[string]float64)
	s.Index = KVIndex{
		Events: make(map[string]string), hashes: make(map[string]blockHashes), Tokenizers: make(map[string]string), LoadOnly: make(map[string]bool),
	}
	return s
}

// finish derives and validates what depends on several options. Each fault begins with its key.
func (s *Settings) finish() []error {
	s.Proxy.Key = chain.DeriveKey(s.Proxy.Cluster)
	if s.HashKey != nil {
		s.Proxy.Key = *s.HashKey
	}
	// A client that may pause for long may also take long.
	s.Proxy.UploadLimit = max(s.Proxy.UploadLimit, s.Proxy.UploadIdle)
	s.Router.Split.MaxPrefill = s.Proxy.KVLease / 2
	faults := s.compileRules()
	faults = append(faults, document.Faults(errors.Join(s.Router.Validate(), s.Proxy.Validate(), backend.CheckZone(s.Pool.Zone)))...)
	s.Cluster.closePorts()
	faults = append(faults, s.Cluster.finish()...)
	faults = append(faults, s.Access.finish(s)...)
	faults = append(faults, s.Index.finish(s.Backends)...)
	if s.SimulateEvents && s.Simulate == 0 {
		faults = append(faults, errors.New("simulate_events: there are no simulated backends to publish events: want --simulate too"))
	}
	if s.SimulatePrefill > 0 && s.SimulatePrefill >= s.Simulate {
		faults = append(faults, fmt.Errorf("simulate_prefill: %d leaves no simulated backend to decode: want --simulate above it", s.SimulatePrefill))
	}
	faults = append(faults, s.checkAddresses()...)
	for i := range s.Simulate {
		if slices.ContainsFunc(s.Backends, func(b backend.Config) bool { return b.ID == SimulatedID(i) }) {
			faults = append(faults, fmt.Errorf("backend: %s is also the id of a simulated backend: want another one", SimulatedID(i)))
		}
	}
	if n := len(s.Backends) + s.Simulate; n > state.MaxSlots {
		faults = append(faults, fmt.Errorf("backend: %d are listed or simulated: want at most %d, the limit of a node", n, state.MaxSlots))
	}
	if slices.Contains(s.Proxy.Paths, proxy.VideoJobsPath) {
		s.warn("--path %s creates video jobs that can't be polled or downloaded through the gateway: use %[1]s/sync", proxy.VideoJobsPath)
	}
	for _, path := range s.Proxy.Paths {
		if err := proxy.CheckPathEffect(path); err != nil {
			s.warn("--path %v", err)
		}
	}
	s.warnOpenClusterPorts()
	s.warnWorldReadableSecrets()
	s.warnDuplicateServers()
	if len(s.Discover) == 0 {
		s.warnGroupsWithoutBackend(s.Backends)
	}
	s.warnGroupsWithoutShare(s.Backends)
	s.warnSecretEncoding()
	if s.file.empty {
		s.warn("%s holds no settings, so the defaults apply: write {} if that is intended", s.file.name)
	}
	return faults
}

func (s *Settings) warn(format string, args ...any) {
	s.Warnings = append(s.Warnings, fmt.Sprintf(format, args...))
}

func hostName() string {
	name, err := os.Hostname()
	if err != nil || checkName(name) != nil {
		return "kvca"
	}
	return name
}
