package config

import (
	"slices"
	"strings"

	"kvca/proxy/backend"
	"kvca/proxy/discovery"
	"kvca/state"
)

// checkDiscoveryFiles warns of what is wrong in the files of --discover: their entries, their sizes and their groups.
// What another source brings, only a running node knows.
func (s *Settings) checkDiscoveryFiles() {
	var found []backend.Config
	allKnown := len(s.Discover) > 0
	for _, spec := range s.Discover {
		list, taken, err := discovery.ListFile(spec)
		if err != nil {
			s.warn("discover: no backends come from %s until this is fixed: %v", spec, err)
		}
		if taken < len(list) {
			s.warn("discover: %s lists %d backends, and a node takes only the first %d: divide them among several files", spec, len(list), taken)
		}
		found = append(found, list[:taken]...)
		allKnown = allKnown && err == nil && strings.HasPrefix(spec, "file:")
	}
	if n := len(s.Backends) + s.Simulate + len(found); len(found) > 0 && n > state.MaxSlots {
		s.warn("discover: the files bring the backends to %d: want at most %d, the limit of a node", n, state.MaxSlots)
	}
	if allKnown {
		s.warnGroupsWithoutBackend(slices.Concat(s.Backends, found))
	}
	listedGroups := make(map[string]bool) // finish has warned of these
	for _, b := range s.Backends {
		listedGroups[b.Group] = true
	}
	s.warnGroupsWithoutShare(slices.DeleteFunc(found, func(b backend.Config) bool { return listedGroups[b.Group] }))
}
