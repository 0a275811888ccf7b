package config

import (
	"cmp"
	"slices"

	"kvca/proxy/document"
	"kvca/state"
)

// Load makes settings of what was given. For each option the first of flag,
// environment, file and default counts; what a later one says is checked all
// the same, since it will count one day. The error is of type faults and holds
// all of them.
func Load(src Sources) (*Settings, error) { return src.resolve(false) }

// Check also reads the files that a node opens only when it starts, and finds
// all that it would refuse.
func Check(src Sources) (*Settings, error) { return src.resolve(true) }

func (src *Sources) resolve(check bool) (*Settings, error) {
	r := resolver{table: Options(), settings: newSettings()}
	inFile, facts, wrong := src.readFile(r.table)
	r.faults, r.settings.read, r.settings.Proxy.Version = wrong, facts, cmp.Or(src.Version, "dev")
	if state.NearBound(0, facts.bytes, maxFileBytes) {
		r.settings.warn("%s has %d bytes of the %d that it may have: backends can stand in a file of their own, with --discover file:PATH", src.File, facts.bytes, maxFileBytes)
	}
	for _, o := range r.table {
		r.choose(o, src, inFile)
	}
	r.settings.Cluster.addressed = r.settings.origins["gossip"] != byDefault || r.settings.origins["link"] != byDefault
	r.note(r.settings.finish())
	if check {
		r.note(r.settings.checkStart())
	}
	// Those of the file come in its order, the others behind them.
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

// choose applies what counts for o and checks what doesn't.
func (r *resolver) choose(o *Option, src *Sources, inFile map[string]given) {
	target := r.settings
	offer := func(g given, ok bool) {
		if !ok {
			return
		}
		if target == r.settings {
			r.settings.origins[o.key()] = g.origin
			r.settings.given[o.key()] = g.items
		}
		r.apply(o, target, g)
		target = newSettings() // whatever comes now is checked and forgotten
	}
	offer(src.fromFlag(o))
	offer(src.fromEnv(o))
	g, ok := inFile[o.key()]
	offer(g, ok)
	if target == r.settings {
		offer(byDef(o))
	}
}

// apply reads the values of one source into the settings.
func (r *resolver) apply(o *Option, to *Settings, g given) {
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

// note takes faults of the settings as a whole. One of two keys is put where the
// first of them was set. Single values that are at fault were noted before, so
// then only what no value accounts for is of interest.
func (r *resolver) note(wrong []error) {
	noted := r.faulty()
	for _, err := range wrong {
		key := keyOfFault(err.Error())
		at, known := r.settings.origins[key]
		if !known {
			at = byDefault
		}
		if !noted[key] {
			r.faults = append(r.faults, fault{at, key, trimKey(err.Error(), key)})
		}
	}
}

// faulty are the keys that have a fault already.
func (r *resolver) faulty() map[string]bool {
	keys := make(map[string]bool)
	for _, f := range r.faults {
		keys[f.key] = true
	}
	return keys
}

// keyNames are keys that the parts of a node have other names for.
var keyNames = map[string]string{"max_conns": "max_connections"}

// keyOfFault is the key that a part's fault begins with.
func keyOfFault(text string) string {
	word := leadingWord(text)
	return cmp.Or(keyNames[word], word)
}

// trimKey takes the key off a fault, which shows it by itself.
func trimKey(text, key string) string {
	word := leadingWord(text)
	rest := text[len(word):]
	if keyOfFault(text) != key {
		return text
	}
	for len(rest) > 0 && (rest[0] == ':' || rest[0] == ' ') {
		rest = rest[1:]
	}
	return rest
}
