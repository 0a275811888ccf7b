package node

import (
	"slices"
	"testing"

	"kvca/proxy/tenant"
)

func TestModelsThatSettingsNameAndNoBackendServesAreFound(t *testing.T) {
	s := standaloneSettings(t, map[string][]string{
		"alias": {"good=big", "bad=a"}, "fallback": {"big=b", "c=big"}, "model-policy": {"d=p2c"}, "cbr-out": {"trace", "e=trace"},
	})
	acme := &tenant.Tenant{Name: "acme", Models: []string{"big", "qwen*", "f"}, PerModel: map[string]tenant.Limits{"f": {}, "g": {}}}
	got := findUnknownModels(s, []*tenant.Tenant{acme, {Name: "other"}}, func(model string) bool { return model == "big" })
	want := []string{
		`"a" in --alias`, `"b" in --fallback`, `"c" in --fallback`, `"d" in --model-policy`, `"e" in a --cbr-* setting`,
		`"f" in the tenant acme`, `"g" in the tenant acme`,
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
