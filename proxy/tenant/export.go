package tenant

import (
	"bytes"
	"cmp"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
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

// Export returns the version in force for Import. The same tenants give the same bytes. They hold salts and the hashes of keys, so they
// must pass only over an authenticated, encrypted connection.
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
		keys[k.tenant] = append(keys[k.tenant], exportedKey{hashPrefix + hex.EncodeToString(k.digest[:]), formatExpiry(k.expires), k.note})
	}
	file := exportedFile{Tenants: []*exportedTenant{}}
	for _, t := range s.tenants {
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

// Import returns a directory of the tenants that a peer's Export has written. It follows no file, and opens none. source names that peer in
// logs and errors.
//
// A tenant with a fault is left out, and its keys are not known. That includes a field of a later release, which may be a restriction.
// refused joins those faults. err is for a text that can't be used at all, and the directory is then nil.
func Import(text []byte, source string, log *slog.Logger) (d *Directory, refused, err error) {
	top, err := readJSON(text)
	if err != nil {
		return nil, nil, fmt.Errorf("the tenants of %s: %w", source, err)
	}
	for _, field := range top.Fields {
		if field.Key != "tenants" && field.Key != "anonymous" {
			return nil, nil, fmt.Errorf("the tenants of %s: no such key: %s", source, shorten(field.Key))
		}
	}
	if top.Of("tenants").Kind != document.Sequence {
		return nil, nil, fmt.Errorf("the tenants of %s: want a list under tenants", source)
	}
	r := &parsedFile{decoder: decoder{path: "the tenants of " + source}, isImported: true, nameLines: make(map[string]int), digestLine: make(map[digest]int)}
	for _, entry := range top.Of("tenants").List {
		r.entries = append(r.entries, r.importTenant(entry, false))
	}
	if entry := top.Of("anonymous"); entry.Kind != document.Nothing {
		r.anonymous = r.importTenant(entry, true)
	}
	refused = r.err()
	d = &Directory{source: source, log: cmp.Or(log, slog.New(slog.DiscardHandler)), now: time.Now, metrics: newAuthMetrics(), replaced: make(chan struct{}, 1)}
	d.snapshot.Store(cmp.Or(r.merge(nil), &snapshot{roster: NewRoster(nil)}))
	return d, refused, nil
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
		return document.Value{}, errors.New("are no JSON object") // the decoder's error may quote a salt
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

// AnonymousKey stands among the hashes of keys for the access without a key.
const AnonymousKey = "anonymous"

// ExportedKeys returns the hashes of the keys in what Export has written, and AnonymousKey if it has that tenant. It returns nil for
// any other text.
func ExportedKeys(text []byte) (hashes []string) {
	var file struct {
		Tenants   []struct{ Keys []struct{ Hash string } }
		Anonymous *struct{}
	}
	if json.Unmarshal(text, &file) != nil {
		return nil
	}
	for _, t := range file.Tenants {
		for _, k := range t.Keys {
			hashes = append(hashes, k.Hash)
		}
	}
	if file.Anonymous != nil {
		hashes = append(hashes, AnonymousKey)
	}
	return hashes
}

// ExportWithout returns what Export has written, without those of its ExportedKeys that are revoked. It keeps the fields of a later
// release. It returns nil, which Import refuses, for any other text.
func ExportWithout(text []byte, isRevoked func(hash string) bool) []byte {
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	var top map[string]any
	if decoder.Decode(&top) != nil {
		return nil
	}
	if isRevoked(AnonymousKey) {
		delete(top, "anonymous")
	}
	tenants, _ := top["tenants"].([]any)
	for _, entry := range tenants {
		fields, _ := entry.(map[string]any)
		keys, _ := fields["keys"].([]any)
		keys = slices.DeleteFunc(keys, func(key any) bool {
			keyFields, _ := key.(map[string]any)
			hash, _ := keyFields["hash"].(string)
			return isRevoked(hash)
		})
		if len(keys) == 0 {
			delete(fields, "keys")
		} else {
			fields["keys"] = keys
		}
	}
	text, _ = json.Marshal(top) // it was JSON before
	return text
}
