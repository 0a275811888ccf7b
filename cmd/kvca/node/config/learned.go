package config

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"kvca/router"
)

// Each option is in one of these three lists, and a test checks that. A name that ends in - matches
// all names with that prefix.
var (
	// hostOptions belong to one host: its addresses and names, its limits, its logs, and what only
	// it reaches. They are neither learned nor compared.
	hostOptions = []string{
		"listen", "listen-when-ready", "admin", "admin-", "trusted-listen", "picker", "picker-open", "picker-tls-", "tls-", "node-name", "zone",
		"gossip", "link", "advertise", "join", "learn-backends", "learn-settings", "mixed-block-sizes", "agents-file", "cluster-", "insecure-cluster", "hash-key-file", "state-dir",
		"body-budget", "max-client-connections", "client-idle", "proxy-protocol", "proxy-protocol-", "drain-", "debug-headers",
		"log-", "access-log", "access-log-", "trace-", "simulate", "simulate-", "events", "block-hashes", "tokenizer",
	}
	// learnedOptions are taken from the cluster, and compared too. Each must be reloadable, and
	// none may name a file.
	learnedOptions = []string{
		"share-responses", "share-caches", "steering", "steering-field", "engine-priority", "trusted-proxy", "tenant-header", "user-header", "allow-origin",
		"path", "path-prefix", "session-header", "session-wait", "client-timeout", "max-active", "time-per-token", "queue-size", "queue-bytes", "queue-wait", "reject-over-limit",
		"policy", "model-policy", "group-share", "alias", "fallback", "overflow", "same-vocabulary", "picker-fallbacks", "kv-lease",
		"drop-system-line", "cbr-out", "cbr-in", "cbr-behind", "cbr-order",
		"max-body-bytes", "upload-idle", "write-idle", "stream-keepalive", "stream-idle", "first-output-timeout",
		"max-websockets", "websocket-idle", "keep-stream-options", "cut-prompts",
	}
	// comparedOptions should be equal on all nodes, and status shows a difference. What the first
	// three have put in effect is learned separately from the settings, as backends and tenants.
	comparedOptions = []string{
		"backend", "discover", "keys-file",
		"block-size", "ttl", "max-index-bytes", "max-kv-index-bytes", "health-interval", "lost-after", "connect-timeout", "header-timeout",
		"max-connections", "owner-budget", "cross-zone-cost", "weights", "min-blocks", "guard",
		"tokens", "token-budget", "index-fallback", "tier-weights", "split", "transfer-rate", "transfer-token-bytes", "transfer-overhead",
	}
)

// guardOptions are the hostOptions without which a node is more open than its peers, or leaves less
// of a record.
var guardOptions = []string{"tls-client-ca", "admin-token-file", "access-log"}

func isAmong(names []string, option string) bool {
	return slices.ContainsFunc(names, func(name string) bool {
		return name == option || strings.HasSuffix(name, "-") && strings.HasPrefix(option, name)
	})
}

// IsLearned reports whether a node takes the option's value from its cluster, under
// --learn-settings.
func (o *Option) IsLearned() bool { return isAmong(learnedOptions, o.Name) }

// LearnsSettings reports whether the node takes its peers' settings and tenants. By default it does
// if it starts without backends.
func (s *Settings) LearnsSettings() bool {
	if s.Cluster.learnSettings != nil {
		return *s.Cluster.learnSettings
	}
	return s.HasNoBackends()
}

// MeansToDiffer reports whether --learn-settings=false is given. Only such a node stays open beside
// nodes with API keys.
func (s *Settings) MeansToDiffer() bool {
	return !s.LearnsSettings() && cmp.Or(s.origins["learn_settings"], byDefault) != byDefault
}

// Learned are the settings that one node offers to its peers. Their JSON form passes between nodes.
type Learned struct {
	// Source is the name of that node.
	Source string `json:"-"`
	// Values has the options that it has set, by their flags' names, as they were written.
	Values map[string][]string `json:"values"`
	// Guards are the flags that protect it and can't be learned, such as admin-token-file.
	Guards []string `json:"guards,omitempty"`
}

// ForPeers returns the node's own values of the options that peers may learn. It leaves out
// defaults, and what the node has learned.
func (s *Settings) ForPeers() Learned {
	l := Learned{Source: s.Proxy.Node, Values: make(map[string][]string)}
	for _, o := range Options() {
		switch {
		case !s.hasOwnValue(o):
		// This is the default, even if it is written out.
		case o.Name == "session-wait" && s.Proxy.SessionWait == router.AutoSessionWait:
		case o.IsLearned():
			l.Values[o.Name] = textsOf(s.given[o.key()])
		case slices.Contains(guardOptions, o.Name):
			l.Guards = append(l.Guards, o.Name)
		}
	}
	return l
}

// MissingGuards returns the flags, with their dashes, that the source of the learned settings has
// and this node lacks.
func (s *Settings) MissingGuards() (flags []string) {
	for _, o := range Options() {
		if slices.Contains(guardOptions, o.Name) && slices.Contains(s.learned.Guards, o.Name) && !s.hasOwnValue(o) {
			flags = append(flags, "--"+o.Name)
		}
	}
	return flags
}

func (s *Settings) hasOwnValue(o *Option) bool {
	from := cmp.Or(s.origins[o.key()], byDefault)
	return from != byDefault && from != s.learned.origin()
}

func (l *Learned) origin() origin { return origin{position: "learned from " + l.Source} }

// WithLearned returns a copy of s that has a peer's values wherever s has none of its own, in place
// of any that it has learned before. It opens no file, and skips the options that this release does
// not learn. The error is of type [Faults]. It is for a value that is wrong here, and for an
// unknown option, which may be a restriction.
func (s *Settings) WithLearned(l Learned) (*Settings, error) {
	next := s.withoutLearnedOptions()
	next.learned = l
	r := resolver{settings: next}
	table := next.options()
	for _, name := range slices.Sorted(maps.Keys(l.Values)) {
		if !slices.ContainsFunc(table, func(o *Option) bool { return o.Name == name }) {
			r.faults = append(r.faults, fault{l.origin(), "", fmt.Sprintf("%.64q is not a setting in this release: upgrade this node", name)})
		}
	}
	for _, o := range table {
		if !o.IsLearned() {
			continue
		}
		values := sourceValues{origin: byDefault}
		switch learned, isLearned := l.Values[o.Name]; {
		case s.hasOwnValue(o):
			values = sourceValues{s.origins[o.key()], s.given[o.key()]}
		case isLearned:
			values = sourceValues{l.origin(), o.withLowerWords(scalars(learned))}
		case o.def != "":
			values.items = scalars([]string{o.def})
		}
		next.origins[o.key()], next.given[o.key()] = values.origin, values.items
		r.apply(o, values)
	}
	r.addKeyedFaults(next.finishRequestRules())
	return next, r.faults.Err()
}

// withoutLearnedOptions returns a copy in which all that learnedOptions write to is as before the
// first option.
func (s *Settings) withoutLearnedOptions() *Settings {
	next, blank := *s, newSettings()
	next.given, next.origins = maps.Clone(s.given), maps.Clone(s.origins)
	next.Proxy = blank.Proxy
	next.Proxy.Fixed = s.Proxy.Fixed
	next.Proxy.DebugHeaders = s.Proxy.DebugHeaders
	next.Router.Policies = blank.Router.Policies
	next.Access.Queue = blank.Access.Queue
	next.fields = blank.fields
	return &next
}

// WithOriginsOf returns a copy of s whose values come from where the values of other do. Both must
// have the same values.
func (s *Settings) WithOriginsOf(other *Settings) *Settings {
	next := *s
	next.origins = other.origins
	next.learned = other.learned
	return &next
}

// AfterReloadOf returns the settings that a reload has read, with what the running node's have
// learned. Whether a node learns is decided at its start. The error comes from WithLearned.
func (s *Settings) AfterReloadOf(running *Settings) (*Settings, error) {
	next := *s
	next.Cluster.learnSettings = cmp.Or(s.Cluster.learnSettings, new(running.LearnsSettings()))
	if running.learned.Source == "" {
		return &next, nil
	}
	return next.WithLearned(running.learned)
}
