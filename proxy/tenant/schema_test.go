package tenant

import (
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/state/quota"
)

// someHash returns the hash of a key whose value does not matter to the test.
func someHash(n int) string { return Hash(fmt.Sprint("test key ", n)) }

// read parses text as a keys file in an empty directory.
func read(t *testing.T, text string) (*snapshot, error) {
	t.Helper()
	return parse(filepath.Join(t.TempDir(), "keys.yaml"), text)
}

// parse parses a keys file as at startup.
func parse(path, text string) (*snapshot, error) {
	r := readText(path, []byte(text))
	s := r.merge(nil)
	return s, r.err()
}

func mustRead(t *testing.T, text string) *snapshot {
	t.Helper()
	s, err := read(t, text)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func TestFileSetsEveryFieldOfATenant(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "salt"), []byte(" from a file\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	r := readText(filepath.Join(dir, "keys.yaml"), []byte(`
# who comes without a key
anonymous:
  models: [small]
  class: 9
  limits: {requests_per_second: 0.5, burst: 10s}
tenants:
  - name: acme
    keys:
      - `+someHash(1)+`
      - {hash: `+someHash(2)+`, expires: 2027-01-31, note: "Ada's laptop"}
      - hash: "`+someHash(3)+`"
        expires: 2027-01-31T18:00:00+01:00
    models: [llama-3, "qwen*"]
    cache_salt_file: salt
    class: 0
    priority: 100
    weight: 2.5
    trusted: true
    limits:
      requests_per_second: 10
      tokens_per_second: 20000
      concurrent: 32
      burst: 2s
    per_model:
      llama-3: {concurrent: 4}
      qwen3: {tokens_per_second: 100}
  - name: plain
    cache_salt: in the file
    keys: [`+someHash(4)+`]
`))
	s := r.merge(nil)
	if err := r.err(); err != nil {
		t.Fatal(err)
	}
	acme := &Tenant{
		Name: "acme", Models: []string{"llama-3", "qwen*"}, CacheSalt: "from a file", Class: 0, Priority: 100, Weight: 2.5, Trusted: true,
		Limits:   quota.Limit{Requests: 10, Tokens: 20000, Concurrent: 32, Burst: 2 * time.Second},
		PerModel: map[string]quota.Limit{"llama-3": {Concurrent: 4}, "qwen3": {Tokens: 100, Burst: time.Second}},
	}
	plain := &Tenant{Name: "plain", CacheSalt: "in the file", Class: 5, Weight: 1}
	anonymous := &Tenant{Name: "anonymous", Models: []string{"small"}, Class: 9, Weight: 1, Limits: quota.Limit{Requests: 0.5, Burst: 10 * time.Second}}
	if want := []*Tenant{acme, plain, anonymous}; !reflect.DeepEqual(s.tenants, want) {
		t.Errorf("got %+v, %+v, %+v", *s.tenants[0], *s.tenants[1], *s.tenants[2])
	}
	if s.anonymous != s.tenants[2] || !s.salted || len(r.files) != 2 || len(s.keys) != 4 {
		t.Errorf("anonymous %v, salted %v, files %q, %d keys", s.anonymous, s.salted, r.files, len(s.keys))
	}
	for n, want := range map[int]string{1: "0001-01-01T00:00:00Z", 2: "2027-02-01T00:00:00Z", 3: "2027-01-31T17:00:00Z"} {
		k := s.keys[digestOf(fmt.Sprint("test key ", n))]
		if k == nil || k.tenant != s.tenants[0] || k.expires.UTC().Format(time.RFC3339) != want {
			t.Errorf("key %d: got %+v, want it to expire at %s", n, k, want)
		}
	}
}

func TestHashMayUseEachYAMLStyle(t *testing.T) {
	hash := someHash(1)
	for _, text := range []string{
		"tenants:\n- name: a\n  keys:\n  - " + hash,
		"tenants:\n- name: a\n  keys:\n  - \"" + hash + "\" # whose",
		"tenants:\n- name: a\n  keys: [" + hash + "]",
		"tenants: [{name: a, keys: [" + hash + "]}]",
		"tenants: [{name: a, keys: ['" + hash + "']}]",
		"tenants: [{name: a, keys: [{hash: " + hash + "}]}]",
		"tenants:\n- name: a\n  keys:\n  - hash: " + hash + "\n    note: n",
		"tenants:\n- name: a\n  keys:\n  - hash: >-\n      " + hash,
		`{"tenants": [{"name": "a", "keys": ["` + hash + `"]}]}`,
		"tenants:\r\n- name: a\r\n  keys:\r\n  - " + hash + "\r\n",
	} {
		if s := mustRead(t, text); s.keys[digestOf("test key 1")] == nil {
			t.Errorf("%q: got %v", text, s.keys)
		}
	}
}

func TestFileWithOnlyAnonymousIsValid(t *testing.T) {
	s := mustRead(t, "# "+strings.Repeat("-", 80)+"\nanonymous: {name: guests, trusted: true}")
	if len(s.tenants) != 1 || s.anonymous == nil || s.anonymous.Name != "guests" || !s.anonymous.Trusted {
		t.Errorf("got %+v", s)
	}
}

// If an operator removes a tenant's last key in a hurry, the file must load, or the old key would
// stay valid.
func TestTenantMayHaveNoKeys(t *testing.T) {
	for _, keys := range []string{"keys: []", "keys:", "class: 1"} {
		if s := mustRead(t, "tenants:\n- name: acme\n  "+keys+"\n"); len(s.keys) != 0 || len(s.tenants) != 1 {
			t.Errorf("%q: got %+v", keys, s)
		}
	}
}

func TestErrorsReportTheLineTheKeyAndWhatIsExpected(t *testing.T) {
	const head = "tenants:\n- name: acme\n  " // so that what follows is on line 3
	one, two := someHash(1), someHash(2)
	for _, c := range []struct{ text, want string }{
		{"", "there is no tenant"},
		{"[]", "keys.yaml:1: is a list: want a mapping"},
		{"tenants: {}", "keys.yaml:1: is a mapping: want a list of tenants"},
		{"tenant: []", "keys.yaml:1: tenant: unknown field: want one of anonymous, tenants"},
		{"tenants:\n- class: 1", "keys.yaml:2: the tenant has no name"},
		{"tenants:\n- name: a b", `keys.yaml:2: name: "a b" is not a valid name: want 1 to 64`},
		{head + "name: again", "keys.yaml:3: name: is already on line 2"},
		{head + "class: 1\n- class: 2\n  name: acme", `keys.yaml:5: name: "acme" is already the tenant on line 2`},
		{head + "class: 10", `keys.yaml:3: class: "10": want a whole number from 0 to 9`},
		{head + "class: [1]", "keys.yaml:3: class: is a list: want a whole number"},
		{head + "priority: 50", `keys.yaml:3: priority: "50": want 0 or 100`},
		{head + "weight: 0", `keys.yaml:3: weight: "0": want a number from 0.01 to 1000`},
		{head + "weight: .nan", `keys.yaml:3: weight: ".nan": want a number`},
		{head + "trusted: maybe", `keys.yaml:3: trusted: "maybe": want true or false`},
		{head + "models: []", "keys.yaml:3: models: is an empty list"},
		{head + "models: [a*b]", `keys.yaml:3: models: "a*b": want`},
		{head + "models: {a: b}", "keys.yaml:3: models: is a mapping: want a list"},
		{"tenants:\n- name: a\n  keys:\n  - name: b", "keys.yaml:4: keys: unknown field: want one of expires, hash, note, sha256; if this is a tenant, indent it"},
		{head + "rpm: 5", "keys.yaml:3: rpm: unknown field: want one of"},
		{head + "limits: {rpm_limit: 5}", "keys.yaml:3: limits.rpm_limit: unknown field: want requests_per_second, a 60th of it"},
		{"anonymous:", "keys.yaml:1: anonymous: has nothing below it: write `anonymous: {}` to serve everyone"},
		{head + "limits:", "keys.yaml:3: limits: has nothing below it: want a mapping"},
		{head + "per_model:", "keys.yaml:3: per_model: has nothing below it"},
		{head + "per_model: {m: }", "keys.yaml:3: per_model.m: has nothing below it"},
		{head + "class: 1\n-", "keys.yaml:4: is empty: want a tenant"},
		{"tenants:", "there is no tenant"},
		{"tenants: []", "there is no tenant"},
		{head + "limits: {requests_per_second: 0}", "keys.yaml:3: limits.requests_per_second: 0 would be no limit"},
		{head + "limits: {concurrent: 0}", `keys.yaml:3: limits.concurrent: "0": want a whole number from 1`},
		{head + "limits: {concurrent: 1, burst: 1s}", "keys.yaml:3: limits.burst: has no rate to apply to"},
		{head + "limits: {requests_per_second: 1, burst: 1ms}", `keys.yaml:3: limits.burst: "1ms": want a duration from 10ms`},
		{head + "per_model: {q*: {concurrent: 1}}", "keys.yaml:3: per_model.q*: want the name of one model"},
		{head + "models: [a]\n  per_model: {b: {concurrent: 1}}", `per_model: "b" is not one of the tenant's models`},
		{head + "cache_salt: ''", "keys.yaml:3: cache_salt: contains a salt of 0 bytes"},
		{head + "cache_salt: a\n  cache_salt_file: b", "keys.yaml:4: cache_salt_file: cache_salt on line 3 already sets it"},
		{head + "cache_salt_file: none", `none" can't be read`},
		{head + "keys: {}", "keys.yaml:3: keys: is a mapping: want a list of hashes"},
		{head + "keys: [" + one + ", " + one + "]", "keys.yaml:3: keys: is already the key on line 3"},
		{head + "keys: [sha256:12]", "keys.yaml:3: keys: has 2 characters after sha256:, want 64"},
		{head + "keys: [{hash: " + one + ", expires: soon}]", "keys.yaml:3: keys.expires: is not a date: want a day such as 2027-01-31"},
		{head + "keys: [{hash: " + one + ", sha256: " + two[7:] + "}]", "keys.yaml:3: keys.sha256: a second hash"},
		{head + "keys: [{note: who}]", "keys.yaml:3: keys: has no hash"},
		{head + "keys: [{hash: " + one + ", note: " + strings.Repeat("n", 201) + "}]", "keys.yaml:3: keys.note: has 201 bytes"},
		{"anonymous: {keys: [" + two + "]}", "keys.yaml:1: anonymous.keys: unknown field"},
		{head + "class: &a 1", "YAML's Anchor"},
		{head + "class: 1\n---\ntenants: []", "keys.yaml:5: a second document"},
		{head + "class: [1", "keys.yaml:3: invalid YAML"},
		{strings.Repeat("[", 40), "nests 40 deep"},
		{strings.Repeat("- ", 500), "nests 500 deep"},
	} {
		_, err := read(t, c.text)
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%q\n got %v\nwant %s", c.text, err, c.want)
		}
	}
}

func TestAllErrorsAreReportedAtOnce(t *testing.T) {
	_, err := read(t, "tenants:\n- name: a\n  class: x\n  weight: y\n  unknown: z\n- name: b c\n")
	if err == nil || strings.Count(err.Error(), "\n") != 3 {
		t.Errorf("want four lines, got %v", err)
	}
	_, err = read(t, "tenants:\n"+strings.Repeat("- class: x\n", 100))
	if err == nil || strings.Count(err.Error(), "\n") != maxFaults || !strings.HasSuffix(err.Error(), "and 150 more errors") {
		t.Errorf("want %d lines and a count of the rest, got %v", maxFaults, err)
	}
}

// Wherever an operator puts a secret, an error message never shows what may be a key or a salt.
func TestFaultsShowNoSecret(t *testing.T) {
	const secret = "kvca-SECRET0SECRET0SECRET0SECRET0SECRET0SECRET0"
	const head = "tenants:\n- name: acme\n  "
	for _, text := range []string{
		"keys: [" + secret + "]",
		"keys: " + secret,
		"keys: {" + secret + ": 1}",
		"keys: [{" + secret + ": note}]",
		"keys: [{" + secret + ": note, " + secret + ": note}]",
		"keys: [{hash: " + secret + "}]",
		"keys: [{hash: [" + secret + "]}]",
		"keys: [sha256:" + secret + "]",
		"keys: [sha256:" + secret + secret[:17] + "]",
		"keys: [\"" + secret,
		"keys:\n  - " + secret + ": [",
		"cache_salt: \"" + secret + "\\n\"",
		"cache_salt: [" + secret + "]",
		"cache_salt: |" + secret,
		"cache_salt: !" + secret + " a",
		"cache_salt: *" + secret,
		"cache_salt: " + strings.Repeat(secret, 6),
	} {
		_, err := read(t, head+text+"\n")
		if err == nil || strings.Contains(err.Error(), "SECRET0") {
			t.Errorf("%q: got %v", text, err)
		}
	}
}

func TestPlainKeyIsRefusedWithTheCommandToRun(t *testing.T) {
	_, err := read(t, "tenants:\n- name: acme\n  keys: [sk-1234]\n")
	if err == nil || !strings.Contains(err.Error(), "kvca key --hash") {
		t.Errorf("got %v", err)
	}
}

func TestFileIsBounded(t *testing.T) {
	longtest.SkipIfShort(t)
	var b strings.Builder
	b.WriteString("tenants:\n")
	for i := range maxTenants + 2 {
		fmt.Fprintf(&b, "- name: t%d\n", i)
	}
	s, err := read(t, b.String())
	if err == nil || strings.Count(err.Error(), "more than 5000 tenants") != 2 || !strings.Contains(err.Error(), "keys.yaml:5003: ") || len(s.tenants) != maxTenants {
		t.Errorf("%d tenants, %v", len(s.tenants), err)
	}
	b.Reset()
	b.WriteString("tenants:\n- name: a\n  per_model:\n")
	for i := range maxModels + 1 { // a model that is silently dropped would have no limit
		fmt.Fprintf(&b, "    m%d: {concurrent: 1}\n", i)
	}
	if _, err := read(t, b.String()); err == nil || !strings.Contains(err.Error(), "more than 1024 models") {
		t.Errorf("got %v", err)
	}
	path := filepath.Join(t.TempDir(), "keys.yaml")
	if err := os.WriteFile(path, make([]byte, maxFileBytes+1), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(path, nil); err == nil || !strings.Contains(err.Error(), "longer than 1048576 bytes") {
		t.Errorf("got %v", err)
	}
}

func TestDocumentedLimitsAreThoseOfTheCode(t *testing.T) {
	page, err := os.ReadFile("../../docs/limits.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, row := range []string{
		fmt.Sprintf("| `--keys-file` | %d MiB |", maxFileBytes>>20),
		fmt.Sprintf("| tenants in it | %d,%03d |", maxTenants/1000, maxTenants%1000),
		fmt.Sprintf("| keys in it | %d,%03d |", maxKeys/1000, maxKeys%1000),
		fmt.Sprintf("`per_model` limits | %d,%03d each |", maxModels/1000, maxModels%1000),
	} {
		if !strings.Contains(string(page), row) {
			t.Errorf("docs/limits.md has no row %s", row)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add("tenants:\n- name: acme\n  keys:\n  - " + someHash(1) + "\n  - {hash: " + someHash(2) + ", expires: 2027-01-31, note: n}\n  limits: {requests_per_second: 1, burst: 2s}\n  per_model: {m: {concurrent: 1}}\n")
	f.Add("anonymous: {models: [a, b*], class: 9, weight: 0.5, priority: 100, trusted: true, cache_salt: s}\n")
	f.Add("tenants: [~, 1, [], {}, *a, &b c, !!d e, <<: f]")
	f.Add("? a\n: b\n---\n|\n x\n")
	f.Fuzz(func(t *testing.T, text string) {
		if strings.Contains(text, "cache_salt_file") {
			t.Skip() // parse would read an arbitrary file
		}
		s, err := parse("keys.yaml", text)
		if s == nil && err == nil {
			t.Fatal("no tenant and no fault")
		}
		if s == nil {
			return
		}
		names := make(map[string]bool)
		for _, u := range s.tenants {
			if u.Name == "" || names[u.Name] || u.Class < 0 || u.Class > 9 || !(u.Weight > 0) || u.Limits.Concurrent < 0 || !(u.Limits.Requests >= 0) {
				t.Fatalf("got %+v", *u)
			}
			names[u.Name] = true
		}
		for d, k := range s.keys {
			if k.digest != d || k.tenant == nil || !names[k.tenant.Name] {
				t.Fatalf("got %+v", *k)
			}
		}
	})
}

func TestKeyWithAnEmptyNoteIsValid(t *testing.T) {
	if s := mustRead(t, "tenants:\n- name: a\n  keys:\n  - hash: "+someHash(1)+"\n    note:\n"); len(s.keys) != 1 {
		t.Errorf("%d keys, want 1", len(s.keys))
	}
}

// The test gets the list of valid fields from the error for an unknown one.
func TestManualNamesEachKeyOfTheFile(t *testing.T) {
	page, err := os.ReadFile("../../docs/keys-and-usage.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(page), "\n## The keys file\n")
	section, _, _ = strings.Cut(section, "\n## ")
	for _, text := range []string{"zzz: 1", "tenants: [{zzz: 1}]", "tenants: [{limits: {zzz: 1}}]", "tenants: [{keys: [{zzz: 1}]}]"} {
		_, err := read(t, text)
		refusal := fmt.Sprint(err)
		known := regexp.MustCompile(`unknown field: want one of (\w+(?:, \w+)*)`).FindStringSubmatch(refusal)
		if known == nil {
			t.Fatalf("%s: the refusal lists no keys: %s", text, refusal)
		}
		for key := range strings.SplitSeq(known[1], ", ") {
			if !regexp.MustCompile(`\b` + key + "[:`]").MatchString(section) {
				t.Errorf("docs/keys-and-usage.md does not name the key %s", key)
			}
		}
	}
}
