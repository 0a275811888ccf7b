package main

import (
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"kvca/cmd/kvca/test/simtest"
	"kvca/proxy/tenant"
)

// tenantOfKey returns the tenant to which a keys file with the given entry maps the key.
func tenantOfKey(t *testing.T, entry, key string) *tenant.Tenant {
	t.Helper()
	d, err := tenant.Open(simtest.WriteFile(t, "keys.yaml", "tenants:\n- name: acme\n  keys:\n  "+entry+"\n"), nil)
	if err != nil {
		t.Fatal(err)
	}
	found, err := d.Find(http.Header{"Authorization": {"Bearer " + key}})
	if err != nil {
		t.Fatal(err)
	}
	return found.Tenant
}

func TestNewKeyAndItsEntryFitTogether(t *testing.T) {
	for _, args := range [][]string{{"key"}, {"key", "--note", `Ada's "laptop": # 1`}} {
		out, errs, code := kvca(t, "", args...)
		key, entry, ok := strings.Cut(strings.TrimSuffix(out, "\n"), "\n")
		if code != 0 || errs != "" || !ok || strings.Contains(entry, key) {
			t.Fatalf("%v: code %d, output %q, errors %q", args, code, out, errs)
		}
		if found := tenantOfKey(t, entry, key); found.Name != "acme" {
			t.Errorf("%v: the key is %q's", args, found.Name)
		}
	}
}

func TestNewKeysDiffer(t *testing.T) {
	one, _, _ := kvca(t, "", "key")
	two, _, _ := kvca(t, "", "key")
	if one == two {
		t.Errorf("both are %q", one)
	}
}

func TestGivenKeyIsHashedAndNotShown(t *testing.T) {
	const key = "sk-0123456789abcdefghij"
	for _, in := range []string{key, key + "\n", key + "\r\n", key + "\nmore"} {
		out, errs, code := kvca(t, in, "key", "--hash", "--note", "theirs")
		if code != 0 || errs != "" || strings.Contains(out, key) || strings.Count(out, "\n") != 1 {
			t.Fatalf("%q: code %d, output %q, errors %q", in, code, out, errs)
		}
		tenantOfKey(t, out, key)
	}
}

func TestKeyRejectsInvalidInput(t *testing.T) {
	long := strings.Repeat("k", tenant.MaxKeyBytes+1)
	for in, want := range map[string]string{"": "0 bytes", "\n": "0 bytes", "two words of a key here": "space", "kléé": "ASCII", "${ACME_KEY}": "name of a variable", long: "want 1 to 256"} {
		out, errs, code := kvca(t, in, "key", "--hash")
		if code != 1 || out != "" || !strings.Contains(errs, want) || in != "" && in != "\n" && strings.Contains(errs, in) {
			t.Errorf("%.20q: code %d, output %q, errors %q", in, code, out, errs)
		}
	}
	if out, errs, code := kvca(t, "", "key", "--note", "two\nlines"); code != 1 || out != "" || !strings.Contains(errs, "--note") {
		t.Errorf("code %d, output %q, errors %q", code, out, errs)
	}
	if _, errs, code := kvca(t, "", "key", "sk-secret"); code != 1 || !strings.Contains(errs, "standard input") || strings.Contains(errs, "sk-secret") {
		t.Errorf("code %d, errors %q", code, errs)
	}
}

func TestShortKeyIsHashedWithAWarning(t *testing.T) {
	out, errs, code := kvca(t, "sk-1234\n", "key", "--hash")
	if code != 0 || out != `- "`+tenant.Hash("sk-1234")+"\"\n" || !strings.Contains(errs, "warning: a key of 7 characters") || strings.Contains(errs, "sk-1234") {
		t.Errorf("code %d, output %q, errors %q", code, out, errs)
	}
}

func TestKeyAddsTenantsToAFileAndPrintsOnlyTheKey(t *testing.T) {
	file := filepath.Join(t.TempDir(), "keys.yaml")
	made, _, _ := kvca(t, "", "key", "--keys-file", file, "--tenant", "chat", "--class", "0", "--note", "Ada's: #1")
	kvca(t, "an-existing-key", "key", "--keys-file", file, "--tenant", "batch", "--hash")
	tenants, err := tenant.Open(file, nil)
	if err != nil {
		t.Fatal(err)
	}
	for key, class := range map[string]int{strings.TrimSpace(made): 0, "an-existing-key": 5} {
		if found, err := tenants.Find(http.Header{"X-Api-Key": {key}}); err != nil || found.Class != class {
			t.Errorf("got %+v and %v, want the class %d", found, err, class)
		}
	}
	if out, _, code := kvca(t, "", "key", "--tenant", "chat"); code != 1 || out != "" {
		t.Errorf("without a file: code %d, output %q", code, out)
	}
}

func TestKeyPrintsTheEntryIfItCannotEditTheFile(t *testing.T) {
	file := simtest.WriteFile(t, "keys.yaml", `{"tenants": [{"name": "chat"}]}`)
	out, errs, code := kvca(t, "", "key", "--keys-file", file, "--tenant", "chat")
	entry := keyEntry(tenant.Hash(strings.TrimSpace(out)), "")
	if code != 1 || !strings.Contains(errs, "not plain YAML") || !strings.Contains(errs, entry) {
		t.Errorf("code %d, output %q, errors %q", code, out, errs)
	}
}

func TestKeySaysWhenItCreatesATenant(t *testing.T) {
	const created = "with all models and no limits"
	for name, want := range map[string]struct{ isCreated, isSimilar bool }{"devs": {}, "finance": {true, false}, "dev": {true, true}} {
		file := simtest.WriteFile(t, "keys.yaml", "tenants:\n- name: devs\n  models: [small]\n")
		_, errs, code := kvca(t, "", "key", "--keys-file", file, "--tenant", name)
		if code != 0 || strings.Contains(errs, created) != want.isCreated || strings.Contains(errs, "did you mean devs?") != want.isSimilar {
			t.Errorf("%s: code %d, messages %q", name, code, errs)
		}
	}
}
