package tenant

import (
	"bytes"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strconv"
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

// importTenant reads one tenant. Its faults begin with its name, since they have no line.
func (r *parsedFile) importTenant(entry document.Value, anonymous bool) *tenantEntry {
	return r.tenant(entry, position{path: shorten(entry.Of("name").Text)}, anonymous)
}

// readJSON is document.Read for an exported tenant.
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
