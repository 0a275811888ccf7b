package config

import (
	"slices"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/router"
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

func TestSessionWaitAutoIsNothingNewToEarlierReleases(t *testing.T) {
	for given, want := range map[string]struct {
		wait              time.Duration
		compared, offered string
	}{
		"":     {router.AutoSessionWait, "0s true", ""},
		"Auto": {router.AutoSessionWait, "0s true", ""},
		"0":    {0, "0s false", "0"},
		"4m":   {4 * time.Minute, "4m0s ", "4m"},
	} {
		s := loadFlags(t)
		if given != "" {
			s = loadFlags(t, map[string][]string{"session-wait": {given}})
		}
		more := s.MoreComparedWithPeers()
		compared, offered := more["session-wait"]+" "+more["session-wait auto"], strings.Join(s.ForPeers().Values["session-wait"], "")
		if s.Proxy.SessionWait != want.wait || compared != want.compared || offered != want.offered {
			t.Errorf("%q is %v, compared as %q and offered as %q: want %+v", given, s.Proxy.SessionWait, compared, offered, want)
		}
		if joined, err := loadFlags(t).WithLearned(s.ForPeers()); err != nil || joined.Proxy.SessionWait != want.wait {
			t.Errorf("%q is learned as %v, with the error %v", given, joined.Proxy.SessionWait, err)
		}
	}
}
