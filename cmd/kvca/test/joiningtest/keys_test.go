package joiningtest

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/node"
	"kvca/cmd/kvca/test/nodetest"
)

// keyed is a cluster whose nodes have keys files or state directories. All keys belong to the tenant main.
type keyed struct {
	*world
	engines []settings
	states  string
}

func inKeyed(t *testing.T, seed uint64, test func(*keyed)) {
	states := t.TempDir()
	inWorld(t, seed, func(w *world) { test(&keyed{world: w, engines: w.engines("e1"), states: states}) })
}

func (k *keyed) writeKeys(name string, weight int, keys ...string) string {
	hashes := []string{}
	for _, key := range keys {
		hashes = append(hashes, nodetest.KeyHash(key))
	}
	return k.write(name+"keys.yaml", settings{"tenants": []settings{{"name": "main", "weight": weight, "cache_salt": "pepper", "keys": hashes}}})
}

func (k *keyed) files(name string, keys ...string) settings {
	return settings{"backend": k.engines, "keys_file": k.writeKeys(name, 1, keys...)}
}

func (k *keyed) stateFile(name string) string { return filepath.Join(k.states, name, "keys") }

func (k *keyed) saving(name string, own settings) settings {
	own["state_dir"] = filepath.Dir(k.stateFile(name))
	return own
}

func (k *keyed) edit(name string, keys ...string) {
	k.writeKeys(name, 1, keys...)
	time.Sleep(editTime)
}

func (k *keyed) killAll() {
	for _, g := range k.running() {
		g.kill()
	}
}

func (g *gateway) acceptedOf(keys ...string) string {
	return strings.Join(slices.DeleteFunc(slices.Clone(keys), func(key string) bool { return !g.accepts(key) }), " ")
}

// wantKeys checks which keys all running nodes accept.
func (k *keyed) wantKeys(when, want string) {
	k.t.Helper()
	time.Sleep(time.Second)
	for _, g := range k.running() {
		if got := g.acceptedOf("good", "leaked", "new", "team", ""); got != want {
			k.t.Errorf("%s, %s accepts %q, want %q", when, g.name, got, want)
		}
	}
}

func (g *gateway) create(tenant, key string) (status int, change node.KeyChange, text string) {
	body := fmt.Sprintf(`{"tenant":%q,"hash":%q,"note":"Ann"}`, tenant, nodetest.KeyHash(key))
	status, text = g.call(http.MethodPost, nodetest.AdminPort+"/keys", adminToken, strings.NewReader(body))
	_ = json.Unmarshal([]byte(text), &change)
	return status, change, text
}

func (g *gateway) revoke(key string) (status int, change node.KeyChange) {
	status, text := g.call(http.MethodDelete, nodetest.AdminPort+"/keys/"+nodetest.KeyHash(key), adminToken, nil)
	_ = json.Unmarshal([]byte(text), &change)
	return status, change
}

func TestAnEditOnAnyNodeChangesOnlyItsEntries(t *testing.T) {
	inKeyed(t, 50, func(k *keyed) {
		a := k.startReady("a", k.files("a", "good", "leaked"))
		k.startReady("b", k.files("b", "good", "leaked"))
		k.startReady("c", nil)
		k.edit("b", "good")
		k.edit("a", "good", "leaked", "new")
		k.wantKeys("after edits on two nodes", "good new")
		k.writeKeys("b", 3, "good")
		time.Sleep(editTime)
		if tenants := a.inForce().Tenants; tenants[0].Weight != 3 {
			t.Errorf("after an edit of the weight on b, a has %+v", tenants)
		}
		k.edit("b", "good", "leaked")
		k.wantKeys("after an edit has put the key back", "good leaked new")
		time.Sleep(2 * time.Minute)
		a.wantWell()
	})
}

func TestStartingANodeNeverRestoresARevokedKey(t *testing.T) {
	inKeyed(t, 51, func(k *keyed) {
		a := k.startReady("a", k.files("a", "good", "leaked"))
		c := k.startReady("c", nil)
		k.edit("a", "good")
		a.kill()
		a = k.start("a", k.files("a", "good", "leaked"))
		a.wantChat("leaked", "m", 401) // its very first request
		time.Sleep(quietTime)
		k.wantIn("the finding", c.finding("keys_not_in_force"), "On a,", "lists keys that don't work")

		a.kill()
		k.startReady("b", k.files("b", "leaked", "team"))
		time.Sleep(time.Minute)
		k.wantKeys("after a new host has started with a revoked key", "good team")
		k.wantIn("the finding", c.finding("keys_not_in_force"), "On b,", "lacks keys that still work", "kvca key export")
	})
}

func TestJoiningNodeDoesNotEnableAnonymousAccess(t *testing.T) {
	inKeyed(t, 60, func(k *keyed) {
		k.startReady("a", k.files("a", "good"))
		own := k.files("b")
		k.write("bkeys.yaml", settings{"anonymous": settings{}, "tenants": []settings{{"name": "team", "keys": []string{nodetest.KeyHash("team")}}}})
		k.start("b", own).wantChat("", "m", 401)
		k.wantKeys("beside a node with anonymous", "good team")
		if _, file := k.nodes["a"].call(http.MethodGet, nodetest.AdminPort+"/keys-file", adminToken, nil); strings.Contains(file, "anonymous") {
			t.Errorf("the export is\n%s", file)
		}
	})
}

func TestOldFileDoesNotEnableAnonymousAccess(t *testing.T) {
	inKeyed(t, 52, func(k *keyed) {
		file := k.files("a")
		open := settings{"anonymous": settings{}, "tenants": []settings{{"name": "main", "keys": []string{nodetest.KeyHash("good")}}}}
		k.write("akeys.yaml", open)
		a := k.startReady("a", file)
		k.startReady("c", nil)
		k.wantKeys("while it is open", "good ")
		k.edit("a", "good")
		a.kill()
		k.write("akeys.yaml", open)
		k.startReady("a", file)
		k.wantKeys("after a start with the open file", "good")
	})
}

func TestAFileThatWasEditedWhileItsNodeWasDownCounts(t *testing.T) {
	inKeyed(t, 53, func(k *keyed) {
		a := k.startReady("a", k.files("a", "good", "leaked", "team"))
		k.startReady("c", nil)
		a.kill()
		a = k.startReady("a", k.files("a", "good", "team", "new"))
		k.wantKeys("after its restart", "good new team")
		a.kill()
		k.startReady("a", k.files("a", "good", "team"))
		k.wantKeys("after a return to an earlier file", "good team")
	})
}

func TestAFaultyFileAtAStartLocksOutNoKey(t *testing.T) {
	inKeyed(t, 54, func(k *keyed) {
		file := k.files("a", "good", "leaked", "team")
		a := k.startReady("a", file)
		k.startReady("c", nil)
		a.kill()
		expired := settings{"hash": nodetest.KeyHash("team"), "expires": "1999-01-01"}
		k.write("akeys.yaml", settings{"tenants": []settings{
			{"name": "main", "wieght": 1, "keys": []any{nodetest.KeyHash("good"), expired}}, {"name": "other", "keys": []string{nodetest.KeyHash("new")}},
		}})
		k.startReady("a", file)
		k.wantKeys("with a typo in the tenant", "good new")
	})
}

func TestANodeThatDiffersOnPurposeKeepsItsOwnKeysAndItsRevocations(t *testing.T) {
	inKeyed(t, 55, func(k *keyed) {
		a := k.startReady("a", k.saving("a", k.files("a", "good", "leaked", "new")))
		b := k.startReady("b", k.saving("b", settings{}))
		a.revoke("new")
		b.kill() // its state directory has the cluster's keys
		own := k.saving("b", k.files("b", "team", "leaked", "new"))
		own["learn_settings"] = false
		b = k.startReady("b", own)
		if _, change := a.revoke("leaked"); !slices.Equal(change.Separate, []string{"b"}) {
			t.Errorf("the revocation reports %+v", change)
		}
		if atA, atB := a.acceptedOf("good", "leaked", "team"), b.acceptedOf("good", "leaked", "new", "team"); atA != "good" || atB != "leaked team" {
			t.Errorf("a accepts %q, and b %q", atA, atB)
		}
	})
}

func TestCommandsWorkAtAnyNodeAndSurviveTheDeathOfAll(t *testing.T) {
	for _, first := range []string{"a", "c"} {
		t.Run(first, func(t *testing.T) {
			inKeyed(t, 56, func(k *keyed) {
				own := map[string]settings{"a": k.saving("a", k.files("a", "good", "leaked")), "b": nil, "c": k.saving("c", settings{})}
				for _, name := range []string{"a", "b", "c"} {
					k.startReady(name, own[name])
				}
				b := k.nodes["b"]
				status, created, _ := b.create("main", "new")
				_, revoked := b.revoke("leaked")
				if status != 201 || fmt.Sprint(created.Confirmation, revoked.Confirmation) != "{[a b c] [a c] [] []} {[a b c] [a c] [] []}" {
					t.Errorf("created %d %+v, revoked %+v", status, created, revoked)
				}
				k.wantIn("the log", b.log.String(), "key created", "key="+created.Fingerprint, "key revoked")
				k.wantIn("a peer's log", k.nodes["a"].log.String(), "removed_keys="+revoked.Fingerprint)
				k.killAll()
				k.start(first, own[first])
				time.Sleep(3 * time.Second)
				k.wantKeys("alone after all have died", "good new")

				text, _ := os.ReadFile(k.stateFile("a"))
				info, _ := os.Stat(k.stateFile("a"))
				if strings.Contains(string(text), "pepper") || strings.Contains(string(text), nodetest.Key("new")) || info.Mode().Perm() != 0o600 {
					t.Errorf("the state file has the mode %v:\n%s", info.Mode(), text)
				}
			})
		})
	}
}

func TestCreateRefusesWhatWouldNotWorkOrLast(t *testing.T) {
	inKeyed(t, 57, func(k *keyed) {
		wantRefusal := func(g *gateway, tenant, key string, parts ...string) {
			t.Helper()
			_, _, text := g.create(tenant, key)
			k.wantIn("the refusal", text, parts...)
		}
		a := k.startReady("a", k.files("a", "good", "leaked"))
		wantRefusal(a, "main", "new", "key_not_saved", "--state-dir")
		if status, _ := a.revoke("leaked"); status != http.StatusConflict || a.accepts("leaked") {
			t.Errorf("a revocation that no node can save gets %d, and the key works: %t", status, a.accepts("leaked"))
		}
		os.WriteFile(filepath.Join(k.states, "c"), nil, 0o600) // a file where the state directory should be
		c := k.startReady("c", k.saving("c", settings{}))
		wantRefusal(a, "main", "new", "key_not_saved")
		k.wantIn("the finding", c.finding("state_fault"), "On c,", "can't be written")
		os.Remove(filepath.Join(k.states, "c"))
		time.Sleep(2 * time.Second)
		wantRefusal(a, "mian", "new", "tenant_not_found", "Similar names: main")
		a.revoke("leaked")
		wantRefusal(a, "main", "leaked", "key_exists")
		k.wantKeys("after all refusals", "good")
		if status, _, text := a.create("main", "new"); status != 201 || c.finding("state_fault") != "" {
			t.Errorf("once the directory can be written: %d %s", status, text)
		}

		a.admin(http.MethodPost, "/keys/"+nodetest.KeyHash("leaked")+"/restore", nil)
		k.wantKeys("after a restoration", "good leaked new")
		a.revoke("leaked")

		k.startReady("b", k.saving("b", settings{}))
		k.network.Partition([]string{"c"})
		if _, change := a.revoke("new"); !slices.Equal(change.Unconfirmed, []string{"c"}) {
			t.Errorf("beside a node that is cut off: %+v", change)
		}
		k.network.Heal()
		time.Sleep(30 * time.Second)
		k.wantKeys("after the partition", "good")
	})
}

func TestIdleKeysCauseNoTraffic(t *testing.T) {
	bytesIn := func(count int) (bytes float64) {
		inKeyed(t, 59, func(k *keyed) {
			keys := make([]string, count)
			for i := range keys {
				keys[i] = fmt.Sprint("key", i)
			}
			k.startReady("a", k.files("a", keys...))
			c := k.startReady("c", nil)
			c.wantChat(keys[count-1], "m", 200)
			time.Sleep(quietTime)
			before := c.linkBytes()
			time.Sleep(time.Minute)
			bytes = c.linkBytes() - before
		})
		return bytes
	}
	// The block map's digests have 33 kB each, and come at random times. One transfer of these keys has 2 MB.
	if few, many := bytesIn(1), bytesIn(10_000); few == 0 || many > few+200_000 {
		t.Errorf("in a minute a link carries %v bytes with one key, and %v with 10,000", few, many)
	}
}

func (g *gateway) linkBytes() (sum float64) {
	_, text := g.call(http.MethodGet, nodetest.AdminPort+"/metrics", adminToken, nil)
	for line := range strings.Lines(text) {
		var bytes float64
		if fields := strings.Fields(line); strings.HasPrefix(line, "kvca_link_received_bytes_total") {
			fmt.Sscan(fields[len(fields)-1], &bytes)
		}
		sum += bytes
	}
	return sum
}
