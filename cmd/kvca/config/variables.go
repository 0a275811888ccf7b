package config

import (
	"regexp"
	"slices"
	"strings"
)

// otherVariables are those that other commands than serve read, and --config.
var otherVariables = []string{
	"KVCA_CONFIG", "KVCA_TOKEN_FILE", "KVCA_CA_FILE", "KVCA_NODE", "KVCA_NAME", "KVCA_ENGINE",
}

// ofService is what Kubernetes adds to a service's name for the variables that it gives pods:
// for a service kvca they begin as ours.
var ofService = regexp.MustCompile(`_(SERVICE_HOST|SERVICE_PORT(_\w+)?|PORT(_\d+_(TCP|UDP|SCTP)(_(PROTO|PORT|ADDR))?)?)$`)

// WarnUnknownVariables tells of variables that look like settings and are none, since they
// have no effect. Their values are not shown.
func (s *Settings) WarnUnknownVariables(environ []string) {
	known := slices.Clone(otherVariables)
	for _, o := range Options() {
		known = append(known, o.variable())
	}
	for _, v := range environ {
		name, _, _ := strings.Cut(v, "=")
		if !strings.HasPrefix(name, "KVCA_") || slices.Contains(known, name) || ofService.MatchString(name) {
			continue
		}
		if near := nearest(name, known); near != "" {
			s.warn("the variable %s is no setting and has no effect: want %s?", name, near)
			continue
		}
		s.warn("the variable %s is no setting and has no effect: kvca serve --help lists them", name)
	}
}
