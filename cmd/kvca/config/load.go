package config

import (
	"cmp"
	"slices"
	"strings"

	"kvca/proxy/document"
	"kvca/state"
)

// Load returns the settings. Each option comes from the first of flag, variable, file and default.
// Overridden values are validated too, since they may apply later. The error is of type [Faults];
// the settings are never nil and carry the warnings.
func Load(src Sources) (*Settings, error) { return src.resolve(false) }

// Check is like Load, but also tries the files and addresses that a node opens at startup.
func Check(src Sources) (*Settings, error) { return src.resolve(true) }

func (src *Sources) resolve(check bool) (*Settings, error) {
	r := resolver{table: Options(), settings: newSettings()}
	inFile, facts, wrong := src.readFile(r.table)
	r.faults, r.settings.file, r.settings.Proxy.Version = wrong, facts, cmp.Or(src.Version, "dev")
	if state.NearBound(0, facts.bytes, maxFileBytes) {
		r.settings.warn("%s has %d bytes of the %d that it may have: backends can stand in a file of their own, with --discover file:PATH", src.File, facts.bytes, maxFileBytes)
	}
	for _, o := range r.table {
		r.resolveOption(o, src, inFile)
	}
	r.settings.Cluster.portsGiven = r.settings.origins["gossip"] != byDefault || r.settings.origins["link"] != byDefault
	r.addKeyedFaults(r.settings.finish())
	if check {
		r.addKeyedFaults(r.settings.checkStart())
	}
	// Faults of the file come first, by line.
	slices.SortStableFunc(r.faults, func(a, b fault) int {
		return cmp.Or(-cmp.Compare(min(a.line, 1), min(b.line, 1)), cmp.Compare(a.line, b.line))
	})
	return r.settings, r.faults.Err()
}

type resolver struct {
	table    []*Option
	settings *Settings
	faults   Faults
}

// resolveOption applies the winning source of o and validates the others.
func (r *resolver) resolveOption(o *Option, src *Sources, inFile map[string]sourceValues) {
	target := r.settings
	offer := func(g sourceValues, ok bool) {
		if !ok {
			return
		}
		if target == r.settings {
			r.settings.origins[o.key()] = g.origin
			r.settings.given[o.key()] = g.items
		}
		r.apply(o, target, g)
		target = newSettings() // later sources are validated and discarded
	}
	offer(src.fromFlag(o))
	offer(src.fromEnv(o))
	g, ok := inFile[o.key()]
	offer(g, ok)
	if target == r.settings {
		offer(fromDefault(o))
	}
}

// apply reads the values of one source into the settings.
func (r *resolver) apply(o *Option, to *Settings, g sourceValues) {
	for _, it := range g.items {
		at := g.origin
		if it.Line > 0 {
			at.line = it.Line
		}
		switch {
		case o.setValue != nil:
			for _, f := range o.setValue(to, it) {
				f.place = at.place
				r.faults = append(r.faults, f)
			}
		case it.Kind != document.Scalar:
			r.faults = append(r.faults, fault{at, o.key(), "holds " + it.Is() + ": want " + wanted(o)})
		default:
			if err := o.set(to, it.Text); err != nil {
				r.faults = append(r.faults, fault{at, o.key(), err.Error()})
			}
		}
	}
}

// addKeyedFaults adds errors that begin with a key, at that key's origin. It skips keys that have a fault
// already.
func (r *resolver) addKeyedFaults(wrong []error) {
	noted := r.faultyKeys()
	for _, err := range wrong {
		word := leadingWord(err.Error())
		key := cmp.Or(keyNames[word], word)
		at, known := r.settings.origins[key]
		if !known {
			at = byDefault
		}
		if !noted[key] {
			r.faults = append(r.faults, fault{at, key, strings.TrimLeft(err.Error()[len(word):], ": ")})
		}
	}
}

// faultyKeys returns the keys that have a fault.
func (r *resolver) faultyKeys() map[string]bool {
	keys := make(map[string]bool)
	for _, f := range r.faults {
		keys[f.key] = true
	}
	return keys
}

// keyNames maps the components' own names for settings to option keys.
var keyNames = map[string]string{"max_conns": "max_connections"}
