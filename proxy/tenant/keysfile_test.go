package tenant

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"pgregory.net/rapid"

	"kvca/cmd/kvca/test/simtest/longtest"
)

// withKeys replaces the placeholders for the keys k1 to k4 and anon in text with their hashes.
func withKeys(text string) string {
	for i := range 4 {
		name := fmt.Sprint("k", i+1)
		text = strings.ReplaceAll(text, "$"+name, Hash(name))
	}
	return text
}

// served returns the tenant and the allowed models for each of the keys k1 to k4, and for a request
// without a key.
func served(d *Directory) string {
	var all []string
	for _, name := range []string{"k1", "k2", "k3", "k4", ""} {
		h := http.Header{}
		if name != "" {
			h.Set("X-Api-Key", name)
		}
		if t, err := d.Find(h); err == nil {
			all = append(all, strings.TrimSpace(fmt.Sprintf("%s=%s%v", name, t.Name, t.Models)))
		}
	}
	return strings.Join(all, " ")
}

func TestFaultyEntriesAreRefusedAloneAtReload(t *testing.T) {
	const acme = "- {name: acme, models: [a], keys: [$k1, $k2]}\n"
	const beta = "- {name: beta, models: [b], keys: [$k3]}\n"
	const before = "tenants:\n" + acme + beta
	for _, c := range []struct{ name, before, after, want, fault string }{
		{"a stolen key is gone though another tenant is faulty", before, "tenants:\n- {name: acme, models: [a], keys: [$k1]}\n- {name: beta, class: 99, keys: [$k3]}\n", "k1=acme[a] k3=beta[b]", "keys.yaml:3: class"},
		{"a stolen key is gone though its own tenant is faulty", before, "tenants:\n- {name: acme, models: [a], weight: x, keys: [$k1]}\n" + beta, "k1=acme[a] k3=beta[b]", "weight"},
		{"a tenant is gone though another one is faulty", before, "tenants:\n- {name: acme, class: 99, keys: [$k1, $k2]}\n", "k1=acme[a] k2=acme[a]", "class"},
		{"a new key of a faulty tenant counts", before, "tenants:\n- {name: acme, class: 99, keys: [$k1, $k4]}\n" + beta, "k1=acme[a] k3=beta[b] k4=acme[a]", "class"},
		{"a new tenant that is faulty is not served", before, before + "- {name: new, class: 99, keys: [$k4]}\n", "k1=acme[a] k2=acme[a] k3=beta[b]", "class"},
		{"a fault in models widens nothing", before, "tenants:\n- {name: acme, models: [a, b*c], keys: [$k1, $k2]}\n- {name: beta, models: , keys: [$k3]}\n", "k1=acme[a] k2=acme[a] k3=beta[b]", "b*c"},
		{"a misspelt models widens nothing", before, "tenants:\n- {name: acme, model: [a], keys: [$k1, $k2]}\n" + beta, "k1=acme[a] k2=acme[a] k3=beta[b]", "model: unknown field"},
		{"a faulty line of a key leaves the others", before, "tenants:\n- {name: acme, models: [a, c], keys: [$k1, sha256:12]}\n" + beta, "k1=acme[a c] k3=beta[b]", "has 2 characters"},
		{"a key whose expiry is faulty keeps what it had", before, "tenants:\n- {name: acme, models: [a], keys: [{hash: $k1, expires: soon}, {hash: $k4, expires: soon}]}\n" + beta, "k1=acme[a] k3=beta[b]", "expires"},
		{"a faulty key still ends sooner", before, "tenants:\n- {name: acme, models: [a], keys: [$k1, {hash: $k2, expires: 2001-01-31, nite: x}]}\n" + beta, "k1=acme[a] k3=beta[b]", "unknown field"},
		{"a note names no key", before, "tenants:\n- {name: acme, models: [a], keys: [{hash: $k1, note: $k2, expires: soon}]}\n" + beta, "k1=acme[a] k3=beta[b]", "expires"},
		{"a mapping in place of a list", before, "tenants:\n- name: acme\n  models: [a]\n  keys: {hash: $k1}\n" + beta, "k1=acme[a] k3=beta[b]", "want a list of hashes"},
		{"a key is moved to a faulty tenant", before, "tenants:\n- {name: acme, models: [a], keys: [$k1]}\n- {name: beta, class: 99, keys: [$k2, $k3]}\n", "k1=acme[a] k2=beta[b] k3=beta[b]", "class"},
		{"a key is moved to a new tenant that is faulty", before, "tenants:\n- {name: acme, models: [a], keys: [$k1]}\n" + beta + "- {name: new, class: 99, keys: [$k2]}\n", "k1=acme[a] k3=beta[b]", "class"},
		{"a key is moved from a faulty tenant", before, "tenants:\n- {name: acme, class: 99, keys: [$k1]}\n- {name: beta, models: [b], keys: [$k2, $k3]}\n", "k1=acme[a] k2=beta[b] k3=beta[b]", "class"},
		{"a key of two tenants stays with the one that had it", before, "tenants:\n- {name: beta, models: [b], keys: [$k1, $k3]}\n" + acme, "k1=acme[a] k2=acme[a] k3=beta[b]", "is already the key on line 2"},
		{"a new key of two tenants is nobody's", before, "tenants:\n- {name: acme, models: [a], keys: [$k1, $k4]}\n- {name: beta, models: [b], keys: [$k3, $k4]}\n", "k1=acme[a] k3=beta[b]", "is already the key on line 2"},
		{"a copied tenant with its old name changes nothing", before, "tenants:\n- {name: acme, keys: [$k4]}\n" + acme + beta, "k1=acme[a] k2=acme[a] k3=beta[b]", `"acme" is already the tenant on line 2`},
		{"a tenant whose name became faulty", before, "tenants:\n- {name: acme corp, keys: [$k1, $k4]}\n" + beta, "k1=acme[a] k3=beta[b]", `"acme corp" is not a valid name`},
		{"a key below a faulty name whose tenant is elsewhere", before, "tenants:\n- {name: acme, models: [a], keys: [$k1]}\n- {name: ac me, keys: [$k2]}\n" + beta, "k1=acme[a] k3=beta[b]", `"ac me" is not a valid name`},
		{"an unreadable salt", before, "tenants:\n- {name: acme, cache_salt_file: none, keys: [$k1]}\n- {name: new, cache_salt_file: none, keys: [$k4]}\n" + beta, "k1=acme[a] k3=beta[b]", "can't be read"},
		{"limits with nothing below them", before, "tenants:\n- name: acme\n  limits:\n  keys: [$k1]\n" + beta, "k1=acme[a] k3=beta[b]", "limits: has nothing below it"},
		{"a key of the file that is not known", before, "version: 2\ntenants:\n" + beta, "k3=beta[b]", "version: unknown field"},
		{"two lists of tenants", before, "tenants:\n" + acme + "tenants:\n" + beta, "k1=acme[a] k2=acme[a] k3=beta[b]", "is already on line 1"},

		{"a bare anonymous opens nothing", before, before + "anonymous:\n", "k1=acme[a] k2=acme[a] k3=beta[b]", "write `anonymous: {}`"},
		{"a bare anonymous keeps its limits", "anonymous: {models: [s]}\n" + before, "anonymous:\n" + before, "k1=acme[a] k2=acme[a] k3=beta[b] =anonymous[s]", "write `anonymous: {}`"},
		{"a misspelt anonymous", "anonymous: {models: [s]}\n" + before, "anonymus: {}\n" + before, "k1=acme[a] k2=acme[a] k3=beta[b] =anonymous[s]", "unknown field"},
		{"anonymous is gone though a tenant is faulty", "anonymous: {models: [s]}\n" + before, "tenants:\n- {name: acme, class: 99, keys: [$k1]}\n", "k1=acme[a]", "class"},
		{"anonymous takes a tenant's name", before, before + "anonymous: {name: acme}\n", "k1=acme[a] k2=acme[a] k3=beta[b]", `"acme" is already the tenant`},
		{"a tenant takes the name of anonymous", "anonymous: {name: guests, models: [s]}\n" + before, "anonymous: {name: guests, models: [s]}\n" + before + "- {name: guests, keys: [$k4]}\n", "k1=acme[a] k2=acme[a] k3=beta[b] =guests[s]", `"guests" is already the tenant`},

		{"no tenant at all, on purpose", before, "tenants: []", "", ""},
		{"no tenant at all, by a misspelt list", before, "anonymous: {models: [s]}\ntenant:\n" + acme + beta, "k1=acme[a] k2=acme[a] k3=beta[b]", "tenant: unknown field"},
		{"nothing but faults", before, "tenants: [acme, beta]", "k1=acme[a] k2=acme[a] k3=beta[b]", "want a mapping"},
		{"an empty file", before, "", "k1=acme[a] k2=acme[a] k3=beta[b]", "there is no tenant"},
		{"a file of comments", before, "# tenants:\n", "k1=acme[a] k2=acme[a] k3=beta[b]", "there is no tenant"},
		{"a bare list of tenants", before, "tenants:\n", "k1=acme[a] k2=acme[a] k3=beta[b]", "there is no tenant"},
		{"null", before, "null", "k1=acme[a] k2=acme[a] k3=beta[b]", "there is no tenant"},
		{"a list", before, "- acme\n", "k1=acme[a] k2=acme[a] k3=beta[b]", "is a list: want a mapping"},
		{"a mapping of tenants", before, "tenants: {acme: {keys: [$k1, $k3, $k4]}}\n", "k1=acme[a] k3=beta[b]", "want a list of tenants"},
		{"half a file", before, before[:len(before)-6], "k1=acme[a] k2=acme[a] k3=beta[b]", "invalid YAML"},
	} {
		t.Run(c.name, func(t *testing.T) {
			d, log := openLogged(t, withKeys(c.before))
			log.take()
			rewrite(t, d.path, withKeys(c.after))
			err := d.Reload()
			text := log.take()
			if err != nil {
				text = "level=ERROR " + err.Error()
			}
			if got := served(d); got != c.want {
				t.Errorf("serves %s\nwant   %s", got, c.want)
			}
			faulty := c.fault != ""
			if strings.Contains(text, "level=ERROR") != faulty || !strings.Contains(strings.ReplaceAll(text, `\"`, `"`), c.fault) {
				t.Errorf("want the fault %q in:\n%s", c.fault, text)
			}
			if faulty && strings.Contains(text, "nothing changed") {
				t.Errorf("the log calls an edited file unchanged:\n%s", text)
			}
			for result, want := range map[string]bool{"ok": !faulty, "error": faulty, "failed": faulty} {
				if got := testutil.ToFloat64(d.metrics.reloads.WithLabelValues(result)); (got == 1) != want {
					t.Errorf("%s is counted %v times", result, got)
				}
			}
		})
	}
}

func TestFaultyEntriesDoNotStopTheStart(t *testing.T) {
	d, log := openLogged(t, withKeys("tenants:\n- {name: acme, models: [a], keys: [$k1]}\n- {name: beta, class: 99, keys: [$k2]}\n- {name: acme, keys: [$k3]}\nanonymous:\n"))
	if got := served(d); got != "k1=acme[a]" {
		t.Errorf("serves %s", got)
	}
	text := log.take()
	for _, want := range []string{"level=ERROR", "keys.yaml:3: class", "keys.yaml:4: name", "keys.yaml:5: anonymous"} {
		if !strings.Contains(text, want) {
			t.Errorf("no %s in %s", want, text)
		}
	}
	for _, text := range []string{"", "tenants: []", "tenants: [", "tenants:\n- {name: beta, class: 99, keys: [" + someHash(1) + "]}\n"} {
		path := filepath.Join(t.TempDir(), "keys.yaml")
		rewrite(t, path, text)
		if _, err := Open(path, nil); err == nil {
			t.Errorf("%q is served", text)
		}
	}
}

// A key that was removed from the file must stop working, even if the file now exceeds its limits.
func TestRemovedKeyEndsInAFileWithTooManyKeys(t *testing.T) {
	longtest.SkipIfShort(t)
	file := func(first, n int) string {
		var b strings.Builder
		b.WriteString("tenants:\n- name: acme\n  keys:\n")
		for i := first; i < first+n; i++ {
			b.WriteString("  - " + someHash(i) + "\n")
		}
		return b.String()
	}
	d, log := openLogged(t, file(0, maxKeys-1))
	log.take()
	rewrite(t, d.path, file(1, maxKeys+2)+"- name: last\n")
	if err := d.Reload(); err != nil {
		t.Fatal(err)
	}
	for i, want := range map[int]bool{0: false, 1: true, maxKeys: true, maxKeys + 1: false, maxKeys + 2: false} {
		if d.has(fmt.Sprint("test key ", i)) != want {
			t.Errorf("key %d: want %v", i, want)
		}
	}
	if text := log.take(); strings.Count(text, "more than 10000 keys") != 2 || len(d.Tenants()) != 2 {
		t.Errorf("%d tenants, logged %s", len(d.Tenants()), text)
	}
}

func TestKeysFileNearItsLimitsIsWarnedOfOnce(t *testing.T) {
	longtest.SkipIfShort(t)
	file := func(tenants int) string {
		var b strings.Builder
		b.WriteString("anonymous: {models: [a]}\ntenants:\n")
		for i := range tenants {
			fmt.Fprintf(&b, "- {name: t%d}\n", i)
		}
		return b.String()
	}
	d, log := openLogged(t, file(3900))
	log.take()
	for i, want := range []int{1, 0, 0, 1} {
		rewrite(t, d.path, file([]int{4100, 4200, 3000, 4001}[i]))
		if err := d.Reload(); err != nil {
			t.Fatal(err)
		}
		if text := log.take(); strings.Count(text, "near its size limit") != want || want > 0 && !strings.Contains(text, "of=tenants has=4") {
			t.Errorf("reload %d: want %d warnings in %s", i, want, text)
		}
	}
}

func TestServingEveryoneWithoutALimitIsWarnedOf(t *testing.T) {
	for text, want := range map[string]bool{
		"anonymous: {}": true, `anonymous: {models: ["*"]}`: true, "anonymous: {class: 9}": true,
		"anonymous: {models: [a]}": false, "anonymous: {limits: {concurrent: 1}}": false,
	} {
		d, log := openLogged(t, text)
		if got := log.take(); strings.Contains(got, "level=WARN msg=\"anyone may use every model") != want || served(d) == "" {
			t.Errorf("%s: serves %q, logged %s", text, served(d), got)
		}
	}
}

// Whatever errors a file has, no key works that the file does not list, and no tenant may use more
// than the old or the new file allows.
func TestFaultsNeverGiveMoreThanTheOldOrTheNewFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "keys.yaml")
	rapid.Check(t, func(t *rapid.T) {
		var before *snapshot
		allowed := make(map[string]bool) // tenant and model pairs from any file so far
		for step := range 3 {
			text := "tenants:\n"
			listed := make(map[string]bool)
			for range rapid.IntRange(1, 4).Draw(t, "tenants") {
				name, model := rapid.SampledFrom([]string{"a", "b", "c", "c d"}).Draw(t, "name"), rapid.SampledFrom([]string{"m", "n"}).Draw(t, "model")
				keys := rapid.SliceOfNDistinct(rapid.SampledFrom([]string{"k1", "k2", "k3"}), 0, 3, rapid.ID).Draw(t, "keys")
				fault := rapid.SampledFrom([]string{"", "", "class: 99, ", "x: 1, ", "limits: , "}).Draw(t, "fault")
				text += fmt.Sprintf("- {name: %s, %smodels: [%s], keys: [%s]}\n", name, fault, model, strings.Join(keys, ", "))
				allowed[name+model] = true
				for _, k := range keys {
					listed[k] = true
				}
			}
			for i := range 3 {
				name := fmt.Sprint("k", i+1)
				text = strings.ReplaceAll(text, name, Hash(name))
			}
			r := readText(path, []byte(text))
			s := r.merge(before)
			if s == nil {
				continue
			}
			names := make(map[string]bool)
			for _, u := range s.tenants {
				if names[u.Name] || len(u.Models) != 1 || !allowed[u.Name+u.Models[0]] {
					t.Fatalf("step %d: got %+v of\n%s", step, *u, text)
				}
				names[u.Name] = true
			}
			for _, name := range []string{"k1", "k2", "k3"} {
				if k := s.keys[digestOf(name)]; k != nil && (!listed[name] || !names[k.tenant.Name]) {
					t.Fatalf("step %d: %s is %s's in\n%s", step, name, k.tenant.Name, text)
				}
			}
			before = s
		}
	})
}

func TestRepairedSaltFileIsLoaded(t *testing.T) {
	d, _ := openLogged(t, withKeys("tenants:\n- {name: acme, cache_salt: old, keys: [$k1]}\n"))
	rewrite(t, d.path, withKeys("tenants:\n- {name: acme, cache_salt_file: salt, keys: [$k1]}\n"))
	if err := d.Reload(); err != nil || d.Tenants()[0].CacheSalt != "old" {
		t.Fatalf("got %v, %q", err, d.Tenants()[0].CacheSalt)
	}
	if err := os.WriteFile(filepath.Join(filepath.Dir(d.path), "salt"), []byte("new\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if !d.changed() {
		t.Error("the salt's file is not looked at")
	}
	if err := d.Reload(); err != nil || d.Tenants()[0].CacheSalt != "new" {
		t.Errorf("got %v, %q", err, d.Tenants()[0].CacheSalt)
	}
}
