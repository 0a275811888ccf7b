package config

import (
	"slices"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/router"
)

func TestOptionListsContainOnlyExistingOptions(t *testing.T) {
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

func TestDefaultTTLIsComparedByItsValue(t *testing.T) {
	if got := loadFlags(t).ComparedWithPeers()["ttl"]; got != "24h0m0s" {
		t.Errorf("got %s, want 24h0m0s", got)
	}
}

func TestSessionWaitIsComparedAndLearnedByItsValue(t *testing.T) {
	for given, want := range map[string]struct {
		wait              time.Duration
		compared, offered string
	}{
		"":     {router.AutoSessionWait, "auto", ""},
		"Auto": {router.AutoSessionWait, "auto", ""},
		"0":    {0, "0s", "0"},
		"4m":   {4 * time.Minute, "4m0s", "4m"},
	} {
		s := loadFlags(t)
		if given != "" {
			s = loadFlags(t, map[string][]string{"session-wait": {given}})
		}
		more := s.MoreComparedWithPeers()
		compared, offered := more["session-wait"], strings.Join(s.ForPeers().Values["session-wait"], "")
		if s.Proxy.SessionWait != want.wait || compared != want.compared || offered != want.offered {
			t.Errorf("%q is %v, compared as %q and offered as %q: want %+v", given, s.Proxy.SessionWait, compared, offered, want)
		}
		if joined, err := loadFlags(t).WithLearned(s.ForPeers()); err != nil || joined.Proxy.SessionWait != want.wait {
			t.Errorf("%q is learned as %v, with the error %v", given, joined.Proxy.SessionWait, err)
		}
	}
}
