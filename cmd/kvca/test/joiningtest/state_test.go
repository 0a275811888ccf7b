package joiningtest

import (
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/node"
	"kvca/cmd/kvca/test/nodetest"
	"kvca/proxy/tenant"
)

// whyNoStart returns the error with which a node refuses to start, and checks that it does not
// change its state file.
func (k *keyed) whyNoStart(name string, own settings) string {
	k.t.Helper()
	before, _ := os.ReadFile(k.stateFile(name))
	n, err := nodetest.Open(node.NewOn, k.network.Host(name), k.configure(name, own), nil, nil)
	if err == nil {
		n.Close()
	}
	if after, _ := os.ReadFile(k.stateFile(name)); string(after) != string(before) {
		k.t.Errorf("the state file has become\n%s", after)
	}
	return fmt.Sprint(err)
}

func TestNodeDoesNotStartWithDamagedOrIncompleteState(t *testing.T) {
	inKeyed(t, 58, func(k *keyed) {
		own := k.saving("a", k.files("a", "good", "leaked"))
		a := k.startReady("a", own)
		a.revoke("leaked")
		a.kill()
		for key, value := range (settings{"cluster_name": "other", "cluster_secret_file": k.write("other", strings.Repeat("o", 32))}) {
			foreign := maps.Clone(own)
			foreign[key] = value
			k.wantIn("the error with another "+key, k.whyNoStart("a", foreign), "has the state of", "move the directory away")
		}

		text, _ := os.ReadFile(k.stateFile("a"))
		for _, length := range []int{0, len(text) / 2} {
			os.WriteFile(k.stateFile("a"), text[:length], 0o600)
			k.wantIn("the error", k.whyNoStart("a", k.saving("a", settings{"backend": k.engines})), k.stateFile("a"), "damaged", "backup")
		}
		os.Rename(k.stateFile("a"), k.stateFile("a")+".damaged")
		k.wantIn("the error", k.whyNoStart("a", own), "keys is missing")
		os.Remove(filepath.Join(k.states, "a", "cluster")) // the last release wrote none
		k.wantIn("the error", k.whyNoStart("a", own), "keys.damaged")

		os.WriteFile(k.stateFile("a"), text, 0o600)
		a = k.startReady("a", own)
		k.wantKeys("with the file repaired", "good")

		os.RemoveAll(filepath.Join(k.states, "a"))
		time.Sleep(15 * time.Second)
		a.kill()
		k.startReady("a", own)
		k.wantKeys("after the directory was deleted under a running node", "good")
	})
}

// The sample was written by a node named a at commit 21d869f9, with the default cluster name. Its
// keys file had the keys "good", "leaked", "removed" and "restored". Commands then created one key,
// revoked "leaked", and revoked and restored "restored". An edit deleted "removed".
func TestStateDirectoryOfTheLastReleaseLoadsCompletely(t *testing.T) {
	sample, err := os.ReadFile("testdata/state-0.14.0/keys")
	if err != nil {
		t.Fatal(err)
	}
	inKeyed(t, 61, func(k *keyed) {
		start := func(own settings, want string) *gateway {
			t.Helper()
			os.RemoveAll(filepath.Dir(k.stateFile("a")))
			os.MkdirAll(filepath.Dir(k.stateFile("a")), 0o700)
			os.WriteFile(k.stateFile("a"), sample, 0o600)
			a := k.startReady("a", k.saving("a", own))
			if got := a.acceptedOf("good", "leaked", "removed", "restored", "created", ""); got != want {
				t.Errorf("it accepts %q, want %q", got, want)
			}
			return a
		}
		a := start(settings{"backend": k.engines}, "good restored created")
		_, file := a.call(http.MethodGet, nodetest.AdminPort+"/keys-file", adminToken, nil)
		k.wantIn("the export", file, `models: ["m"]`, "weight: 2", `cache_salt: "pepper"`, `limits: {"concurrent":7}`, `note: "Ann"`)
		a.kill()

		a = start(k.files("a", "restored", "removed"), "restored created")
		if tenants := a.inForce().Tenants; len(tenants) != 1 || tenants[0].Weight != 1 || tenants[0].Limits.Concurrent != 0 {
			t.Errorf("after an edit during the upgrade, the tenants are %+v", tenants)
		}
	})
}

func TestAnExportRepairsAFileAndMovesTheKeys(t *testing.T) {
	inKeyed(t, 62, func(k *keyed) {
		a := k.startReady("a", k.saving("a", k.files("a", "good", "leaked")))
		b := k.startReady("b", k.files("b", "team"))
		a.create("main", "new")
		a.revoke("leaked")
		_, file := b.call(http.MethodGet, nodetest.AdminPort+"/keys-file", adminToken, nil)
		k.write("akeys.yaml", file)
		path := k.write("bkeys.yaml", file)
		time.Sleep(2 * time.Minute)
		k.wantKeys("with the export as the file", "good new team")
		a.wantWell()

		k.killAll()
		k.startReady("c", settings{"backend": k.engines, "keys_file": path})
		k.wantKeys("in a new cluster", "good new team")
	})
}

func TestCommandSelectsAKeyByItsUniqueNote(t *testing.T) {
	inKeyed(t, 63, func(k *keyed) {
		a := k.startReady("a", k.saving("a", k.files("a", "good")))
		_, created, _ := a.create("main", "new")
		a.create("main", "team")
		byNote := nodetest.AdminPort + "/keys/" + tenant.Hash("Ann")
		_, text := a.call(http.MethodDelete, byNote, adminToken, nil)
		k.wantIn("the error", text, "ambiguous_key", created.Fingerprint)
		a.admin(http.MethodDelete, "/keys/"+created.Fingerprint, nil)
		a.admin(http.MethodDelete, "/keys/Ann", nil)
		k.wantKeys("after a revocation by the note", "good")

		var revoked node.KeyList
		if a.admin(http.MethodGet, "/keys?revoked=true", &revoked); len(revoked.Keys) != 2 || revoked.Keys[0].Note != "Ann" {
			t.Errorf("the revoked keys are %+v", revoked.Keys)
		}
		a.admin(http.MethodPost, "/keys/"+created.Fingerprint+"/restore", nil)
		a.call(http.MethodPost, byNote+"/restore", adminToken, nil)
		k.wantKeys("after both restorations", "good new team")
	})
}

func TestExpiredKeysLeaveRoomForNewOnes(t *testing.T) {
	inKeyed(t, 64, func(k *keyed) {
		keys := make([]string, tenant.MaxKeys-1)
		for i := range keys {
			keys[i] = fmt.Sprint("key", i)
		}
		a := k.startReady("a", k.saving("a", k.files("a", keys...)))
		body := fmt.Sprintf(`{"tenant":"main","expires":%q}`, time.Now().Add(time.Minute).Format(time.RFC3339))
		a.call(http.MethodPost, nodetest.AdminPort+"/keys", adminToken, strings.NewReader(body))
		_, _, text := a.create("main", "new")
		k.wantIn("the error", text, "too_many_keys")
		time.Sleep(time.Minute)
		var list node.KeyList
		status, _, _ := a.create("main", "new")
		if a.admin(http.MethodGet, "/keys", &list); status != http.StatusCreated || len(list.Keys) != tenant.MaxKeys {
			t.Errorf("beside an expired key: status %d, and %d keys", status, len(list.Keys))
		}
	})
}

func TestDrainsSurviveARestartOfAllNodes(t *testing.T) {
	for name, alone := range map[string]settings{"cluster": {}, "alone": {"gossip": "off", "link": nil, "join": nil, "cluster_secret_file": nil, "insecure_cluster": nil}} {
		t.Run(name, func(t *testing.T) {
			inKeyed(t, 65, func(k *keyed) {
				own := k.saving("a", settings{"backend": k.engines})
				maps.Copy(own, alone)
				a := k.startReady("a", own)
				for _, step := range []struct{ command, health string }{{"drain", "draining"}, {"undrain", "healthy"}} {
					a.admin(http.MethodPost, "/backends/e1/"+step.command, nil)
					time.Sleep(time.Second)
					a.kill()
					a = k.startReady("a", own)
					if got := a.status().Backends[0].Health; got != step.health {
						t.Errorf("after %s and a restart, the backend is %s", step.command, got)
					}
				}
			})
		})
	}
}
