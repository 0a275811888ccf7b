package config

import (
	"strings"
	"testing"
)

func TestMisspeltVariablesAreWarnedOf(t *testing.T) {
	s := newSettings()
	s.WarnUnknownVariables([]string{
		"KVCA_BACKENDS=http://me:geheim@a:1", "KVCA_BACKEND=http://a:1", "KVCA_ANYTHING=x", "KVCA_CONFIG=x", "PATH=x",
		"KVCA_SERVICE_HOST=10.0.0.1", "KVCA_PORT=tcp://10.0.0.1:8080", "KVCA_ADMIN_PORT_8081_TCP_ADDR=10.0.0.1", "KVCA_SERVICE_PORT_HTTP=80",
	})
	if len(s.Warnings) != 2 || !strings.Contains(s.Warnings[0], "KVCA_BACKENDS is not a setting and has no effect: want KVCA_BACKEND?") ||
		!strings.Contains(s.Warnings[1], "KVCA_ANYTHING") || strings.Contains(s.Warnings[0], "geheim") {
		t.Errorf("warnings %q", s.Warnings)
	}
}
