package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"kvca/cluster/member"
	"kvca/cmd/kvca/node/config"
	"kvca/cmd/kvca/node/settingsync"
)

// learner is a node's side of package settingsync. Only a node with peers has one.
//
// Each node offers its own settings to its peers. One under --learn-settings applies theirs, and
// serves no client before it has done so and has its cluster's API keys.
type learner struct {
	node *Node
	sync *settingsync.Service
	// isOn is --learn-settings, as the node started with it.
	isOn bool
	// awaitsSettings is true until the node has a backend, and has first had all that its peers
	// offer in effect.
	awaitsSettings atomic.Bool
	// lacksClientCA says that the source of the settings admits clients by certificate, and that
	// other hosts reach this node without one.
	lacksClientCA atomic.Bool
	// hasOfferedSettings is used only by offerSettings.
	hasOfferedSettings bool
}

func newLearner(n *Node) *learner {
	s := n.settings
	l := &learner{node: n, isOn: s.LearnsSettings() && !s.Cluster.AgentsOnly}
	l.awaitsSettings.Store(l.isOn)
	l.sync = settingsync.New(settingsync.Config{Node: s.Proxy.Node, Boot: n.boot, Secret: n.reporter.digestSecret(), Learns: l.isOn, Apply: l.apply, Keys: n.keys})
	return l
}

// offerSettings offers the peers the values that this node has from its flags, variables and file.
func (l *learner) offerSettings(s *config.Settings) {
	values := s.ForPeers()
	own := settingsync.Own{Precedence: l.precedence(s), IsBlank: len(values.Values) == 0, IsPartial: l.isOn && s.Access.KeysFile == ""}
	// Having no values is an offer too, unless the node means to learn them all. Taking the last
	// one out of the file is an edit.
	l.hasOfferedSettings = l.hasOfferedSettings || !own.IsBlank || !l.isOn && !s.HasNoBackends()
	if l.hasOfferedSettings {
		own.Text, _ = json.Marshal(values) // texts: can't fail
	}
	if err := l.sync.SetOwn(own); err != nil {
		l.node.log.Error("cannot share the settings with other nodes: give each node the file", "error", err)
	}
}

// offerEngines tells the peers what the node's flags and files list, by which they distinguish a
// source from a node with engines of its own.
func (l *learner) offerEngines(s *config.Settings) {
	// A node that lists nothing must still report that.
	names := []string{"node " + s.Proxy.Node}
	for _, b := range slices.Concat(s.Backends, l.node.discovery.Listed()) {
		names = append(names, b.ID, b.URL)
	}
	if s.Simulate > 0 {
		names = append(names, "simulated engines")
	}
	l.sync.SetEngines(append(names, sourcesWithoutFiles(s)...))
}

func (l *learner) precedence(s *config.Settings) settingsync.Precedence {
	switch {
	case s.HasNoBackends():
		return settingsync.Joined
	case l.isOn:
		return settingsync.LearnsWithBackends
	case l.node.settings.MeansToDiffer():
		return settingsync.Apart
	}
	return settingsync.Configured
}

// keysRequired reports whether any peer has required API keys since this node started.
func (l *learner) keysRequired() bool {
	return l.node.peers != nil && l.node.peers.KeysRequired() || l.sync.KeysRequired()
}

// keyPolicy returns what the node gossips about its clients' keys.
func (l *learner) keyPolicy() member.KeyPolicy {
	switch {
	case l.node.tenants() != nil, l.lacksKeys():
		return member.KeysRequired
	case l.node.settings.MeansToDiffer():
		return member.KeysUndeclared
	case !l.awaitsSettings.Load():
		return member.KeysNotNeeded
	case l.unaskedAddress() != "":
		return member.KeysUnknown
	}
	return member.KeysUndeclared
}

// announceKeys tells the peers whether clients need keys. A node that may pass on backends also
// passes on that they need keys.
func (l *learner) announceKeys() {
	policy := l.keyPolicy()
	l.node.peers.SetKeyPolicy(policy)
	if policy == member.KeysRequired || l.node.settings.LearnsBackends() && l.keysRequired() {
		l.sync.TellKeysRequired()
	}
}

// apply is settingsync.Config.Apply.
func (l *learner) apply(source string, text []byte) error {
	err := l.applySettings(source, text)
	if err != nil && !errors.Is(err, errStopped) {
		l.node.log.Error("the cluster's settings were rejected; settings are unchanged", "source", source, "error", err)
	}
	return err
}

func (l *learner) applySettings(source string, text []byte) error {
	learned := config.Learned{Source: source}
	if err := json.Unmarshal(text, &learned); err != nil {
		return fmt.Errorf("read the settings of %s: %w", source, err)
	}
	guardsBefore := l.node.current.Load().MissingGuards()
	changes, err := l.node.reloader.change(func(running *config.Settings) (*config.Settings, error) { return running.WithLearned(learned) })
	if err != nil {
		return err
	}
	if len(changes) > 0 {
		l.node.log.Info("the cluster's settings are active", "source", source, "changes", changes.String())
	}
	guards := l.node.current.Load().MissingGuards()
	l.lacksClientCA.Store(slices.Contains(guards, "--tls-client-ca") && !config.IsLoopback(l.node.settings.Listen))
	if len(guards) > 0 && !slices.Equal(guards, guardsBefore) {
		l.node.log.Warn("the primary has flags that can't be shared, and this node does not have them: set them here too, unless that is intended",
			"source", source, "flags", strings.Join(guards, " "))
	}
	return nil
}

// lacksKeys reports whether the node knows that its cluster requires keys, and has none to check.
func (l *learner) lacksKeys() bool {
	return !l.node.settings.MeansToDiffer() && l.node.tenants() == nil && l.keysRequired()
}

// isFetching is what lacksRules says while a peer's offer is on its way.
const isFetching = "it is fetching its cluster's settings"

// isOpenBesideCertificates reports whether the node would serve anyone, where its cluster has
// certificates in place of keys.
func (l *learner) isOpenBesideCertificates() bool {
	return l.lacksClientCA.Load() && l.node.tenants() == nil
}

const needsClientCA = "its cluster requires client certificates, a setting that can't be shared: give this node --tls-client-ca, " + otherwise

// lacksRules says why the node must serve no client, or returns "". It takes no lock once the node
// has its cluster's settings.
func (l *learner) lacksRules() string {
	if l.lacksKeys() {
		return l.whyNoKeys()
	}
	if l.isOpenBesideCertificates() {
		return needsClientCA
	}
	if !l.awaitsSettings.Load() || l.node.discovering() {
		return ""
	}
	return l.endWaitForSettings()
}

// endWaitForSettings clears awaitsSettings if the node has all that its peers offer. Otherwise it
// says what is missing.
func (l *learner) endWaitForSettings() string {
	// A peer's backends come after its link, so the pool is read first.
	if len(l.node.pool.All()) == 0 && l.node.settings.HasNoBackends() {
		return ""
	}
	problem := l.keyPolicyProblem()
	isCurrent := l.sync.IsCurrent() && l.node.keys.HasHeardPeers()
	learned := l.sync.State()
	switch {
	case !isCurrent:
		return isFetching
	case learned.Err != nil:
		return fmt.Sprintf("it rejects the settings of %s: %s", learned.Source, firstLine(learned.Err))
	case l.lacksKeys(): // an offer has just reported them
		return l.whyNoKeys()
	case l.isOpenBesideCertificates(): // likewise
		return needsClientCA
	case problem != "":
		return problem
	}
	l.awaitsSettings.Store(false)
	return ""
}

// keyPolicyProblem says why a starting node without tenants can't tell that its clients need no
// keys, or returns "". It can tell once a peer says so, or once it and its peers have reached all
// their join addresses.
//
// Say gw-1 has the keys file, gw-2 has an engine and --learn-settings, and gw-3 has only --join.
// All stop, and gw-1 returns last. Until then gw-2 lacks a response from gw-1, and says so. gw-3
// has learned gw-2's engine, and waits with gw-2.
func (l *learner) keyPolicyProblem() string {
	if l.node.tenants() != nil {
		return ""
	}
	const problem = "it does not know whether its cluster requires API keys"
	peers := l.node.peers
	address := l.unaskedAddress() // first, since a node that has responded is a member by then
	switch {
	case peers.PeerWithKeyPolicy(member.KeysRequired) != "":
		return isFetching
	case peers.PeerWithKeyPolicy(member.KeysNotNeeded) != "":
		return ""
	}
	if why := l.node.whyRefused(); why != "" && address != "" {
		return fmt.Sprintf("%s: %s, %s", problem, why, otherwise)
	}
	if address != "" {
		return fmt.Sprintf("%s: no node responds at %s: start that node, correct --join, %s", problem, address, otherwise)
	}
	if peer := peers.PeerWithKeyPolicy(member.KeysUnknown); peer != "" {
		return fmt.Sprintf("%s: %s has not reached all of its --join: see that node's status, %s", problem, peer, otherwise)
	}
	return ""
}

// unaskedAddress returns a join address at which a node may have the keys for this node's own
// backends, or "".
func (l *learner) unaskedAddress() string {
	switch s := l.node.settings; {
	case s.HasNoBackends(), len(s.Cluster.Join) == 0:
		return ""
	case l.node.peers == nil: // the node is being assembled
		return s.Cluster.Join[0]
	}
	return l.node.peers.UnreachedJoin()
}

// otherwise ends the advice for a node that serves no client because it lacks keys.
const otherwise = "or give this node --keys-file; --learn-settings=false serves every client"

func (l *learner) whyNoKeys() string {
	const problem = "its cluster requires API keys, and it has none"
	cluster := &l.node.settings.Cluster
	if cluster.SecretFile == "" && cluster.CertFile == "" && !cluster.IsOnLoopback() {
		return fmt.Sprintf("%s: keys are shared only over secure links: set --cluster-secret-file on all nodes, %s", problem, otherwise)
	}
	return fmt.Sprintf("%s: no linked node offers them: check the link to the node with the keys file, %s", problem, otherwise)
}

// refusal is setup.Services.Refusal.
func (l *learner) refusal(needsBackend bool) (code, message string) {
	if l.lacksRules() != "" {
		return "starting", "This gateway does not have its cluster's settings and API keys yet. Try again shortly. " +
			"Operators can see why with `kvca status`, and --learn-settings=false makes a node serve without them."
	}
	// The first backend may come while the request's body does, and with it rules that the request
	// has passed.
	if needsBackend && l.awaitsSettings.Load() && l.node.tenants() == nil {
		return "no_backend", "No inference server has been found yet. Try again later. Operators can see why with `kvca status`."
	}
	return "", ""
}

// firstLine returns the first of several errors.
func firstLine(err error) string {
	line, _, _ := strings.Cut(err.Error(), "\n")
	return line
}

// peersTimeout bounds how long a starting node holds its clients until it has heard from its peers.
const peersTimeout = 2 * time.Second

// decidingTime is left after peersTimeout, so that the node has chosen its settings before its
// first client is served.
const decidingTime = 100 * time.Millisecond

// awaitPeers waits until the node has its peers' backends, drains, settings and tenants, and has
// asked the learned backends for their models. It returns at once for a node without --join, which
// can't know whether it has peers.
func (n *Node) awaitPeers(ctx context.Context) {
	if len(n.settings.Cluster.Join) == 0 {
		n.learner.sync.StartDeciding()
		return
	}
	ctx, cancel := context.WithTimeout(ctx, peersTimeout+decidingTime)
	defer cancel()
	pollUntil(ctx, peersTimeout, func() bool {
		_, hasRosters := n.peers.PeerFleets()
		return hasRosters && n.learner.sync.HasHeardPeers() && n.keys.HasHeardPeers()
	})
	n.learner.sync.StartDeciding()
	pollUntil(ctx, peersTimeout, n.learner.sync.IsCurrent)
	n.peers.ApplyPeers(ctx)
	if n.settings.LearnsBackends() {
		pollUntil(ctx, peersTimeout, n.pool.Ready)
	}
	// This ends awaitsSettings, so that the first clients don't get 503 for a later offer.
	pollUntil(ctx, peersTimeout, func() bool { return !n.learner.awaitsSettings.Load() || n.learner.endWaitForSettings() != isFetching })
}
