package tenant

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"kvca/internal/document"
)

// exportedFile is the top level of an export.
type exportedFile struct {
	Tenants   []*exportedTenant `json:"tenants"`
	Anonymous *exportedTenant   `json:"anonymous,omitempty"`
}

// exportedTenant is a Description with the tenant's secrets. Its fields hide those of the Description that have the same name. Name and
// Models are among them only to keep the members' order, since nodes tell exports apart by a digest of their bytes.
type exportedTenant struct {
	Name      string        `json:"name"`
	Keys      []exportedKey `json:"keys,omitempty"`
	Models    []string      `json:"models,omitempty"`
	CacheSalt string        `json:"cache_salt,omitempty"`
	Description
}

type exportedKey struct {
	Hash    string `json:"hash"`
	Expires string `json:"expires,omitempty"`
	Note    string `json:"note,omitempty"`
}

// Export returns all tenants and keys as a node of release 0.13.0 takes them from a peer. The same tenants give the same bytes. They hold
// salts and the hashes of keys, so they must pass only over an authenticated, encrypted connection.
//
// The tenants travel as a keys file in JSON, with each salt in place of its file:
//
//	{"tenants":[{"name":"acme","keys":[{"hash":"sha256:9f86..."}],"cache_salt":"0123abcd","limits":{"concurrent":2}}]}
//
// The receiver reads that by the rules of the keys file. A field is written only if it is set, so a node of an earlier release refuses
// only the tenants that use a field which it does not know.
func (d *Directory) Export() []byte {
	s := d.snapshot.Load()
	keys := make(map[*Tenant][]exportedKey)
	for _, k := range s.sortedKeys() {
		keys[k.tenant] = append(keys[k.tenant], exportedKey{k.digest.String(), formatExpiry(k.expires), k.note})
	}
	file := exportedFile{Tenants: []*exportedTenant{}}
	for _, t := range slices.SortedFunc(slices.Values(s.tenants), func(a, b *Tenant) int { return cmp.Compare(a.Name, b.Name) }) {
		if t == s.anonymous {
			file.Anonymous = t.export(nil)
		} else {
			file.Tenants = append(file.Tenants, t.export(keys[t]))
		}
	}
	text, _ := json.Marshal(file) // texts and finite numbers: can't fail
	return text
}

func (t *Tenant) export(keys []exportedKey) *exportedTenant {
	d := t.describe(nil)
	d.HasCacheSalt = false // a keys file has no such key
	return &exportedTenant{Name: t.Name, Keys: keys, Models: t.Models, CacheSalt: t.CacheSalt, Description: d}
}

func formatExpiry(expires time.Time) string {
	const lastYear = 9999 // that a time can be written with
	switch {
	case expires.IsZero():
		return ""
	case expires.Year() > lastYear: // the end of 9999-12-31
		return expires.AddDate(0, 0, -1).Format(time.DateOnly)
	}
	return expires.Format(time.RFC3339Nano)
}

// UseExport makes requests go by what a node of release 0.13.0 has exported, without the keys that isRevoked names. It is for a node whose
// keyring is still empty. The error names what was left out, as that of Use does.
func (d *Directory) UseExport(text []byte, isRevoked func(hash string) bool) error {
	top, err := readJSON(text)
	if err != nil {
		return fmt.Errorf("the tenants %w", err)
	}
	r := newImport()
	for _, entry := range top.Of("tenants").List {
		r.entries = append(r.entries, r.importTenant(entry, false))
	}
	if entry := top.Of("anonymous"); entry.Kind != document.Nothing && !isRevoked(AnonymousKey) {
		r.anonymous = r.importTenant(entry, true)
	}
	refused := r.err()
	s := cmp.Or(r.merge(nil), &snapshot{roster: NewRoster(nil)})
	maps.DeleteFunc(s.keys, func(sum digest, _ *key) bool { return isRevoked(sum.String()) })
	d.useShared(s)
	return refused
}

func newImport() *parsedFile {
	return &parsedFile{decoder: decoder{path: "the cluster's tenants"}, isImported: true, nameLines: make(map[string]int), digestLine: make(map[digest]int)}
}

// importTenant reads one tenant. Its faults begin with its name, since they have no line.
func (r *parsedFile) importTenant(entry document.Value, anonymous bool) *tenantEntry {
	return r.tenant(entry, position{path: shorten(entry.Of("name").Text)}, anonymous)
}

// readJSON is document.Read for an export, which may be larger than a keys file.
func readJSON(text []byte) (document.Value, error) {
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	var top map[string]any
	if decoder.Decode(&top) != nil {
		return document.Value{}, errors.New("are not a JSON object") // the decoder's error may quote a salt
	}
	return valueOf(top), nil
}

func valueOf(decoded any) (v document.Value) {
	switch x := decoded.(type) {
	case map[string]any:
		v.Kind = document.Mapping
		for _, key := range slices.Sorted(maps.Keys(x)) {
			v.Fields = append(v.Fields, document.Field{Key: key, Value: valueOf(x[key])})
		}
	case []any:
		v.Kind = document.Sequence
		for _, element := range x {
			v.List = append(v.List, valueOf(element))
		}
	case string:
		v = document.Value{Kind: document.Scalar, Text: x}
	case json.Number:
		v = document.Value{Kind: document.Scalar, Text: x.String()}
	case bool:
		v = document.Value{Kind: document.Scalar, Text: strconv.FormatBool(x)}
	default:
		v.Kind = document.Nothing
	}
	return v
}
