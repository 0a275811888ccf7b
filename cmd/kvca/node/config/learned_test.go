package config

import (
	"reflect"
	"slices"
	"strings"
	"testing"

	"kvca/cmd/kvca/test/simtest"
)

func TestEachOptionIsPerHostOrLearnedOrCompared(t *testing.T) {
	for _, o := range Options() {
		lists := 0
		for _, names := range [][]string{hostOptions, learnedOptions, comparedOptions} {
			if isAmong(names, o.Name) {
				lists++
			}
		}
		if lists != 1 {
			t.Errorf("--%s is in %d of hostOptions, learnedOptions and comparedOptions, want 1", o.Name, lists)
		}
		namesFile := strings.Contains(o.Placeholder, "FILE") || strings.Contains(o.Placeholder, "DIR") || o.setValue != nil
		if o.IsLearned() && (!o.Reloadable || namesFile) {
			t.Errorf("--%s is learned: want it reloadable, and without a file", o.Name)
		}
		if o.Reloadable && isAmong(comparedOptions, o.Name) && o.Name != "backend" && o.Name != "keys-file" {
			t.Errorf("--%s is reloadable: want it learned", o.Name)
		}
	}
}

// learnedExamples has a value other than the default for each learned option.
var learnedExamples = map[string][]string{
	"share-responses": {"true"}, "share-caches": {"true"}, "steering": {"refuse"}, "steering-field": {"x"}, "engine-priority": {"true"}, "trusted-proxy": {"10.0.0.0/8"},
	"allow-origin": {"*"}, "path": {"/generate"}, "path-prefix": {"/llm"}, "session-header": {"X-Chat"}, "session-wait": {"20s"},
	"client-timeout": {"10m"}, "max-active": {"auto"}, "time-per-token": {"80ms"}, "queue-size": {"7"}, "queue-bytes": {"2MiB"}, "queue-wait": {"9s"}, "policy": {"p2c"},
	"model-policy": {"m=random"}, "group-share": {"next=10"}, "alias": {"a=m", "b=m"}, "fallback": {"m=x", "m=y"}, "picker-fallbacks": {"2"},
	"same-vocabulary": {"m=x"}, "overflow": {"m"}, "tenant-header": {"X-Tenant"}, "user-header": {"X-User"},
	"kv-lease": {"8s"}, "drop-system-line": {"Time:"}, "cbr-out": {"o"}, "cbr-in": {"m=i"}, "cbr-behind": {"b"}, "cbr-order": {"m=tools-first"},
	"max-body-bytes": {"1MiB"}, "upload-idle": {"30m"}, "write-idle": {"3s"}, "stream-keepalive": {"4s"}, "stream-idle": {"5s"},
	"first-output-timeout": {"6s"}, "max-websockets": {"3"}, "websocket-idle": {"7s"}, "keep-stream-options": {"true"}, "cut-prompts": {"true"}, "reject-over-limit": {"true"},
}

func loadFlags(t *testing.T, flags ...map[string][]string) *Settings {
	t.Helper()
	all := map[string][]string{"debug-headers": {"true"}, "body-budget": {"64MiB"}, "node-name": {"gw"}}
	for _, more := range flags {
		for name, values := range more {
			all[name] = values
		}
	}
	s, err := Load(Sources{Flags: all})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// effectOf returns the settings without their origins, warnings, clock and random generator, so
// that they can be compared.
func effectOf(s *Settings) Settings {
	effect := *s
	effect.given, effect.origins, effect.learned, effect.Warnings = nil, nil, Learned{}, nil
	effect.Router.Now, effect.Router.Rand = nil, nil
	return effect
}

func TestLearnedValuesActLikeConfiguredOnesAndCanBeWithdrawn(t *testing.T) {
	for _, name := range learnedOptions {
		if learnedExamples[name] == nil {
			t.Errorf("--%s needs a value in learnedExamples", name)
		}
	}
	source, blank := loadFlags(t, learnedExamples), loadFlags(t)
	learned, err := blank.WithLearned(source.ForPeers())
	if err != nil || !reflect.DeepEqual(effectOf(learned), effectOf(source)) {
		t.Fatalf("error %v; learned\n%+v\nwant\n%+v", err, effectOf(learned), effectOf(source))
	}
	if offered := learned.ForPeers().Values; len(offered) > 0 {
		t.Errorf("it offers what it has learned as its own: %v", offered)
	}
	back, err := learned.WithLearned(blank.ForPeers())
	if err != nil || !reflect.DeepEqual(effectOf(back), effectOf(loadFlags(t))) {
		t.Errorf("error %v; after the source has dropped its values:\n%+v", err, effectOf(back))
	}
	if !reflect.DeepEqual(effectOf(blank), effectOf(loadFlags(t))) {
		t.Error("learning has changed the settings that were in force")
	}
}

func TestOwnValueWinsEvenIfItIsEmptyOrTheDefault(t *testing.T) {
	own, err := Load(Sources{File: simtest.WriteFile(t, "kvca.yaml", "alias: []\npolicy: cost\n")})
	if err != nil {
		t.Fatal(err)
	}
	s, err := own.WithLearned(Learned{Source: "gw-1", Values: learnedExamples})
	if err != nil || len(s.Proxy.Aliases) > 0 || s.Router.Policy != "cost" || s.Proxy.MaxSockets != 3 {
		t.Errorf("error %v, aliases %v, policy %s, %d WebSockets", err, s.Proxy.Aliases, s.Router.Policy, s.Proxy.MaxSockets)
	}
	if s.NeedsRestart("max-active") || !s.NeedsRestart("ttl") {
		t.Error("want a learned setting to change at its source, and another one by a restart")
	}
}

func TestPeerSetsNothingButLearnedOptions(t *testing.T) {
	values := map[string][]string{}
	for _, o := range Options() {
		if !o.IsLearned() {
			values[o.Name] = []string{"/no/such/file"}
		}
	}
	s, err := loadFlags(t).WithLearned(Learned{Source: "gw-1", Values: values})
	if err != nil || !reflect.DeepEqual(effectOf(s), effectOf(loadFlags(t))) {
		t.Errorf("error %v, settings %+v", err, effectOf(s))
	}
}

func TestUnknownOrWrongLearnedValuesAreRefused(t *testing.T) {
	for name, want := range map[string]string{
		"later-flag": `learned from gw-1: "later-flag" is not a setting in this release: upgrade this node`,
		"policy":     "learned from gw-1: policy: ",
	} {
		_, err := loadFlags(t).WithLearned(Learned{Source: "gw-1", Values: map[string][]string{name: {"x"}}})
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("error %v, want %q", err, want)
		}
	}
}

func TestSettingsAreLearnedByNodesThatStartWithoutBackends(t *testing.T) {
	backend := map[string][]string{"backend": {"http://10.0.0.1:8000"}}
	on, off := map[string][]string{"learn-settings": {"true"}}, map[string][]string{"learn-settings": {"false"}}
	reloaded, _ := loadFlags(t, backend).AfterReloadOf(loadFlags(t))
	var learns, differs []bool
	for _, s := range []*Settings{loadFlags(t), loadFlags(t, backend), loadFlags(t, backend, on), loadFlags(t, off), reloaded} {
		learns, differs = append(learns, s.LearnsSettings()), append(differs, s.MeansToDiffer())
	}
	if !slices.Equal(learns, []bool{true, false, true, false, true}) || !slices.Equal(differs, []bool{false, false, false, true, false}) {
		t.Errorf("they learn %v, and mean to differ %v", learns, differs)
	}
}
