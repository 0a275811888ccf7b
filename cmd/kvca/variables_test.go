package main

import (
	"strings"
	"testing"
)

func TestMisspeltVariablesAreWarnedOf(t *testing.T) {
	s := newSettings()
	s.warnOfUnknownVariables([]string{
		"KVCA_BACKENDS=http://me:geheim@a:1", "KVCA_BACKEND=http://a:1", "KVCA_ANYTHING=x", "KVCA_CONFIG=x", "PATH=x",
		"KVCA_SERVICE_HOST=10.0.0.1", "KVCA_PORT=tcp://10.0.0.1:8080", "KVCA_ADMIN_PORT_8081_TCP_ADDR=10.0.0.1", "KVCA_SERVICE_PORT_HTTP=80",
	})
	if len(s.warnings) != 2 || !strings.Contains(s.warnings[0], "KVCA_BACKENDS is no setting and has no effect: want KVCA_BACKEND?") ||
		!strings.Contains(s.warnings[1], "KVCA_ANYTHING") || strings.Contains(s.warnings[0], "geheim") {
		t.Errorf("warnings %q", s.warnings)
	}
}

func TestAgentsVariablesAreKnown(t *testing.T) {
	s := newSettings()
	var environ []string
	for _, command := range newApp(nil, nil, nil).Commands {
		for _, f := range command.Flags {
			if f, ok := f.(interface{ GetEnvVars() []string }); ok {
				environ = append(environ, f.GetEnvVars()...)
			}
		}
	}
	if s.warnOfUnknownVariables(environ); len(environ) == 0 || len(s.warnings) > 0 {
		t.Errorf("of %q these are unknown: %q", environ, s.warnings)
	}
}
