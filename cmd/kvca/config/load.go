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
	r := resolver{settings: newSettings()}
	table := r.settings.options()
	inFile, facts, wrong := src.readFile(table)
	for _, o := range src.Ignored {
		delete(inFile, o.key())
	}
	r.faults, r.settings.file, r.settings.Proxy.Version = wrong, facts, cmp.Or(src.Version, "dev")
	if state.NearBound(0, facts.bytes, maxFileBytes) {
		r.settings.warn("%s has %d bytes of at most %d: move the backends to a separate file, with --discover file:PATH", src.File, facts.bytes, maxFileBytes)
	}
	r.reportForeignFlags(src)
	for _, o := range table {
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
	settings *Settings
	faults   Faults
}

// resolveOption applies the winning source of o and validates the others.
func (r *resolver) resolveOption(o *Option, src *Sources, inFile map[string]sourceValues) {
	given := src.valuesOf(o, inFile)
	if len(given) == 0 {
		return
	}
	if !o.Repeats && len(given[0].items) > 1 && len(src.Flags[o.Name]) == 1 {
		r.faults = append(r.faults, fault{given[0].origin, o.key(), "is set by a flag and by its alias: keep one"})
	}
	r.settings.origins[o.key()], r.settings.given[o.key()] = given[0].origin, given[0].items
	r.apply(o, given[0])
	for _, overridden := range given[1:] {
		r.apply(optionOf(Options(), o.key()), overridden) // into settings that are discarded
	}
}

// apply reads the values of one source into the settings.
func (r *resolver) apply(o *Option, g sourceValues) {
	for _, it := range g.items {
		at := origin{g.place, cmp.Or(it.Line, g.line)}
		switch {
		case o.setValue != nil:
			for _, f := range o.setValue(it) {
				f.place = at.place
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

// addKeyedFaults adds errors that begin with a key, at that key's origin. It skips keys that have a fault
// already.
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
