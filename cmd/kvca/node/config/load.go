package config

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/xrash/smetrics"

	"kvca/internal/document"
	"kvca/internal/filewatch"
	"kvca/state"
)

// Load returns the settings. Each option comes from the first of flag, variable, file and default.
// Overridden values are validated too, since they may apply later. The error is of type [Faults];
// the settings are never nil and carry the warnings.
func Load(src Sources) (*Settings, error) { return src.resolve(false) }

// Check is like Load, but also tries the files and addresses that a node opens at startup.
func Check(src Sources) (*Settings, error) { return src.resolve(true) }

func (src *Sources) resolve(check bool) (*Settings, error) {
	r := resolver{settings: newSettings()}
	table := r.settings.options()
	inFile, facts, wrong := src.readFile(table)
	for _, o := range src.Ignored {
		delete(inFile, o.key())
	}
	for key, values := range src.kept {
		if delete(inFile, key); values.position != "" {
			inFile[key] = values
		}
	}
	r.faults, r.settings.file, r.settings.Proxy.Version = wrong, facts, cmp.Or(src.Version, "dev")
	if state.NearBound(0, facts.bytes, maxFileBytes) {
		r.settings.warn("%s has %d bytes of at most %d: move the backends to a separate file, with --discover file:PATH", src.File, facts.bytes, maxFileBytes)
	}
	r.reportForeignFlags(src)
	r.checkConnector(src)
	for _, o := range table {
		r.resolveOption(o, src, inFile)
	}
	r.settings.Cluster.portsGiven = r.settings.origins["gossip"] != byDefault || r.settings.origins["link"] != byDefault
	r.addKeyedFaults(r.settings.finish())
	if check {
		r.addKeyedFaults(r.settings.checkStart())
	}
	// Errors in the file come first, by line. The errors in flags and variables have the line 0.
	slices.SortStableFunc(r.faults, func(a, b fault) int {
		return cmp.Or(-cmp.Compare(min(a.line, 1), min(b.line, 1)), cmp.Compare(a.line, b.line))
	})
	return r.settings, r.faults.Err()
}

type resolver struct {
	settings *Settings
	faults   Faults
}

// resolveOption applies the winning source of o and validates the others. An option's setter writes
// into the Settings for which its table was made. So each call of Options, which makes new
// Settings, gives a place to try a value without effect.
func (r *resolver) resolveOption(o *Option, src *Sources, inFile map[string]sourceValues) {
	given := src.valuesOf(o, inFile)
	if len(given) == 0 {
		return
	}
	// An alias is a flag of sglang-router or vllm-router that sets the same option; see
	// router_flags.go.
	if !o.Repeats && len(given[0].items) > 1 && len(src.Flags[o.Name]) == 1 {
		r.faults = append(r.faults, fault{given[0].origin, o.key(), "is set by a flag and by its alias: keep one"})
	}
	r.settings.origins[o.key()], r.settings.given[o.key()] = given[0].origin, given[0].items
	r.apply(o, given[0])
	r.settings.warnOfVariables(o, given[0])
	for _, overridden := range given[1:] {
		r.apply(optionOf(Options(), o.key()), overridden) // into settings that are discarded
	}
}

// apply reads the values of one source into the settings.
func (r *resolver) apply(o *Option, g sourceValues) {
	for _, it := range g.items {
		at := origin{g.position, cmp.Or(it.Line, g.line)}
		switch {
		case o.setValue != nil:
			for _, f := range o.setValue(it) {
				f.position = at.position
				r.faults = append(r.faults, f)
			}
		case it.Kind != document.Scalar:
			r.faults = append(r.faults, fault{at, o.key(), "holds " + it.Is() + ": want " + cmp.Or(o.Placeholder, "true or false")})
		default:
			if err := o.set(it.Text); err != nil {
				r.faults = append(r.faults, fault{at, o.key(), err.Error()})
			}
		}
	}
}

// addKeyedFaults adds errors that begin with a key, at that key's origin. It skips keys that have
// an error already.
func (r *resolver) addKeyedFaults(wrong []error) {
	earlier := r.faults
	for _, err := range wrong {
		key := leadingWord.FindString(err.Error())
		if !slices.ContainsFunc(earlier, func(f fault) bool { return f.key == key }) {
			at := cmp.Or(r.settings.origins[key], byDefault)
			r.faults = append(r.faults, fault{at, key, strings.TrimLeft(err.Error()[len(key):], ": ")})
		}
	}
}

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
	// text is that file's content if the caller has read it. See ReadChanged.
	text []byte
	// Ignored lists options whose values in the file are not read.
	Ignored []*Option
	// kept has the values that replace the file's, by their keys. One without an origin leaves its
	// key out.
	kept map[string]sourceValues
}

// ReadChanged returns sources that have a changed configuration file as it was when it was
// complete, and the file's stamp of that time. It takes up to eight seconds. ok is false if the
// file was never complete, or ctx has ended. Calling it on the result of the last call lets it
// recognize a half-written version of the same file.
func (src Sources) ReadChanged(ctx context.Context) (read Sources, stamp filewatch.Stamp, ok bool) {
	whole, ok := filewatch.ReadChanged(ctx, src.File, maxFileBytes, src.text)
	if ok {
		src.text = whole.Contents[0]
	}
	return src, whole.Stamp, ok
}

// WithFileRead returns sources that have the configuration file as it is now. If it can't be read,
// Load has the error.
func (src Sources) WithFileRead() Sources {
	src.text, _ = filewatch.Read(src.File, maxFileBytes)
	return src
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

// FileOptions lists the options that the configuration file has, also ignored ones, by their flags'
// names.
func (s *Settings) FileOptions() []string { return slices.Clone(s.file.options) }

// sourceValues holds one source's values for one option.
type sourceValues struct {
	origin
	items []document.Value
}

// valuesOf returns the values that flag, variable and file give o, in that order, or else its
// default. A variable's list is split at commas, so a value with a comma needs a flag or the file.
func (src *Sources) valuesOf(o *Option, inFile map[string]sourceValues) (given []sourceValues) {
	if values := src.flagValues(o); values.position != "" {
		given = append(given, values)
	}
	if src.Env != nil {
		if text, _ := src.Env(o.variable()); text != "" {
			given = append(given, sourceValues{origin{position: o.variable()}, scalars(o.splitVariable(text))})
		}
	}
	if values, ok := inFile[o.key()]; ok {
		given = append(given, values)
	}
	if len(given) == 0 && o.def != "" {
		given = append(given, sourceValues{byDefault, src.defaultOf(o)})
	}
	for i := range given {
		given[i].items = o.withLowerWords(given[i].items)
	}
	return given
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
	text := src.text
	if text == nil {
		var err error
		if text, err = filewatch.ReadSetting(src.File, maxFileBytes); err != nil {
			return nil, facts, Faults{{origin{position: src.File}, "", err.Error()}}
		}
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
		wrong = append(wrong, fault{origin{src.File, top.Line}, "", "the file contains " + top.Is() + ": want a mapping such as listen: 127.0.0.1:8080"})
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

// suggest returns the name closest to word, or "" if none is within two edits.
func suggest(word string, names []string) string {
	best, fewest := "", 3
	for _, name := range names {
		if n := smetrics.WagnerFischer(word, name, 1, 1, 1); n < fewest {
			best, fewest = name, n
		}
	}
	return best
}

// unknownKey returns the message for an unknown key, with a suggestion.
func unknownKey(table []*Option, key string) string {
	names := make([]string, len(table))
	for i, o := range table {
		names[i] = o.key()
	}
	// The key may be spelled like a flag or a variable.
	plain := strings.TrimPrefix(strings.ToLower(strings.Trim(strings.ReplaceAll(key, "-", "_"), "_")), "kvca_")
	if near := suggest(plain, names); near != "" {
		return "no such key: want " + near + "?"
	}
	return "no such key: kvca serve --help lists all, with - for _"
}

// otherVariables are valid variables that are not options.
var otherVariables = []string{
	"KVCA_CONFIG", "KVCA_TOKEN_FILE", "KVCA_CA_FILE", "KVCA_SERVER_NAME", "KVCA_NODE", "KVCA_NAME", "KVCA_ENGINE",
}

// kubernetesSuffix matches the suffixes of variables that Kubernetes creates for a service, such as
// KVCA_PORT.
var kubernetesSuffix = regexp.MustCompile(`_(SERVICE_HOST|SERVICE_PORT(_\w+)?|PORT(_\d+_(TCP|UDP|SCTP)(_(PROTO|PORT|ADDR))?)?)$`)

// protectingOptions are the options whose absence leaves the node unprotected, without any request
// failing.
var protectingOptions = []string{
	"keys-file", "hash-key-file", "admin-token-file", "cluster-secret-file", "tls-client-ca", "admin-tls-client-ca", "picker-tls-client-ca",
}

// CheckUnknownVariables adds a warning for each KVCA_* variable that has no effect. It returns an
// error for one that was meant to protect the node, such as KVCA_KEY_FILE or KVCA_ADMIN_TOKEN,
// unless that protection is set in another way. It never shows values.
func (s *Settings) CheckUnknownVariables(environ []string) error {
	known := slices.Clone(otherVariables)
	isMissing := make(map[string]bool)
	for _, o := range Options() {
		known = append(known, o.variable())
		isMissing[o.variable()] = slices.Contains(protectingOptions, o.Name) && !s.hasOwnValue(o)
	}
	var faults []error
	for _, v := range environ {
		name, _, _ := strings.Cut(v, "=")
		if !strings.HasPrefix(name, "KVCA_") || slices.Contains(known, name) || kubernetesSuffix.MatchString(name) {
			continue
		}
		near := suggest(name, known)
		if slices.Contains(known, name+"_FILE") {
			near = name + "_FILE"
		}
		switch {
		case isMissing[near]:
			faults = append(faults, fmt.Errorf("the variable %s is not a setting, so the node would lack that protection: want %s with a file's name, or unset it", name, near))
		case near != "":
			s.warn("the variable %s is not a setting and has no effect: want %s?", name, near)
		default:
			s.warn("the variable %s is not a setting and has no effect: kvca serve --help lists them", name)
		}
	}
	return errors.Join(faults...)
}
