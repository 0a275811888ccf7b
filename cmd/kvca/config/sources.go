package config

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"kvca/internal/filewatch"
	"kvca/proxy/document"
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
}

// fileFacts are what a reload must know of a configuration file beside its settings.
type fileFacts struct {
	name  string
	bytes int
	empty bool // it has no value at all; {} is one
	// bare are the keys of lists that have nothing below them. [] is a list without
	// elements.
	bare []string
}

// given is what one source says of one option.
type given struct {
	origin
	items []document.Value
}

// fromFlag is what the command line says of o.
func (src *Sources) fromFlag(o *Option) (given, bool) {
	values, ok := src.Flags[o.Name]
	return given{origin{place: "--" + o.Name}, scalars(values)}, ok
}

// fromEnv is what the environment says of o. Elements of a list are separated
// by commas; what holds a comma itself has to go into a file or a flag.
func (src *Sources) fromEnv(o *Option) (given, bool) {
	if src.Env == nil {
		return given{}, false
	}
	text, ok := src.Env(o.variable())
	if !ok || text == "" {
		return given{}, false
	}
	values := []string{text}
	if o.Repeats {
		values = nil
		for v := range strings.SplitSeq(text, ",") {
			if v = strings.TrimSpace(v); v != "" { // a comma at the end
				values = append(values, v)
			}
		}
	}
	return given{origin{place: o.variable()}, scalars(values)}, true
}

// byDef is the option's default.
func byDef(o *Option) (given, bool) {
	return given{byDefault, scalars([]string{o.def})}, o.def != ""
}

func scalars(values []string) []document.Value {
	items := make([]document.Value, len(values))
	for i, v := range values {
		items[i] = document.Value{Kind: document.Scalar, Text: v}
	}
	return items
}

// readFile reads the configuration file into what it says, by the option's key.
func (src *Sources) readFile(table []*Option) (byKey map[string]given, facts fileFacts, wrong Faults) {
	if src.File == "" {
		return nil, facts, nil
	}
	text, err := filewatch.ReadSetting(src.File, maxFileBytes)
	if err != nil {
		return nil, facts, Faults{{origin{place: src.File}, "", err.Error()}}
	}
	facts = fileFacts{name: src.File, bytes: len(text)}
	if plain, err := document.Plain(text); err == nil { // else Read says so
		facts.empty = holdsNothing(plain)
	}
	top, unread := document.Read(text)
	for _, f := range unread {
		wrong = append(wrong, fault{origin{src.File, f.Line}, "", f.Text})
	}
	if top.Kind != document.Mapping && top.Kind != document.Nothing && top.Kind != document.Unreadable {
		wrong = append(wrong, fault{origin{src.File, top.Line}, "", "the file holds " + top.Is() + ": want a mapping such as listen: 127.0.0.1:8080"})
	}
	byKey = make(map[string]given, len(top.Fields))
	for _, f := range top.Fields {
		at := origin{src.File, f.Line}
		o := optionOf(table, f.Key)
		if o == nil {
			wrong = append(wrong, fault{at, f.Key, unknownKey(table, f.Key)})
			continue
		}
		if f.First > 0 {
			wrong = append(wrong, fault{at, f.Key, fmt.Sprintf("is there on line %d already: keep one", f.First)})
			continue
		}
		if o.Repeats && f.Value.Kind == document.Nothing {
			facts.bare = append(facts.bare, f.Key)
		}
		items, text := itemsOf(o, f.Value)
		if text != "" {
			wrong = append(wrong, fault{at, f.Key, text})
		}
		byKey[f.Key] = given{at, items}
	}
	return byKey, facts, wrong
}

// holdsNothing is whether a text in YAML has only white space, comments and null: what a
// full disk or a failed template leaves.
func holdsNothing(text []byte) bool {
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

// itemsOf checks the shape of what a file has for o. A single value is a list of one, and
// where o takes pairs a mapping is a list of them.
func itemsOf(o *Option, v document.Value) (items []document.Value, wrong string) {
	if !o.Repeats {
		if v.Kind != document.Scalar {
			return nil, fmt.Sprintf("is %s: want %s", v.Is(), wanted(o))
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

// pairsOf writes a mapping of names to single values, or to lists of them, as NAME=VALUE.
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

func wanted(o *Option) string {
	if o.isSwitch() {
		return "true or false"
	}
	return o.Placeholder
}

func optionOf(table []*Option, key string) *Option {
	for _, o := range table {
		if o.key() == key {
			return o
		}
	}
	return nil
}

// unknownKey says that there is no such key, and which one may be meant.
func unknownKey(table []*Option, key string) string {
	names := make([]string, len(table))
	for i, o := range table {
		names[i] = o.key()
	}
	// As a flag, as a variable or as other programs have it.
	plain := strings.TrimPrefix(strings.ToLower(strings.Trim(strings.ReplaceAll(key, "-", "_"), "_")), "kvca_")
	if near := nearest(plain, names); near != "" {
		return "no such key: want " + near + "?"
	}
	return "no such key: kvca serve --help lists all, with - for _"
}
