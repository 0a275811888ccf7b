package tenant

import (
	"strings"
	"testing"

	"golang.org/x/text/encoding/unicode"
)

const fileInForce = `anonymous: {models: [s]}
tenants:
- name: acme
  models: [a]
  keys:
  - {note: "ticket #4", hash: $k1, expires: 2999-01-31}
  - hash: $k2
    note: Ada's laptop
- name: beta
  models: [b]
  keys:
  - $k3
  - $k4
`

// servedKeys is like served, but omits tenants and models. "-" stands for access without a key.
func servedKeys(d *Directory) string {
	var keys []string
	for entry := range strings.FieldsSeq(served(d)) {
		key, _, _ := strings.Cut(entry, "=")
		keys = append(keys, max(key, "-"))
	}
	return strings.Join(keys, " ")
}

func TestRejectedFileStillRevokesKeysRemovedFromIt(t *testing.T) {
	edit := func(pairs ...string) string { return withKeys(strings.NewReplacer(pairs...).Replace(fileInForce)) }
	withTypo := func(pairs ...string) string { return edit(append(pairs, "[a]", "[a")...) }
	utf16, _ := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(withTypo("  - $k3\n", "", "\n", "\r\n"))
	cutAt := func(text, key string) string { return text[:strings.Index(text, Hash(key))+20] }
	for _, c := range []struct{ name, text, want string }{
		{"only a typo", withTypo(), "k1 k2 k3 k4 -"},
		{"a line is removed", withTypo("  - $k3\n", ""), "k1 k2 k4 -"},
		{"the last line is removed", withTypo("  - $k4\n", ""), "k1 k2 k3 -"},
		{"and the line's end before it", withTypo("\n  - $k4\n", ""), "k1 k2 k3 -"},
		{"a line is commented out", withTypo("  - $k3", "  # - $k3"), "k1 k2 k4 -"},
		{"as in JSON", withTypo("  - $k3", "  // - $k3", "  - $k4", "  /*\n  - $k4\n  */"), "k1 k2 -"},
		{"all lines are commented out", "#" + edit("\n", "\n#") + "\n", ""},
		{"a hash is left in a note", withTypo("  - $k3\n", "", "Ada's laptop", "replaces $k3"), "k1 k2 k4 -"},
		{"a hash is in upper case", withTypo("$k3", strings.ToUpper(Hash("k3"))), "k1 k2 k3 k4 -"},
		{"anonymous is removed", withTypo("anonymous: {models: [s]}\n", ""), "k1 k2 k3 k4"},
		{"anonymous has the typo", withTypo("anonymous:", "anonymus"), "k1 k2 k3 k4 -"},
		{"an expiry is moved to the past", withTypo("2999-01-31", "2001-01-31"), "k2 k3 k4 -"},
		{"an expiry is added", withTypo("    note:", "    expires: January 31, 2001\n    note:"), "k1 k3 k4 -"},
		{"the file is too long", edit("  - $k3\n", "") + strings.Repeat("\n", maxFileBytes), "k1 k2 k4 -"},
		{"a byte order mark", "\xef\xbb\xbf" + withTypo("  - $k3\n", ""), "k1 k2 k4 -"},
		{"UTF-16", utf16, "k1 k2 k4 -"},
		{"another file", "tenants: [" + Hash("other"), "k1 k2 k3 k4 -"},
		{"a new version is cut off", cutAt(withTypo(), "k3"), "k1 k2 k3 k4 -"},
		{"a new version without a key is cut off", cutAt(withTypo("hash: $k1, ", ""), "k4"), "k2 k3 k4 -"},
	} {
		t.Run(c.name, func(t *testing.T) {
			d, _ := openLogged(t, withKeys(fileInForce))
			rewrite(t, d.path, c.text)
			if err := d.Reload(); err == nil || !d.HasFaults() {
				t.Fatal("the file is not refused")
			}
			if got := servedKeys(d); got != c.want {
				t.Errorf("serves %q, want %q", got, c.want)
			}
			peer := newShared("x", nil)
			err := peer.Use(contentsOf(d))
			if err != nil || servedKeys(peer) != c.want {
				t.Errorf("a peer serves %q, with the error %v", servedKeys(peer), err)
			}
			rewrite(t, d.path, withKeys(fileInForce))
			if err := d.Reload(); err != nil || servedKeys(d) != "k1 k2 k3 k4 -" {
				t.Errorf("with the first file again, it serves %q, with the error %v", servedKeys(d), err)
			}
		})
	}
}

func TestRefusedFileGrantsNothing(t *testing.T) {
	d, _ := openLogged(t, withKeys("tenants:\n- {name: acme, models: [a], keys: [$k1, $k2, {hash: $k3, expires: 2001-01-31}]}\n"))
	for _, text := range []string{
		"tenants:\n- {name: acme, models: [a, keys: [$k1, {hash: $k3, expires: 2999-01-31}]}\n",
		"anonymous: {}\ntenants:\n- {name: acme, models: [*, keys: [$k1, $k2, $k3, $k4]}\n",
	} {
		rewrite(t, d.path, withKeys(text))
		if err := d.Reload(); err == nil || served(d) != "k1=acme[a]" {
			t.Errorf("serves %q, with the error %v, after:\n%s", served(d), err, text)
		}
	}
}

func TestFileThatIsTruncatedAnywhereRevokesNothing(t *testing.T) {
	const asJSON = `{"tenants":[{"name":"acme","keys":["$k1",{"hash":"$k2","expires":"2999-01-31"}]},{"name":"beta","keys":["$k3"]}],"anonymous":{}}`
	for _, text := range []string{withKeys(fileInForce), withKeys(asJSON)} {
		s := open(t, text).snapshot.Load()
		for end := range len(text) {
			if s.afterRefused([]byte(text[:end])) != nil {
				t.Errorf("this has changed the keys:\n%s", text[:end])
			}
		}
	}
}

func TestRefusedJSONOfOneLineRevokesItsLastKey(t *testing.T) {
	d := open(t, withKeys(`{"tenants":[{"name":"acme","keys":["$k1","$k2"]}]}`))
	rewrite(t, d.path, withKeys(`{"tenants":[{"name":"acme,"keys":["$k1"]}]}`))
	if err := d.Reload(); err == nil || servedKeys(d) != "k1" {
		t.Errorf("serves %q, with the error %v", servedKeys(d), err)
	}
}

func FuzzRefusedFileGrantsNothing(f *testing.F) {
	s := open(f, withKeys(fileInForce)).snapshot.Load()
	f.Add([]byte(withKeys("- {hash: $k1, expires: 2001-01-01} # $k2")))
	f.Fuzz(func(t *testing.T, text []byte) {
		next := s.afterRefused(text)
		if next == nil {
			return
		}
		for d, k := range next.keys {
			if was := s.keys[d]; was == nil || was.tenant != k.tenant || !was.expires.IsZero() && !k.expired(was.expires) {
				t.Errorf("%+v has become %+v", was, k)
			}
		}
	})
}

func TestTypoInTheWordKeysRevokesOnlyRemovedKeys(t *testing.T) {
	d, _ := openLogged(t, `{tenants: [{name: a, keys: ["`+Hash("k1")+`", "`+Hash("k2")+`"]}]}`)
	rewrite(t, d.path, `{tenants: [{name: a, kyes: ["`+Hash("k1")+`", "`+Hash("k3")+`"]}]}`)
	if err := d.Reload(); err != nil || !d.HasFaults() || servedKeys(d) != "k1" {
		t.Errorf("serves %q, with the error %v", servedKeys(d), err)
	}
}
