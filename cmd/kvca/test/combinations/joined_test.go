package combinations

import "kvca/cmd/kvca/node/config"

// joiningFeatures leave the files to the first node. The checks are the same, since no client may tell which node has served it.
var joiningFeatures = []feature{
	{"joined-nodes", 1.5, func(s *scenario, d dice) {
		s.nodes = d.between(2, 3)
		s.settings["cluster-secret-file"] = s.file("cluster.secret", "a secret of these nodes, as long as one must be")
		delete(s.settings, "learn-backends")
		delete(s.settings, "learn-settings")
	}},
}

// keepOnlyHostsOwn takes all out of a node's settings that it learns from its peers.
func (s *scenario) keepOnlyHostsOwn(settings map[string]any) {
	for _, o := range config.Options() {
		// A node does not start with a budget below its own bound of a body.
		if o.IsLearned() && (o.Name != "max-body-bytes" || settings["body-budget"] == nil) {
			delete(settings, o.Name)
		}
	}
	delete(settings, "keys-file")
	if s.has("engine-key") { // the key stays on its host, so each node lists the engines
		settings["learn-settings"] = true
		return
	}
	for _, option := range []string{"backend", "discover", "events"} {
		delete(settings, option)
	}
}
