package tenant

import (
	"bytes"
	"net/http"
	"reflect"
	"strings"
	"testing"

	"kvca/cmd/kvca/test/simtest"
)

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
	imported, refused, err := Import(source.Export(), "gw-1", nil)
	if refused != nil || err != nil {
		t.Fatal(refused, err)
	}
	secret := []byte("x")
	if !reflect.DeepEqual(imported.Tenants(), source.Tenants()) || imported.Digests(secret) != source.Digests(secret) || !bytes.Equal(imported.Export(), source.Export()) {
		t.Errorf("exported\n%s\nimported\n%s", source.Export(), imported.Export())
	}
	if found, err := imported.Find(http.Header{}); err != nil || found.Name != "anonymous" || imported.Reload() != nil {
		t.Errorf("without a key: %v, %v", found, err)
	}
}

// Nodes of earlier releases read these members, and tell exports apart by a digest of their bytes.
func TestExportKeepsItsMembersAndTheirOrder(t *testing.T) {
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
	want := `{"tenants":[{"name":"acme","keys":[{"hash":"` + Hash("one") + `","note":"Ann"}],"models":["large"],"cache_salt":"pepper",` +
		`"class":0,"time_per_token":"80ms","queue_wait":"9s","weight":2,"reserved_percent":10,"priority":100,"trusted":true,` +
		`"limits":{"concurrent":4},"per_model":{"large":{"concurrent":2}}},{"name":"keyless","class":0,"weight":1}]}`
	if got := string(d.Export()); got != want {
		t.Errorf("exported\n%s\nwant\n%s", got, want)
	}
}

func TestImportRefusesOnlyTheTenantsThatItDoesNotUnderstand(t *testing.T) {
	salt := simtest.WriteFile(t, "salt", "pepper\n")
	key := func(name, more string) string { return `"keys":[{"hash":"` + Hash(name) + `"` + more + `}]` }
	for fields, want := range map[string]string{
		key("odd", "") + `,"networks":["10.0.0.0/8"]`:        "odd.networks: no such key",
		key("odd", "") + `,"limits":{"dollars":5}`:           "odd.limits.dollars: no such key",
		key("odd", "") + `,"cache_salt_file":"` + salt + `"`: "odd.cache_salt_file: no such key",
		key("odd", "") + `,"weight":-1`:                      "odd.weight",
		key("odd", `,"from":"2030-01-01"`):                   "odd.keys: no such key",
	} {
		d, refused, err := Import([]byte(`{"tenants":[{"name":"odd",`+fields+`},{"name":"plain",`+key("plain", "")+`}]}`), "gw-1", nil)
		if err != nil || refused == nil || !strings.Contains(refused.Error(), "the tenants of gw-1: "+want) {
			t.Fatalf("%s: refused %v, error %v, want %q", fields, refused, err, want)
		}
		_, oddErr := d.Find(http.Header{"Api-Key": {"odd"}})
		if _, plainErr := d.Find(http.Header{"Api-Key": {"plain"}}); oddErr == nil || plainErr != nil {
			t.Errorf("%s: its key gets %v, and another tenant's %v", fields, oddErr, plainErr)
		}
	}
}

func TestImportWithoutAGoodTenantRefusesEveryKey(t *testing.T) {
	for _, text := range []string{`{"tenants":[]}`, `{"tenants":[null,3],"anonymous":{"later":true}}`} {
		d, _, err := Import([]byte(text), "gw-1", nil)
		if err != nil {
			t.Fatal(err)
		}
		if found, err := d.Find(http.Header{}); err == nil {
			t.Errorf("%s serves a client without a key as %+v", text, found)
		}
	}
}

func TestImportRefusesWhatIsNoListOfTenants(t *testing.T) {
	for _, text := range []string{``, `[]`, `{}`, `{"tenants":{}}`, `{"tenants":[],"deny":["10.0.0.0/8"]}`} {
		if d, _, err := Import([]byte(text), "gw-1", nil); d != nil || err == nil {
			t.Errorf("%q is taken", text)
		}
	}
}

func FuzzImport(f *testing.F) {
	f.Add(`{"tenants":[{"name":"a","keys":[{"hash":"` + Hash("a") + `"}],"limits":{"concurrent":2},"reserved_percent":60}],"anonymous":{"name":"a"}}`)
	f.Fuzz(func(t *testing.T, text string) {
		d, _, err := Import([]byte(text), "gw-1", nil)
		if err != nil {
			return
		}
		if _, refused, err := Import(d.Export(), "gw-2", nil); refused != nil || err != nil {
			t.Errorf("its own export is refused: %v, %v", refused, err)
		}
	})
}
