package config

import (
	"slices"
	"testing"

	"kvca/bench/simtest"
)

func TestListsOfOptionsThatAreNotComparedNameRealOnes(t *testing.T) {
	for _, name := range slices.Concat(hostOptions, learnedOptions, comparedOptions, comparedApart) {
		if !slices.ContainsFunc(Options(), func(o *Option) bool { return isAmong([]string{name}, o.Name) }) {
			t.Errorf("there is no option %s", name)
		}
	}
}

func TestOrderOfOneModelsFallbacksIsCompared(t *testing.T) {
	compared := func(fallbacks ...string) string {
		s, err := Load(Sources{Flags: map[string][]string{"fallback": fallbacks}})
		if err != nil {
			t.Fatal(err)
		}
		return s.MoreComparedWithPeers()["fallback"]
	}
	if one := compared("a=x", "a=y", "b=x"); one != compared("b=x", "a=x", "a=y") || one == compared("a=y", "a=x", "b=x") {
		t.Errorf("got %q: want the same for another order of the models, and not for another order of a's fallbacks", one)
	}
}

func TestOnlyWhatTheFileCanReloadNeedsNoRestart(t *testing.T) {
	withFile, err := Load(Sources{File: simtest.WriteFile(t, "kvca.yaml", "policy: p2c"), Flags: map[string][]string{"max-active": {"4"}}})
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]bool{"policy": false, "queue-wait": false, "max-active": true, "ttl": true, "served-model-name": false} {
		if withFile.NeedsRestart(name) != want {
			t.Errorf("--%s: want %t", name, want)
		}
	}
	if withoutFile, _ := defaultSettings(); !withoutFile.NeedsRestart("policy") {
		t.Error("a node without a file has nothing to reload")
	}
}

func TestDefaultTTLIsNoDifferenceToEarlierReleases(t *testing.T) {
	for want, flags := range map[string]map[string][]string{"10m0s 24h0m0s": nil, "24h0m0s 24h0m0s": {"ttl": {"24h"}}} {
		s, err := Load(Sources{Flags: flags})
		if err != nil {
			t.Fatal(err)
		}
		if got := s.ComparedWithPeers()["ttl"] + " " + s.MoreComparedWithPeers()["ttl"]; got != want {
			t.Errorf("with %v, earlier and later releases are told %s, want %s", flags, got, want)
		}
	}
}
