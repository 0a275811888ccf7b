package node

import (
	"slices"
	"testing"

	"kvca/proxy/tenant"
)

func TestModelsOfTheKeysFileThatNoBackendHasAreFound(t *testing.T) {
	got := unknownModels([]*tenant.Tenant{
		{Name: "acme", Models: []string{"big", "qwen*", "smal"}, PerModel: map[string]tenant.Limits{"big": {}, "bigg": {}}},
		{Name: "other"},
	}, func(model string) bool { return model == "big" })
	if want := []string{`acme: "bigg"`, `acme: "smal"`}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
