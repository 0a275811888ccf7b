package finding

import (
	"testing"

	"kvca/proxy/backend"
	"kvca/proxy/tenant"
)

func TestEngineThatIgnoresSaltsIsFoundOnlyWithASaltedTenant(t *testing.T) {
	for _, c := range []struct {
		engine, salt, allowed string
		others, shareCaches   bool
		want                  int
	}{
		{engine: "llama.cpp", salt: "s", allowed: "m", others: true, want: 1},
		{engine: "ollama", salt: "s", allowed: "m", others: true, want: 1},
		{engine: "tgi", salt: "s", allowed: "m", others: true, want: 1},
		{engine: "tensorrt-llm", salt: "s", allowed: "m", others: true, want: 1},
		{engine: "llama-swap", salt: "s", allowed: "m", others: true, want: 1},
		{engine: "vllm", salt: "s", allowed: "m", others: true},
		{engine: "llama.cpp", salt: "s", allowed: "m"},
		{engine: "llama.cpp", salt: "s", allowed: "m", others: true, shareCaches: true, want: 1},
		{engine: "llama.cpp", allowed: "m", others: true, want: 1},
		{engine: "llama.cpp", allowed: "m", others: true, shareCaches: true},
		{engine: "llama.cpp", salt: "s", allowed: "other", others: true},
	} {
		tenants := []*tenant.Tenant{{Name: "acme", CacheSalt: c.salt, Models: []string{c.allowed}}}
		if c.others {
			tenants = append(tenants, &tenant.Tenant{Name: "globex"})
		}
		needsSalts := func(models []string) bool {
			return tenant.NewRoster(tenants).KeepsApartAt(models, c.shareCaches, (*tenant.Tenant).Allows)
		}
		found := Diagnose(&Fleet{NeedsSalts: needsSalts, Backends: []Backend{{Status: &backend.Status{ID: "a", Engine: c.engine, Models: []string{"m"}}}}})
		if len(found) != c.want || c.want > 0 && found[0].Kind != CacheSaltIgnored {
			t.Errorf("%+v: %+v", c, found)
		}
	}
}
