package config

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strings"

	"kvca/proxy/document"
	"kvca/proxy/filewatch"
)

// maxFileBytes bounds a configuration file.
const maxFileBytes = 1 << 20

// Sources are the places that settings come from.
type Sources struct {
	// Version is the program's version, by default "dev".
	Version string
	// Flags holds the values of the given flags, by name without dashes.
	Flags map[string][]string
	// Env looks a variable up; nil for none. An empty variable counts as unset.
	Env func(name string) (string, bool)
	// File is the name of the configuration file, empty for none.
	File string
	// Ignored lists options whose values in the file are not read.
	Ignored []*Option
}

// fileInfo describes a configuration file for the checks of a reload.
type fileInfo struct {
	name  string
	bytes int
	empty bool // it has no value, not even {}
	// bare lists the keys of lists that have no value, not even [].
	bare []string
	// options has the flags' names of all its keys, in the file's order.
	options []string
}

// FileOptions lists the options that the configuration file has, also ignored ones, by their flags' names.
func (s *Settings) FileOptions() []string { return slices.Clone(s.file.options) }

// sourceValues holds one source's values for one option.
type sourceValues struct {
	origin
	items []document.Value
}

// valuesOf returns the values that flag, variable and file give o, in that order, or else its default.
// A variable's list is split at commas, so a value with a comma needs a flag or the file.
func (src *Sources) valuesOf(o *Option, inFile map[string]sourceValues) (given []sourceValues) {
	if values := src.flagValues(o); values.place != "" {
		given = append(given, values)
	}
	if src.Env != nil {
		if text, _ := src.Env(o.variable()); text != "" {
			given = append(given, sourceValues{origin{place: o.variable()}, scalars(o.splitVariable(text))})
		}
	}
	if values, ok := inFile[o.key()]; ok {
		given = append(given, values)
	}
	if len(given) == 0 && o.def != "" {
		given = append(given, sourceValues{byDefault, src.defaultOf(o)})
	}
	return given
}

func (o *Option) splitVariable(text string) (values []string) {
	if !o.Repeats {
		return []string{text}
	}
	for v := range strings.SplitSeq(text, ",") {
		if v = strings.TrimSpace(v); v != "" { // a comma at the end
			values = append(values, v)
		}
	}
	return values
}

func scalars(values []string) []document.Value {
	items := make([]document.Value, len(values))
	for i, v := range values {
		items[i] = document.Value{Kind: document.Scalar, Text: v}
	}
	return items
}

// readFile returns the configuration file's values by option key.
func (src *Sources) readFile(table []*Option) (byKey map[string]sourceValues, facts fileInfo, wrong Faults) {
	if src.File == "" {
		return nil, facts, nil
	}
	text, err := filewatch.ReadSetting(src.File, maxFileBytes)
	if err != nil {
		return nil, facts, Faults{{origin{place: src.File}, "", err.Error()}}
	}
	facts = fileInfo{name: src.File, bytes: len(text)}
	if plain, err := document.Plain(text); err == nil { // Read reports the error
		facts.empty = isBlank(plain)
	}
	top, unread := document.Read(text)
	for _, f := range unread {
		wrong = append(wrong, fault{origin{src.File, f.Line}, "", f.Text})
	}
	if top.Kind != document.Mapping && top.Kind != document.Nothing && top.Kind != document.Unreadable {
		wrong = append(wrong, fault{origin{src.File, top.Line}, "", "the file holds " + top.Is() + ": want a mapping such as listen: 127.0.0.1:8080"})
	}
	byKey = make(map[string]sourceValues, len(top.Fields))
	for _, f := range top.Fields {
		at := origin{src.File, f.Line}
		o := optionOf(table, f.Key)
		if o == nil {
			wrong = append(wrong, fault{at, f.Key, unknownKey(table, f.Key)})
			continue
		}
		if f.First > 0 {
			wrong = append(wrong, fault{at, f.Key, fmt.Sprintf("is already on line %d: keep one", f.First)})
			continue
		}
		if o.Repeats && f.Value.Kind == document.Nothing {
			facts.bare = append(facts.bare, f.Key)
		}
		items, text := itemsOf(o, f.Value)
		if text != "" {
			wrong = append(wrong, fault{at, f.Key, text})
		}
		facts.options = append(facts.options, o.Name)
		byKey[f.Key] = sourceValues{at, items}
	}
	return byKey, facts, wrong
}

// isBlank reports whether a YAML text has only white space, comments and null.
func isBlank(text []byte) bool {
	for line := range bytes.Lines(text) {
		switch line = bytes.TrimSpace(line); {
		case len(line) == 0 || line[0] == '#':
		case slices.Contains([]string{"---", "...", "null", "~"}, string(line)):
		default:
			return false
		}
	}
	return true
}

// itemsOf returns a file's value for o as a list, or what is wrong with its shape. If o takes
// pairs, it accepts a mapping.
func itemsOf(o *Option, v document.Value) (items []document.Value, wrong string) {
	if !o.Repeats {
		if v.Kind != document.Scalar {
			return nil, fmt.Sprintf("is %s: want %s", v.Is(), cmp.Or(o.Placeholder, "true or false"))
		}
		return []document.Value{v}, ""
	}
	list, ok := v.Elements()
	if v.Kind == document.Mapping && o.setValue == nil {
		list, ok = pairsOf(v)
		ok = ok && strings.Contains(o.Placeholder, "=")
	}
	if !ok {
		return nil, fmt.Sprintf("is %s: want a list of %s", v.Is(), o.Placeholder)
	}
	return list, ""
}

// pairsOf converts a mapping of names to values, or to lists of values, into NAME=VALUE items.
func pairsOf(v document.Value) (list []document.Value, ok bool) {
	for _, f := range v.Fields {
		values, isList := f.Value.Elements()
		if !isList || len(values) == 0 {
			return nil, false
		}
		for _, one := range values {
			if one.Kind != document.Scalar {
				return nil, false
			}
			list = append(list, document.Value{Line: f.Line, Kind: document.Scalar, Text: f.Key + "=" + one.Text})
		}
	}
	return list, true
}

func optionOf(table []*Option, key string) *Option {
	for _, o := range table {
		if o.key() == key {
			return o
		}
	}
	return nil
}
