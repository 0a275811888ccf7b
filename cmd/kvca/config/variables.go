package config

import (
	"regexp"
	"slices"
	"strings"
)

// otherVariables are valid variables that are not options.
var otherVariables = []string{
	"KVCA_CONFIG", "KVCA_TOKEN_FILE", "KVCA_CA_FILE", "KVCA_NODE", "KVCA_NAME", "KVCA_ENGINE",
}

// kubernetesSuffix matches the suffixes of variables that Kubernetes creates for a service, such as
// KVCA_PORT.
var kubernetesSuffix = regexp.MustCompile(`_(SERVICE_HOST|SERVICE_PORT(_\w+)?|PORT(_\d+_(TCP|UDP|SCTP)(_(PROTO|PORT|ADDR))?)?)$`)

// WarnUnknownVariables adds a warning for each KVCA_* variable that has no effect. It never shows
// values.
func (s *Settings) WarnUnknownVariables(environ []string) {
	known := slices.Clone(otherVariables)
	for _, o := range Options() {
		known = append(known, o.variable())
	}
	for _, v := range environ {
		name, _, _ := strings.Cut(v, "=")
		if !strings.HasPrefix(name, "KVCA_") || slices.Contains(known, name) || kubernetesSuffix.MatchString(name) {
			continue
		}
		if near := suggest(name, known); near != "" {
			s.warn("the variable %s is not a setting and has no effect: want %s?", name, near)
			continue
		}
		s.warn("the variable %s is not a setting and has no effect: kvca serve --help lists them", name)
	}
}
