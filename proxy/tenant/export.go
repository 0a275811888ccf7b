package tenant

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"kvca/internal/document"
)

// exportedTenant is a tenant as the keyring stores it: a Description with the tenant's salt. Its
// fields hide the Description's fields of the same name. Name and Models are repeated only to keep
// the order of the JSON fields, because the keyring compares tenants by their text.
type exportedTenant struct {
	Name      string   `json:"name"`
	Keys      []string `json:"keys,omitempty"` // always empty: the keyring stores keys separately
	Models    []string `json:"models,omitempty"`
	CacheSalt string   `json:"cache_salt,omitempty"`
	Description
}

func (t *Tenant) export() *exportedTenant {
	d := t.describe(nil)
	d.HasCacheSalt = false // a keys file has no such key
	return &exportedTenant{Name: t.Name, Models: t.Models, CacheSalt: t.CacheSalt, Description: d}
}

// ExportFile returns the active tenants and keys as a keys file, sorted. It contains the cache
// salts. Each value is written as JSON, which is YAML too. anonymousName is the tenant that clients
// without a key have or would have. It is listed with the others only if it has keys.
func (d *Directory) ExportFile(anonymousName string) []byte {
	s := d.snapshot.Load()
	keys := make(map[*Tenant][]*key)
	for _, k := range s.sortedKeys() {
		keys[k.tenant] = append(keys[k.tenant], k)
	}
	var file bytes.Buffer
	if s.anonymous != nil {
		fmt.Fprintf(&file, "anonymous:\n  name: %s\n", quote(s.anonymous.Name))
		s.anonymous.writeSettings(&file)
	}
	names := slices.DeleteFunc(slices.Sorted(slices.Values(s.roster.Names())), func(name string) bool {
		t := s.roster.Named(name)
		return t == s.anonymous || name == anonymousName && len(keys[t]) == 0
	})
	if len(names) > 0 {
		file.WriteString("tenants:\n")
	}
	for _, name := range names {
		t := s.roster.Named(name)
		fmt.Fprintf(&file, "- name: %s\n", quote(name))
		t.writeSettings(&file)
		writeKeys(&file, keys[t])
	}
	return file.Bytes()
}

// writeSettings writes the settings that don't have their default.
func (t *Tenant) writeSettings(file *bytes.Buffer) {
	text, _ := json.Marshal(t.export()) // texts and finite numbers: can't fail
	var values map[string]json.RawMessage
	_ = json.Unmarshal(text, &values) // it was just written
	for _, f := range fields {
		if value := string(values[f.key]); value != "" && value != defaultSettings[f.key] {
			fmt.Fprintf(file, "  %s: %s\n", f.key, value)
		}
	}
}

func writeKeys(file *bytes.Buffer, keys []*key) {
	if len(keys) > 0 {
		file.WriteString("  keys:\n")
	}
	slices.SortStableFunc(keys, func(a, b *key) int { return strings.Compare(a.note, b.note) })
	for _, k := range keys {
		entry, more := quote(k.digest.String()), ""
		if !k.expires.IsZero() {
			more += ", expires: " + quote(formatExpiry(k.expires))
		}
		if k.note != "" {
			more += ", note: " + quote(k.note)
		}
		if more != "" {
			entry = "{hash: " + entry + more + "}"
		}
		fmt.Fprintf(file, "  - %s\n", entry)
	}
}

func quote(text string) string {
	quoted, _ := json.Marshal(text) // a text: can't fail
	return string(quoted)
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

func newImport() *parsedFile {
	return &parsedFile{decoder: decoder{path: "the cluster's tenants"}, isImported: true, nameLines: make(map[string]int), digestLine: make(map[digest]int)}
}

// importTenant reads one tenant. Its errors begin with its name, since they have no line.
func (r *parsedFile) importTenant(entry document.Value, anonymous bool) *tenantEntry {
	return r.tenant(entry, position{path: shorten(entry.Of("name").Text)}, anonymous)
}

// readJSON is document.Read for an exported tenant.
func readJSON(text []byte) (document.Value, error) {
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	var top map[string]any
	if decoder.Decode(&top) != nil {
		// The decoder's error may quote a salt.
		return document.Value{}, errors.New("are not a JSON object")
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
