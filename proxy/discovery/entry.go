package discovery

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"kvca/proxy/backend"
	"kvca/proxy/document"
)

// entry is a backend being parsed.
type entry struct {
	config  backend.Config
	keyFile string // its API key file, or ""
}

// entryFields are the keys of a backend that is written as a mapping.
var entryFields = []struct {
	key string
	set func(*entry, document.Value) error
}{
	{"id", entryText(func(e *entry) *string { return &e.config.ID })},
	{"url", entryText(func(e *entry) *string { return &e.config.URL })},
	{"weight", (*entry).setWeight},
	{"models", (*entry).setModels},
	{"cache_tokens", (*entry).setCacheTokens},
	{"api_key_file", (*entry).setKey},
	{"api_key_header", entryText(func(e *entry) *string { return &e.config.APIKeyHeader })},
	{"ca_file", entryText(func(e *entry) *string { return &e.config.CAFile })},
	{"insecure_skip_verify", entryBool(func(e *entry) *bool { return &e.config.InsecureSkipVerify })},
	{"zone", entryText(func(e *entry) *string { return &e.config.Zone })},
	{"server_name", entryText(func(e *entry) *string { return &e.config.ServerName })},
	{"events", entryText(func(e *entry) *string { return &e.config.Events })},
	{"role", entryText(func(e *entry) *string { return &e.config.Role })},
	{"kv_transfer", entryText(func(e *entry) *string { return &e.config.KVTransfer })},
	{"bootstrap_port", (*entry).setBootstrapPort},
	{drainingKey, entryBool(func(e *entry) *bool { return &e.config.Draining })},
}

// drainingKey is allowed in discovery files, but not in the settings.
const drainingKey = "draining"

// BackendKeys are the keys of a backend that is written as a mapping in the settings.
func BackendKeys() []string {
	var keys []string
	for _, f := range entryFields {
		if f.key != drainingKey {
			keys = append(keys, f.key)
		}
	}
	return keys
}

// EntryFault is one thing wrong with a backend of a file.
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
// its API key file, or "". If there are faults, c is incomplete.
func ReadBackend(v document.Value) (c backend.Config, keyFile string, faults []EntryFault) {
	return readBackend(v, BackendKeys())
}

func readBackend(v document.Value, keys []string) (backend.Config, string, []EntryFault) {
	if strings.HasPrefix(v.Text, "=") {
		return backend.Config{}, "", []EntryFault{{v.Line, "id", fmt.Sprintf("%.160q has none: want URL or ID=URL, such as gpu-1=http://10.0.0.1:8000", v.Text)}}
	}
	if v.Kind == document.Scalar {
		v = splitShort(v)
	}
	if v.Kind != document.Mapping {
		return backend.Config{}, "", []EntryFault{{v.Line, "", "is " + v.Is() + ": want [ID=]URL, or a mapping of " + strings.Join(keys, ", ")}}
	}
	var e entry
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
		if err := e.set(f, keys); err != nil {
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
	return c, e.keyFile, faults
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

func (e *entry) set(f document.Field, keys []string) error {
	if f.First > 0 {
		return fmt.Errorf("is there on line %d already: keep one", f.First)
	}
	for _, known := range entryFields {
		if known.key == f.Key && slices.Contains(keys, f.Key) {
			if f.Value.Kind == document.Nothing { // exporters write null for unset values
				return nil
			}
			return known.set(e, f.Value)
		}
	}
	return fmt.Errorf("no such key: want one of %s", strings.Join(keys, ", "))
}

// scalarText returns the text of a scalar, or an error.
func scalarText(v document.Value) (string, error) {
	if v.Kind != document.Scalar {
		return "", fmt.Errorf("is %s: want a single value", v.Is())
	}
	return v.Text, nil
}

func entryText(at func(*entry) *string) func(*entry, document.Value) error {
	return func(e *entry, v document.Value) (err error) {
		*at(e), err = scalarText(v)
		return err
	}
}

func entryBool(at func(*entry) *bool) func(*entry, document.Value) error {
	return func(e *entry, v document.Value) error {
		text, err := scalarText(v)
		if err == nil {
			*at(e), err = document.Bool(text)
		}
		return err
	}
}

func (e *entry) setWeight(v document.Value) error {
	text, err := scalarText(v)
	if err != nil {
		return err
	}
	if e.config.Weight, err = strconv.ParseFloat(text, 64); err != nil || math.IsNaN(e.config.Weight) || math.IsInf(e.config.Weight, 0) {
		e.config.Weight = 1
		return fmt.Errorf("%.40q is no number: want one such as 1.5", text)
	}
	return nil
}

func (e *entry) setCacheTokens(v document.Value) error {
	text, err := scalarText(v)
	if err != nil {
		return err
	}
	if e.config.CacheTokens, err = document.Int(text); err != nil {
		e.config.CacheTokens = 0
		return fmt.Errorf("%.40q is no whole number: want one such as 400000", text)
	}
	return nil
}

func (e *entry) setBootstrapPort(v document.Value) error {
	text, err := scalarText(v)
	if err != nil {
		return err
	}
	port, err := readPort(text)
	e.config.BootstrapPort = int(port)
	return err
}

func (e *entry) setModels(v document.Value) error {
	list, ok := v.Elements()
	if !ok || v.Kind == document.Mapping {
		return fmt.Errorf("is %s: want a list of names", v.Is())
	}
	for _, name := range list {
		text, err := scalarText(name)
		if err != nil {
			return err
		}
		e.config.Models = append(e.config.Models, text)
	}
	return nil
}

// setKey reads the API key from its file. Configurations never hold the key itself.
func (e *entry) setKey(v document.Value) error {
	name, err := scalarText(v)
	if err != nil {
		return err
	}
	e.keyFile = name
	e.config.APIKey, err = readKey(name)
	return err
}
