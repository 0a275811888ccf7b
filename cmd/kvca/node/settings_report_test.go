package node

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/proxy/tenant"
	"kvca/state/quota"
)

func TestStatusNamesAPeerThatMissedAChange(t *testing.T) {
	inVirtualCluster(t, func(t *testing.T, cluster virtualCluster) {
		keys := "tenants:\n  - name: team\n    weight: 3\n    keys: [{sha256: " + strings.Repeat("a", 64) + "}]\n"
		start := func(name string) (c *configured, changeConfig, changeKeys func()) {
			keysFile := simtest.WriteFile(t, "keys.yaml", keys)
			text := "learn_settings: false\ngroup_share: [next=10]\nkeys_file: " + keysFile + "\n"
			c = cluster.run(t, name, text)
			changeConfig = func() {
				c.write(t, strings.Replace(cluster.file(name, text), "next=10", "next=0", 1)+"policy: p2c\nmax_active: 8\n")
			}
			changeKeys = func() { overwrite(t, keysFile, strings.Replace(keys, "weight: 3", "weight: 1", 1)) }
			return c, changeConfig, changeKeys
		}
		a, changeConfigA, changeKeysA := start("a")
		b, changeConfigB, _ := start("b")
		a.awaitDifference(t, "")

		changeConfigA()
		a.awaitDifference(t, `group-share next=10, here next=0; max-active unset.*, here 8; policy cost, here p2c`)
		b.awaitDifference(t, `group-share next=0, here next=10; max-active 8, here unset; policy p2c, here cost`)

		changeConfigB()
		a.awaitDifference(t, "")

		changeKeysA()
		b.awaitDifference(t, `keys-file \w{8}, here \w{8}`)
	})
}

func TestRevokedKeyThatOneNodeKeepsIsAFindingOnBoth(t *testing.T) {
	inVirtualCluster(t, func(t *testing.T, cluster virtualCluster) {
		keysWith := func(digit string) string {
			return "tenants:\n  - name: team\n    keys: [{sha256: " + strings.Repeat(digit, 64) + ", note: key-" + digit + "}]\n"
		}
		keysA, keysB := simtest.WriteFile(t, "keys.yaml", keysWith("a")), simtest.WriteFile(t, "keys.yaml", keysWith("a"))
		a := cluster.run(t, "a", "keys_file: "+keysA+"\nqueue_wait: 60s\nalias: [x=m, y=m]\nbackend: [gpu=http://127.0.0.1:1]\n")
		b := cluster.run(t, "b", "keys_file: "+keysB+"\nqueue_wait: 1m\nalias: [y=m, x=m]\nlog_level: debug\n")

		overwrite(t, keysA, keysWith("b"))
		b.awaitDifference(t, "other keys")
		time.Sleep(differenceGrace)
		for n, want := range map[*configured]string{a: "b differs from a in: keys.", b: "a differs from b in: keys."} {
			awaitCondition(t, want, func() bool { return strings.Contains(getAdmin(n.Node, "/cluster/status").Body.String(), want) })
		}
		if text := getAdmin(b.Node, "/config").Body.String(); !strings.Contains(text, `"note":"key-a"`) || strings.Contains(text, "aaaaaaaa") {
			t.Errorf("b has %s in force, want the old key's note, and not its hash", text)
		}
		fingerprint := func(n *configured) string {
			return regexp.MustCompile(`"fingerprint":"\w{8}"`).FindString(getAdmin(n.Node, "/config").Body.String())
		}
		if fingerprint(a) == fingerprint(b) {
			t.Errorf("two different keys both show %q", fingerprint(a))
		}

		overwrite(t, keysB, keysWith("b"))
		awaitCondition(t, "equal fingerprints", func() bool { return fingerprint(a) == fingerprint(b) })
		awaitCondition(t, "the finding's end", func() bool {
			return !strings.Contains(getAdmin(a.Node, "/cluster/status").Body.String(), "nodes_differ")
		})
	})
}

func TestStatusNamesOtherBackendsAndAliases(t *testing.T) {
	inVirtualCluster(t, func(t *testing.T, cluster virtualCluster) {
		listed := simtest.WriteFile(t, "backends.yaml", "- {id: gpu, url: 'http://127.0.0.1:1', slots: 4}\n")
		a := cluster.run(t, "a", "alias: [best=m]\nbackend: [gpu=http://127.0.0.1:1]\n")
		cluster.run(t, "b", "discover: ['file:"+listed+"']\n")
		a.awaitDifference(t, "alias unset, here best=m; other backends")
		overwrite(t, listed, "- {id: gpu, url: 'http://127.0.0.1:1'}\n")
		a.awaitDifference(t, "alias unset, here best=m")
	})
}

func TestShortDifferenceIsNoFinding(t *testing.T) {
	var d differences
	now := time.Now()
	d.update(now, map[string][]string{"b": {"keys", "alias"}})
	d.update(now.Add(6*time.Second), map[string][]string{"b": {"alias"}})
	d.update(now.Add(differenceGrace), map[string][]string{"b": {"keys", "alias"}})
	if got := fmt.Sprint(d.list()); got != "map[b:[alias]]" {
		t.Errorf("got %s, want only the alias, which has differed all the time", got)
	}
}

// awaitDifference waits until the status text about the only peer's settings matches a pattern.
func (c *configured) awaitDifference(t *testing.T, pattern string) {
	t.Helper()
	want, got := regexp.MustCompile("^"+pattern+"$"), "no peer"
	for end := time.Now().Add(waitLimit); !want.MatchString(got); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("%s says %q, want %q", c.Name(), got, pattern)
		}
		for _, m := range c.peers.Status().Members {
			if m.Link == "up" {
				got = m.Differs
			}
		}
	}
}

func TestDigestOfTenantsIgnoresOrderAndSalts(t *testing.T) {
	a, b, salted := &tenant.Tenant{Name: "a"}, &tenant.Tenant{Name: "b"}, &tenant.Tenant{Name: "b", CacheSalt: "secret"}
	if one, other := tenant.DigestSettings([]*tenant.Tenant{a, b}), tenant.DigestSettings([]*tenant.Tenant{salted, a}); one != other {
		t.Errorf("the digests are %s and %s", one, other)
	}
}

func TestDigestOfTenantsCoversEachFieldButTheSalt(t *testing.T) {
	plain := tenant.DigestSettings([]*tenant.Tenant{{}})
	for field, changed := range simtest.WithEachFieldSet[tenant.Tenant](t) {
		if field != "CacheSalt" && tenant.DigestSettings([]*tenant.Tenant{changed}) == plain {
			t.Errorf("the digest omits %s, so status would not show that nodes differ in it", field)
		}
	}
}

func TestUnservedModelsInSettingsAreReported(t *testing.T) {
	s := standaloneSettings(t, map[string][]string{
		"alias": {"good=big", "bad=a"}, "fallback": {"big=b", "c=big"}, "model-policy": {"d=p2c"}, "cbr-out": {"trace", "e=trace"},
	})
	acme := &tenant.Tenant{Name: "acme", Models: []string{"big", "qwen*", "f"}, PerModel: map[string]quota.Limit{"f": {}, "g": {}}}
	got := findUnknownModels(s, []*tenant.Tenant{acme, {Name: "other"}}, func(model string) bool { return model == "big" })
	want := []string{
		`"a" in --alias`, `"b" in --fallback`, `"c" in --fallback`, `"d" in --model-policy`, `"e" in a --cbr-* setting`,
		`"f" in the tenant acme`, `"g" in the tenant acme`,
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestAliasIsReportedWhereOnlyARealModelNameWorks(t *testing.T) {
	s := standaloneSettings(t, map[string][]string{"alias": {"gpt=big"}, "model-policy": {"gpt=p2c"}})
	limits := map[string]quota.Limit{"gpt": {}}
	tenants := []*tenant.Tenant{
		{Name: "locked-out", Models: []string{"gpt"}},
		{Name: "both", Models: []string{"gpt", "big"}, PerModel: limits},
		{Name: "limited", PerModel: limits},
	}
	got := findUnknownModels(s, tenants, func(model string) bool { return model == "big" })
	want := []string{`the alias "gpt" in --model-policy`, `the alias "gpt" in the tenant locked-out`}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
