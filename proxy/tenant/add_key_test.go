package tenant

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/text/encoding/unicode"
)

// addToText returns the file's text after AddKey. OLD and NEW stand for two quoted hashes, and ""
// for no file.
func addToText(t *testing.T, text string, a KeyAddition) (string, error) {
	path := filepath.Join(t.TempDir(), "keys.yaml")
	oldHash, newHash := strconv.Quote(Hash("old")), strconv.Quote(Hash("new"))
	if text != "" {
		rewrite(t, path, strings.NewReplacer("OLD", oldHash, "NEW", newHash).Replace(text))
	}
	a.Hash = Hash("new")
	_, err := AddKey(path, a)
	after, _ := os.ReadFile(path)
	return strings.NewReplacer(oldHash, "OLD", newHash, "NEW").Replace(string(after)), err
}

func TestAddKeyKeepsTheRestOfTheFile(t *testing.T) {
	for _, marked := range []string{ // the added text is between < and >
		"<tenants:\n- name: b\n  keys:\n  - NEW\n>",
		"anonymous: {}<\ntenants:\n- name: b\n  keys:\n  - NEW\n>",
		"tenants: # ours\n  - name: a\n\n    keys: [OLD]\n<  - name: b\n    keys:\n    - NEW\n>\n# guests\nanonymous: {}\n",
		"tenants:\n- name: b\n  keys:\n    - OLD # Ada\n<    - NEW\n>  class: 1\n",
		"tenants:\r\n- keys:\r\n  - OLD\r\n<  - NEW\r\n>  name: b\r\n",
		"tenants:\n- name: b\n  limits:\n    concurrent: 2\n<  keys:\n  - NEW\n>- name: a\n",
		"tenants:\n- name: b\n  keys:\n<  - NEW\n>- name: a\n  keys: [OLD]\n",
		"\ufefftenants: # für 😀\n- name: b\n  keys: [<NEW>]\n",
		"tenants:\n- {name: b, keys: [<NEW, >OLD]}\n",
		`tenants: [<{"name": "b", "keys": [NEW]}>]`,
	} {
		head, rest, _ := strings.Cut(marked, "<")
		addition, tail, _ := strings.Cut(rest, ">")
		if got, err := addToText(t, head+tail, KeyAddition{Tenant: "b"}); err != nil || got != head+addition+tail {
			t.Errorf("got %q and %v, want %q", got, err, marked)
		}
	}
}

func TestAddKeyLeavesOtherLayoutsToTheOperator(t *testing.T) {
	inUTF16, _ := unicode.UTF16(unicode.BigEndian, unicode.UseBOM).NewEncoder().String("tenants:\n- name: b\n")
	for text, why := range map[string]string{
		inUTF16: "UTF-16",
		"tenants:\r- name: b\r  keys:\r  - OLD\r- name: a\r":                     "not plain YAML",
		`tenants: [{name: a}, {name: b}]`:                                        "not plain YAML",
		`{"anonymous": {}}`:                                                      "not plain YAML",
		`{"tenants": [{"name": "a", "keys": []}, {"name": "b", "keys": [OLD]}]}`: "not plain YAML",
	} {
		got, err := addToText(t, text, KeyAddition{Tenant: "b"})
		if !errors.Is(err, ErrManualEdit) || !strings.Contains(err.Error(), why) || got != text {
			t.Errorf("%q: got %q and %v, want no change and the reason %q", text, got, err, why)
		}
	}
}

func TestAddKeyExtendsAnExportedFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "keys.yaml")
	rewrite(t, path, `{"anonymous": {"class": 9}, "tenants": [{"name": "keyless", "models": ["m"]},
		{"name": "a", "limits": {"concurrent": 2}, "keys": [{"hash": "`+Hash("old")+`", "note": "keys: [x]"}]}]}`)
	d, err := Open(path, nil)
	if err != nil {
		t.Fatal(err)
	}
	rewrite(t, path, string(d.ExportFile("anonymous")))
	for _, name := range []string{"a", "keyless", "new"} {
		if _, err := AddKey(path, KeyAddition{Tenant: name, Hash: Hash(name), Note: "Zoë"}); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestAddKeyChangesNothingWhenItFails(t *testing.T) {
	for says, c := range map[string]struct {
		text     string
		addition KeyAddition
	}{
		"correct the keys file first": {"tenants: [", KeyAddition{Tenant: "b"}},
		"has this key already":        {"tenants: [{name: a, keys: [NEW]}]", KeyAddition{Tenant: "b"}},
		"has the class 5 already":     {"tenants: [{name: b, keys: [OLD]}]", KeyAddition{Tenant: "b", Class: new(1)}},
		"edit it by hand":             {"tenants:\n- name: b\n  keys: OLD\n", KeyAddition{Tenant: "b"}},
		"not a valid name":            {"", KeyAddition{Tenant: "a b"}},
		"want 0 to 9":                 {"", KeyAddition{Tenant: "b", Class: new(10)}},
	} {
		if got, err := addToText(t, c.text, c.addition); err == nil || !strings.Contains(err.Error(), says) || got != c.text {
			t.Errorf("got %q and %v, want the error %q", got, err, says)
		}
	}
}

func TestAddKeyReportsTheLimitThatItWouldExceed(t *testing.T) {
	lines := func(n int, format string) string {
		var text strings.Builder
		for i := range n {
			fmt.Fprintf(&text, format, i)
		}
		return text.String()
	}
	for want, text := range map[string]string{
		"10000 keys":    "tenants:\n- name: a\n  keys:\n" + lines(maxKeys, "  - sha256:%064d\n"),
		"5000 tenants":  "tenants:\n" + lines(maxTenants, "- name: t%[1]d\n  keys: [sha256:%064[1]d]\n"),
		"1048576 bytes": "#" + strings.Repeat("x", maxFileBytes-100) + "\ntenants:\n- name: a\n  keys: []\n",
	} {
		addition := KeyAddition{Tenant: "new", Hash: "sha256:" + strings.Repeat("f", 64)}
		if _, err := addition.extend(readText("keys.yaml", []byte(text))); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want the limit of %s", err, want)
		}
	}
}
