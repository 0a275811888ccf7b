package tenant

import (
	"net/http"
	"reflect"
	"strings"
	"testing"

	"kvca/cmd/kvca/test/simtest"
	"kvca/state/keyring"
)

func newShared(secret string, onFile func(*keyring.File)) *Directory {
	d := NewDirectory(nil)
	d.Share([]byte(secret), onFile)
	return d
}

// contentsOf returns what a directory from Open passes to the keyring.
func contentsOf(file *Directory) (c keyring.Contents) {
	newShared("x", func(f *keyring.File) { c = f.Contents }).SwitchTo(file)
	return c
}

func TestImportedTenantsEqualTheExportedOnes(t *testing.T) {
	source, err := Open(simtest.WriteFile(t, "keys.yaml", `
anonymous: {models: [small], per_model: {small: {}}}
tenants:
- name: acme
  keys:
  - {hash: "`+Hash("one")+`", expires: 9999-12-31, note: "für \"Ann\" <a@b>"}
  - {hash: "`+Hash("two")+`", expires: "2999-01-31T18:00:00.5+01:00"}
  models: [large, "small*"]
  cache_salt_file: `+simtest.WriteFile(t, "salt", "pepper\n")+`
  class: 0
  time_per_token: 80500us
  queue_wait: 90s
  client_timeout: 10m
  priority: 100
  weight: 2.5
  reserved_percent: 12.5
  trusted: true
  limits: {requests_per_second: 0.0001, tokens_per_second: 1000000000, concurrent: 1000000, burst: 2s, cached_token_weight: 0}
  per_model: {large: {concurrent: 2, cached_token_weight: 0.1}}
  per_user: {requests_per_second: 2, tokens_per_second: 500, concurrent: 2, burst: 1m, cached_token_weight: 0.5}
- name: keyless
`), nil)
	if err != nil || source.HasFaults() {
		t.Fatal(err, source.FaultLines())
	}
	acme := reflect.ValueOf(*source.Roster().Named("acme"))
	for _, field := range reflect.VisibleFields(acme.Type()) {
		if field.IsExported() && field.Name != "Class" && acme.FieldByIndex(field.Index).IsZero() {
			t.Errorf("the example lacks %s, so the test can't tell whether peers get it", field.Name)
		}
	}
	peer := newShared("x", nil)
	if err := peer.Use(contentsOf(source)); err != nil {
		t.Fatal(err)
	}
	secret := []byte("x")
	if !reflect.DeepEqual(peer.Tenants(), source.Tenants()) || peer.Digests(secret) != source.Digests(secret) {
		t.Errorf("exported\n%+v\nimported\n%+v", source.Describe(nil), peer.Describe(nil))
	}
	moved, err := Open(simtest.WriteFile(t, "export.yaml", string(peer.ExportFile(""))), nil)
	if err != nil || moved.HasFaults() || !reflect.DeepEqual(moved.Describe(secret), source.Describe(secret)) || moved.Digests(secret) != source.Digests(secret) {
		t.Errorf("the exported file has other tenants or keys: %v\n%s", err, peer.ExportFile(""))
	}
	if found, err := peer.Find(http.Header{}); err != nil || found.Name != "anonymous" || peer.Reload() != nil {
		t.Errorf("without a key: %v, %v", found, err)
	}
}

// The keyring stores the exported text, so a different text for the same tenant would look like an
// edit.
func TestExportKeepsItsFieldsAndTheirOrder(t *testing.T) {
	d, err := Open(simtest.WriteFile(t, "keys.yaml", `
tenants:
- name: acme
  keys: [{hash: "`+Hash("one")+`", note: Ann}]
  models: [large]
  cache_salt_file: `+simtest.WriteFile(t, "salt", "pepper\n")+`
  class: 0
  time_per_token: 80ms
  queue_wait: 9s
  weight: 2
  reserved_percent: 10
  priority: 100
  trusted: true
  limits: {concurrent: 4}
  per_model: {large: {concurrent: 2}}
- {name: keyless, class: 0}
`), nil)
	if err != nil || d.HasFaults() {
		t.Fatal(err, d.FaultLines())
	}
	c := contentsOf(d)
	want := `{"name":"acme","models":["large"],"cache_salt":"UQjKfAD3MK/1oB5C3HGibsHJX4qmFNx2Vg02BsJVbk8j6w","class":0,"time_per_token":"80ms","queue_wait":"9s",` +
		`"weight":2,"reserved_percent":10,"priority":100,"trusted":true,"limits":{"concurrent":4},"per_model":{"large":{"concurrent":2}}}`
	if c.Tenants["acme"] != want || c.Keys[Hash("one")] != `{"tenant":"acme","note":"Ann"}` {
		t.Errorf("the keyring gets %+v", c)
	}
	rekeyed := newShared("another hash key", nil)
	if err := rekeyed.Use(c); err != nil || rekeyed.Roster().Named("acme").CacheSalt == "" {
		t.Errorf("under another hash key the tenant loses its salt: %v", err)
	}
}

func TestImportRefusesOnlyTheTenantsThatItDoesNotUnderstand(t *testing.T) {
	salt := simtest.WriteFile(t, "salt", "pepper\n")
	for fields, want := range map[string]string{
		`"networks":["10.0.0.0/8"]`:        "odd.networks: unknown field",
		`"limits":{"dollars":5}`:           "odd.limits.dollars: unknown field",
		`"cache_salt_file":"` + salt + `"`: "odd.cache_salt_file: unknown field",
		`"weight":-1`:                      "odd.weight",
	} {
		d := newShared("x", nil)
		err := d.Use(keyring.Contents{
			Tenants: map[string]string{"odd": `{"name":"odd",` + fields + `}`, "plain": `{"name":"plain"}`},
			Keys:    map[string]string{Hash("odd"): `{"tenant":"odd"}`, Hash("plain"): `{"tenant":"plain"}`},
		})
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Fatalf("%s: error %v, want %q", fields, err, want)
		}
		_, oddErr := d.Find(http.Header{"Api-Key": {"odd"}})
		if _, plainErr := d.Find(http.Header{"Api-Key": {"plain"}}); oddErr == nil || plainErr != nil {
			t.Errorf("%s: its key gets %v, and another tenant's %v", fields, oddErr, plainErr)
		}
	}
}

func TestUseLeavesOutOnlyWhatItCannotRead(t *testing.T) {
	d := newShared("x", nil)
	err := d.Use(keyring.Contents{
		Tenants: map[string]string{"a": `{"name":"a","reserved_percent":60}`, "b": `{"name":"b","reserved_percent":60}`, "later": `{"name":"later","networks":[]}`},
		Keys: map[string]string{
			Hash("k1"): `{"tenant":"b"}`, Hash("k2"): `{"tenant":"later"}`, Hash("k3"): `{"tenant":"a","from":"2030-01-01"}`, Hash("k4"): `{"tenant":"removed"}`,
		},
	})
	if got := servedKeys(d); got != "k1" || d.Roster().Named("a").ReservedPercent != 60 || d.Roster().Named("b").ReservedPercent != 0 {
		t.Errorf("serves %q, with the tenants %+v", got, d.Describe(nil))
	}
	for _, want := range []string{"later.networks", `"from"`, "the tenant b has no reserve"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("the error lacks %q: %v", want, err)
		}
	}
}

func FuzzImport(f *testing.F) {
	f.Add(`{"name":"a","limits":{"concurrent":2},"reserved_percent":60}`)
	f.Fuzz(func(t *testing.T, value string) {
		sh := newShared("x", nil).shared
		if tenant, err := sh.tenantOf(value); err == nil && tenant != nil {
			if _, err := sh.tenantOf(sh.valueOf(tenant)); err != nil {
				t.Errorf("its own export is refused: %v", err)
			}
		}
	})
}

func TestConflictingSettingsFromTwoNodesLockNobodyOut(t *testing.T) {
	d := newShared("x", nil)
	err := d.Use(keyring.Contents{Tenants: map[string]string{"a": `{"name":"a","models":["m"],"per_model":{"other":{"concurrent":1}},"limits":{"burst":"5s"}}`}})
	if got, want := string(d.ExportFile("")), "tenants:\n- name: \"a\"\n  models: [\"m\"]\n"; err != nil || got != want {
		t.Errorf("the error is %v, and the export\n%s", err, got)
	}
}
