package wire

import (
	"slices"
	"testing"

	"kvca/state/ledger"
)

func TestMemoryKeepsItsFirstPrefixes(t *testing.T) {
	var prefixes ledger.Prefixes
	for n := range 2 * ledger.MaxPrefixes {
		r := NewReader(AppendMemory(nil, ledger.Memory{Prompts: 5, Prefixes: &prefixes}))
		got := r.Memory()
		if r.Bad() || r.Rest() > 0 || got.Prompts != 5 || !slices.Equal(got.Prefixes.All(), prefixes[:min(n, ledger.MaxPrefixes)]) {
			t.Errorf("with %d prefixes, got %+v and %v", n, got, got.Prefixes.All())
		}
		prefixes = append(prefixes, ledger.Prefix{Hash: uint64(n), Bytes: int64(1000 * n)})
	}
}

func TestModelsAreBounded(t *testing.T) {
	var models ledger.ModelLoads
	var sum *ledger.ModelLoads
	for n := range 2 * ledger.MaxModels {
		r, want := NewReader(AppendModels(nil, &models)), models[:min(n, ledger.MaxModels)]
		if got := r.Models(); r.Bad() || r.Rest() > 0 || !slices.Equal(got.All(), want) || !slices.Equal(sum.All(), want) {
			t.Errorf("with %d models, it reads %v, and the sum is %v", n, got, sum)
		}
		models = append(models, ledger.ModelLoad{Key: uint64(n), Requests: 2, ExtraSequences: int64(n)})
		sum = sum.Plus(models[n])
	}
}
