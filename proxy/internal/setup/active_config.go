package setup

import (
	"cmp"
	"maps"
	"net/http"
	"slices"

	"kvca/proxy/internal/group"
)

// agentSessionHeaders are the headers by which the known agents name their session. The first one that is set counts.
var agentSessionHeaders = []string{"X-Claude-Code-Session-Id", "Thread-Id", "Session-Id", "X-Opencode-Session-Id", "X-Session-Id", "X-Session-Affinity", "X-Smg-Routing-Key"}

// ActiveConfig is a configuration that is in force. A request goes by one from its
// first header to its last byte, whatever is changed meanwhile.
type ActiveConfig struct {
	Config
	Endpoints           map[string]*Endpoint
	KnownSessionHeaders []string // the operator's, and then the agents'
}

// NewActiveConfig adds the tables that follow from a valid configuration.
func NewActiveConfig(cfg Config) *ActiveConfig {
	c := &ActiveConfig{cfg, maps.Clone(endpoints), cfg.allSessionHeaders()}
	for _, path := range cfg.Paths {
		if e := c.Endpoints[path]; e == nil && !slices.Contains(reservedPaths, path) || e != nil && e.yields() {
			c.Endpoints[path] = passThrough(path)
		}
	}
	return c
}

// allSessionHeaders returns the operator's session headers and then the known ones, in their canonical form.
func (c *Config) allSessionHeaders() (names []string) {
	for _, name := range c.SessionHeaders {
		names = append(names, http.CanonicalHeaderKey(name))
	}
	return append(names, agentSessionHeaders...)
}

// Shares returns the groups' shares of each model's conversations.
func (c *ActiveConfig) Shares() group.Shares { return c.GroupShares }

// ResolveAlias is the name that backends know a model by.
func (c *ActiveConfig) ResolveAlias(name string) string { return cmp.Or(c.Aliases[name], name) }

// Steering configures the filter for fields that let a client bypass the gateway's routing. Trusted
// clients are exempt.
type Steering struct {
	// Strip are the fields that are taken away, Refuse those for which a request is
	// refused: names of top-level members, where a trailing * stands for any ending.
	Strip, Refuse []string
	// Headers says whether headers that do the same are taken away.
	Headers bool
}
