package config

import (
	"testing"

	"kvca/bench/simtest"
)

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
