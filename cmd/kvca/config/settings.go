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
	"kvca/state/blockmap"
	"kvca/state/cbr"
	"kvca/state/chain"
)

// Settings are all that a node is made from: the configurations of its parts,
// and what belongs to none of them. Options write into it.
type Settings struct {
	Listen, Admin string
	Router        router.Config
	Proxy         proxy.Config
	Pool          backend.PoolConfig
	BlockMap      blockmap.Config
	Backends      []backend.Config
	Cluster       Cluster
	Index         KVIndex
	Access        Access
	Telemetry     Telemetry

	// HashKey is the key that a file gave, nil to derive it from the cluster's
	// name.
	HashKey *chain.Key
	// fields are the changes to what stays out of the CBR, by model; those of
	// every model are under "".
	fields map[string]*cbr.Options

	DrainDelay, DrainTimeout time.Duration
	LogLevel                 slog.Level
	LogFormat                string

	Simulate        int
	SimulateProfile engine.Profile
	SimulateSpeed   float64
	SimulateEvents  bool

	// Warnings are what an operator should know and nothing fails for.
	Warnings []string

	// given is what counts of each option that has a value, as it was written, by
	// its key.
	given map[string][]document.Value
	// origins are where what counts of each option comes from, by its key.
	origins map[string]origin
	// read describes the configuration file, if there is one.
	read fileFacts
}

// newSettings are the settings before any option is read: what the parts start
// from, without what options repeat.
func newSettings() *Settings {
	s := &Settings{Router: router.DefaultConfig(), Proxy: proxy.DefaultConfig(), fields: make(map[string]*cbr.Options), given: make(map[string][]document.Value), origins: make(map[string]origin)}
	s.Proxy.Node = "" // so that it is the host's
	s.Router.Policies = make(map[string]string)
	s.Proxy.Aliases, s.Proxy.Fallbacks = make(map[string]string), make(map[string][]string)
	s.Index = KVIndex{
		Events: make(map[string]string), hashes: make(map[string]blockHashes), Tokenizers: make(map[string]string), LoadOnly: make(map[string]bool),
	}
	return s
}

// finish fills in what follows from other settings. Its faults are keyed.
func (s *Settings) finish() []error {
	if s.Proxy.Node == "" {
		s.Proxy.Node = hostName()
	}
	s.Proxy.Key = chain.DeriveKey(s.Proxy.Cluster)
	if s.HashKey != nil {
		s.Proxy.Key = *s.HashKey
	}
	// A client that may pause for long may also take long.
	s.Proxy.UploadLimit = max(s.Proxy.UploadLimit, s.Proxy.UploadIdle)
	faults := s.compileRules()
	for _, err := range []error{s.Router.Validate(), s.Proxy.Validate(), s.Pool.Validate()} {
		faults = append(faults, document.Faults(err)...)
	}
	s.Cluster.closePorts()
	faults = append(faults, s.Cluster.finish()...)
	faults = append(faults, s.Access.finish(s)...)
	faults = append(faults, s.Index.finish(s.Backends)...)
	if s.SimulateEvents && s.Simulate == 0 {
		faults = append(faults, errors.New("simulate_events: there is no simulated backend to publish any: want --simulate too"))
	}
	faults = append(faults, s.checkAddresses()...)
	for i := range s.Simulate {
		if slices.ContainsFunc(s.Backends, func(b backend.Config) bool { return b.ID == SimulatedID(i) }) {
			faults = append(faults, fmt.Errorf("backend: %s is the id of a simulated backend too: want another one", SimulatedID(i)))
		}
	}
	s.warnOfOpenPorts()
	s.warnOfOpenFiles()
	s.warnOfTwins()
	s.warnSecretEncoding()
	if s.read.empty {
		s.warn("%s holds no settings, so the defaults apply: write {} if that is intended", s.read.name)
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
