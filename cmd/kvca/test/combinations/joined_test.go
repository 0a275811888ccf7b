package combinations

import "kvca/cmd/kvca/node/config"

// joiningFeatures give only the first node a full configuration, and the others learn it. The
// checks stay the same, because clients must not notice which node serves them.
var joiningFeatures = []feature{
	{"joined-nodes", 1.5, func(s *scenario, d dice) {
		s.nodes = d.between(2, 3)
		s.settings["cluster-secret-file"] = s.file("cluster.secret", "a secret of these nodes, as long as one must be")
		delete(s.settings, "learn-backends")
		delete(s.settings, "learn-settings")
	}},
}

// keepOnlyHostsOwn removes every setting that a node learns from its peers.
func (s *scenario) keepOnlyHostsOwn(settings map[string]any) {
	for _, o := range config.Options() {
		// A node does not start if --body-budget is below its own --max-body-bytes.
		if o.IsLearned() && (o.Name != "max-body-bytes" || settings["body-budget"] == nil) {
			delete(settings, o.Name)
		}
	}
	delete(settings, "keys-file")
	if s.has("engine-key") { // engine keys are not shared between nodes, so each node lists the engines itself
		settings["learn-settings"] = true
		return
	}
	for _, option := range []string{"backend", "discover", "events"} {
		delete(settings, option)
	}
}
