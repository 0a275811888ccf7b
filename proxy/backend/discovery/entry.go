package discovery

import (
	"fmt"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"

	"kvca/internal/document"
	"kvca/proxy/backend"
	"kvca/state"
)

// entry is a backend being parsed.
type entry struct{ config backend.Config }

// entryField is a key of a backend that is written as a mapping.
type entryField struct {
	key string
	set func(document.Value) error
}

// fields returns all keys, with setters that write to e.
func (e *entry) fields() []entryField {
	c := &e.config
	return []entryField{
		{"id", scalar(&c.ID, asText)},
		{"url", scalar(&c.URL, asText)},
		{"kind", scalar(&c.Kind, asWord)},
		{"weight", scalar(&c.Weight, readWeight)},
		{"models", e.setModels},
		{"cache_tokens", scalar(&c.CacheTokens, readCacheTokens)},
		{"slots", scalar(&c.Slots, document.Int)},
		{"api_key_file", keyFile(&c.APIKey, &c.APIKeyFile)},
		{"api_key_header", scalar(&c.APIKeyHeader, asText)},
		{AdminKeyFileKey, keyFile(&c.AdminKey, &c.AdminKeyFile)},
		{"ca_file", scalar(&c.CAFile, asText)},
		{"client_cert_file", scalar(&c.ClientCertFile, asText)},
		{clientKeyFileKey, scalar(&c.ClientKeyFile, readSecretPath)},
		{"insecure_skip_verify", scalar(&c.InsecureSkipVerify, document.Bool)},
		{"zone", scalar(&c.Zone, asText)},
		{"lockstep", scalar(&c.Lockstep, wordOrText("host"))},
		{"group", scalar(&c.Group, asText)},
		{"server_name", scalar(&c.ServerName, asText)},
		{"events", scalar(&c.Events, wordOrText("auto"))},
		{"role", scalar(&c.Role, asWord)},
		{"kv_transfer", scalar(&c.KVTransfer, asWord)},
		{"bootstrap_port", scalar(&c.BootstrapPort, readPort)},
		{drainingKey, scalar(&c.Draining, document.Bool)},
	}
}

// AdminKeyFileKey names the file with a backend's key for control requests.
const AdminKeyFileKey = "admin_key_file"

// clientKeyFileKey names the file with the private key of a client certificate.
const clientKeyFileKey = "client_key_file"

// drainingKey is allowed in discovery files, but not in the settings.
const drainingKey = "draining"

// BackendKeys are the keys of a backend that is written as a mapping in the settings.
func BackendKeys() []string {
	var keys []string
	for _, f := range new(entry).fields() {
		if f.key != drainingKey {
			keys = append(keys, f.key)
		}
	}
	return keys
}

// EntryFault is one error in a backend of a file.
type EntryFault struct {
	Line int
	Key  string // as in the file; "" for the backend as a whole
	Text string
}

func (f EntryFault) Error() string {
	if f.Key == "" {
		return fmt.Sprintf("line %d: %s", f.Line, f.Text)
	}
	return fmt.Sprintf("line %d: %s: %s", f.Line, f.Key, f.Text)
}

// ReadBackend parses one backend of the settings: [ID=]URL, or a mapping of BackendKeys. keyFile is
// its API key file, or "". If there are errors, c is incomplete.
func ReadBackend(v document.Value) (c backend.Config, keyFile string, faults []EntryFault) {
	return readBackend(v, BackendKeys())
}

func readBackend(v document.Value, keys []string) (backend.Config, string, []EntryFault) {
	if strings.HasPrefix(v.Text, "=") {
		return backend.Config{}, "", []EntryFault{{v.Line, "id", fmt.Sprintf("%.160q has an empty ID: want URL or ID=URL, such as gpu-1=http://10.0.0.1:8000", v.Text)}}
	}
	if v.Kind == document.Scalar {
		v = splitShort(v)
	}
	if v.Kind != document.Mapping {
		return backend.Config{}, "", []EntryFault{{v.Line, "", "is " + v.Is() + ": want [ID=]URL, or a mapping of " + strings.Join(keys, ", ")}}
	}
	var e entry
	fields := e.fields()
	var faults []EntryFault
	faulty := make(map[string]bool)
	note := func(line int, key, text string) {
		if !faulty[key] {
			faults = append(faults, EntryFault{line, key, text})
		}
	}
	lines := map[string]int{"url": v.Line, "id": v.Line} // the line to report for a missing key
	for _, f := range v.Fields {
		lines[f.Key] = f.Line
		if err := setField(fields, f, keys); err != nil {
			note(f.Line, f.Key, err.Error())
			faulty[f.Key] = true
		}
	}
	c, err := e.config.Complete()
	for _, one := range document.Faults(err) {
		key, text, found := strings.Cut(one.Error(), ": ")
		if !found || lines[key] == 0 {
			key, text = "url", one.Error()
		}
		note(lines[key], key, text)
	}
	return c, c.APIKeyFile, faults
}

// splitShort converts [ID=]URL to a mapping. A = after :// belongs to the URL.
func splitShort(v document.Value) document.Value {
	text := func(s string) document.Value { return document.Value{Line: v.Line, Kind: document.Scalar, Text: s} }
	m := document.Value{Line: v.Line, Kind: document.Mapping}
	address := v.Text
	if id, rest, found := strings.Cut(address, "="); found && !strings.Contains(id, "://") {
		address = strings.TrimSpace(rest)
		m.Fields = append(m.Fields, document.Field{Key: "id", Line: v.Line, Value: text(strings.TrimSpace(id))})
	}
	m.Fields = append(m.Fields, document.Field{Key: "url", Line: v.Line, Value: text(address)})
	return m
}

// setField applies one key of a mapping, if it is among keys.
func setField(fields []entryField, f document.Field, keys []string) error {
	switch {
	case f.First > 0:
		return fmt.Errorf("is already on line %d: keep one", f.First)
	case !slices.Contains(keys, f.Key):
		return fmt.Errorf("no such key: want one of %s", strings.Join(keys, ", "))
	case f.Value.Kind == document.Nothing: // exporters write null for unset values
		return nil
	}
	return fields[slices.IndexFunc(fields, func(known entryField) bool { return known.key == f.Key })].set(f.Value)
}

// scalar returns a setter for a single value.
func scalar[T any](to *T, parse func(string) (T, error)) func(document.Value) error {
	return func(v document.Value) (err error) {
		if v.Kind != document.Scalar {
			return fmt.Errorf("is %s: want a single value", v.Is())
		}
		*to, err = parse(v.Text)
		return err
	}
}

func asText(text string) (string, error) { return text, nil }

// asWord reads a fixed word in any letter case.
func asWord(text string) (string, error) { return strings.ToLower(text), nil }

// wordOrText returns a parser that reads one word in any letter case, and leaves any other text as
// it is.
func wordOrText(word string) func(string) (string, error) {
	return func(text string) (string, error) {
		if strings.EqualFold(text, word) {
			return word, nil
		}
		return text, nil
	}
}

// readSecretPath rejects a secret that stands in place of its file's name, so that no error quotes
// it.
func readSecretPath(text string) (string, error) {
	if state.MaybeSecret(os.Stat, text) {
		return "", state.ErrMaybeSecret
	}
	return text, nil
}

func readWeight(text string) (float64, error) {
	if weight, err := strconv.ParseFloat(text, 64); err == nil && !math.IsNaN(weight) && !math.IsInf(weight, 0) {
		return weight, nil
	}
	return 1, fmt.Errorf("%.40q is not a number: want one such as 1.5", text)
}

func readCacheTokens(text string) (int, error) {
	if n, err := document.Int(text); err == nil {
		return n, nil
	}
	return 0, fmt.Errorf("%.40q is not a whole number: want one such as 400000", text)
}

// keyFile returns a setter that reads the first key of the named file. Configurations never hold
// the key itself.
func keyFile(key, file *string) func(document.Value) error {
	return scalar(key, func(name string) (string, error) {
		*file = name
		return ReadKey(name)
	})
}

func (e *entry) setModels(v document.Value) error {
	list, ok := v.Elements()
	if !ok || v.Kind == document.Mapping {
		return fmt.Errorf("is %s: want a list of names", v.Is())
	}
	for _, name := range list {
		if name.Kind != document.Scalar {
			return fmt.Errorf("is %s: want a single value", name.Is())
		}
		e.config.Models = append(e.config.Models, name.Text)
	}
	return nil
}
