package tenant

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"kvca/proxy/document"
)

const maxFaults = 50

// form takes the file's values to settings and notes all that is wrong with them. No
// fault shows a value from where secrets stand.
type form struct {
	path   string
	secret bool // keys of mappings aren't shown now
	faults []error
	untold int
}

// place is where a value stands.
type place struct {
	line int
	at   string // the keys that lead to it, from the tenant on
}

func (p place) of(line int, name string) place {
	if p.at != "" {
		name = p.at + "." + name
	}
	return place{line, name}
}

// taker takes the value at a place.
type taker func(n document.Value, p place)

func (f *form) fault(p place, format string, args ...any) {
	if len(f.faults) == maxFaults {
		f.untold++
		return
	}
	text := fmt.Sprintf(format, args...)
	if p.at != "" {
		text = p.at + ": " + text
	}
	if p.line > 0 {
		text = fmt.Sprintf("%s:%d: %s", f.path, p.line, text)
	} else {
		text = fmt.Sprintf("%s: %s", f.path, text)
	}
	f.faults = append(f.faults, errors.New(text))
}

// faultCount is how many faults there are so far.
func (f *form) faultCount() int { return len(f.faults) + f.untold }

// err joins all faults.
func (f *form) err() error {
	if f.untold > 0 {
		return errors.Join(append(f.faults, fmt.Errorf("%s: and %d faults more", f.path, f.untold))...)
	}
	return errors.Join(f.faults...)
}

// document reads the text and returns its top value, of kind document.Unreadable where nothing
// of it can be used.
func (f *form) document(text []byte) document.Value {
	top, faults := document.Read(text)
	for _, wrong := range faults {
		f.fault(place{line: wrong.Line}, "%s", wrong.Text)
	}
	return top
}

// mapping hands each value of a mapping to the taker of its key.
func (f *form) mapping(n document.Value, p place, takers map[string]taker) {
	known := func(name string) bool { return takers[name] != nil }
	f.fields(n, p, known, func(name string, n document.Value, at place) {
		if take := takers[name]; take != nil {
			take(n, at)
			return
		}
		f.fault(at, "no such key: want %s", meant(name, takers))
	})
}

// meant is what to write in place of a key that isn't there.
func meant(name string, takers map[string]taker) string {
	for word, key := range map[string]string{"rpm": "requests_per_second", "requests_per_minute": "requests_per_second", "tpm": "tokens_per_second", "tokens_per_minute": "tokens_per_second"} {
		if strings.HasPrefix(name, word) && takers[key] != nil {
			return key + ", a 60th of it"
		}
	}
	names := slices.Sorted(maps.Keys(takers))
	return "one of " + strings.Join(names, ", ")
}

// fields hands each key and value of a mapping to take. A key that stands there twice
// is taken once; one that may be a secret is shown only where it is known.
func (f *form) fields(n document.Value, p place, known func(name string) bool, take func(name string, n document.Value, at place)) {
	switch n.Kind {
	case document.Mapping:
	case document.Nothing: // taken for {}, it could be limits that are gone
		f.fault(p, "has nothing below it: want a mapping, {} for an empty one, or take the line out")
	default:
		f.wrongKind(n, p, "a mapping")
	}
	for _, field := range n.Fields {
		at := place{field.Line, p.at}
		if !f.secret || known(field.Key) {
			at = p.of(at.line, show(field.Key))
		}
		if field.First > 0 {
			f.fault(at, "is there on line %d already: keep one", field.First)
			continue
		}
		take(field.Key, field.Value, at)
	}
}

// show shortens what a fault quotes.
func show(text string) string {
	if quoted := fmt.Sprintf("%.64q", text); len(quoted) != len(text)+2 {
		return quoted
	}
	return text
}

// list hands each element of a list to take. A single value is a list of one.
func (f *form) list(n document.Value, p place, of string, take taker) {
	list, ok := n.Elements()
	if !ok || n.Kind == document.Mapping {
		f.wrongKind(n, p, "a list of "+of)
		return
	}
	for _, e := range list {
		take(e, place{e.Line, p.at})
	}
}

func (f *form) wrongKind(n document.Value, p place, want string) {
	f.fault(p, "is %s: want %s", n.Is(), want)
}

// text reads a single value as it was written.
func (f *form) text(n document.Value, p place, want string) (string, bool) {
	if n.Kind != document.Scalar {
		f.wrongKind(n, p, want)
		return "", false
	}
	return n.Text, true
}

// number makes the taker of a number between two bounds.
func (f *form) number(into *float64, least, most float64) taker {
	want := fmt.Sprintf("a number from %v to %v", least, most)
	return func(n document.Value, p place) {
		text, ok := f.text(n, p, want)
		if !ok {
			return
		}
		v, err := strconv.ParseFloat(text, 64)
		if err != nil || !(v >= least && v <= most) {
			f.fault(p, "%.40q: want %s", text, want)
			return
		}
		*into = v
	}
}

// count makes the taker of a whole number between two bounds.
func (f *form) count(into *int, least, most int) taker {
	want := fmt.Sprintf("a whole number from %d to %d", least, most)
	return func(n document.Value, p place) {
		text, ok := f.text(n, p, want)
		if !ok {
			return
		}
		v, err := strconv.Atoi(text)
		if err != nil || v < least || v > most {
			f.fault(p, "%.40q: want %s", text, want)
			return
		}
		*into = v
	}
}

// duration makes the taker of a duration between two bounds.
func (f *form) duration(into *time.Duration, least, most time.Duration) taker {
	want := fmt.Sprintf("a duration from %v to %v, such as 2s", least, most)
	return func(n document.Value, p place) {
		text, ok := f.text(n, p, want)
		if !ok {
			return
		}
		v, err := document.Duration(text)
		if err != nil || v < least || v > most {
			f.fault(p, "%.40q: want %s", text, want)
			return
		}
		*into = v
	}
}

// truth makes the taker of a switch.
func (f *form) truth(into *bool) taker {
	return func(n document.Value, p place) {
		text, ok := f.text(n, p, "true or false")
		if !ok {
			return
		}
		on, err := document.Bool(text)
		if err != nil {
			f.fault(p, "%v", err)
		}
		*into = on
	}
}
