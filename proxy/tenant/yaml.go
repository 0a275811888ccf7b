package tenant

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"kvca/internal/document"
)

const maxFaults = 50

// decoder converts YAML values to settings and collects all errors. It never quotes a value that
// may be a secret.
type decoder struct {
	path       string
	secret     bool // hide unknown mapping keys in errors
	faults     []error
	faultLines []int // the lines of those errors that have one
	omitted    int
}

// position is the location of a value in the file.
type position struct {
	line int
	path string // the path of keys, starting at the tenant
}

func (p position) child(line int, name string) position {
	if p.path != "" {
		name = p.path + "." + name
	}
	return position{line, name}
}

// decodeFunc decodes the value at a position.
type decodeFunc func(n document.Value, p position)

func (f *decoder) fault(p position, format string, args ...any) {
	if len(f.faults) == maxFaults {
		f.omitted++
		return
	}
	text := fmt.Sprintf(format, args...)
	if p.path != "" {
		text = p.path + ": " + text
	}
	if p.line > 0 {
		f.faultLines = append(f.faultLines, p.line)
		text = fmt.Sprintf("%s:%d: %s", f.path, p.line, text)
	} else {
		text = fmt.Sprintf("%s: %s", f.path, text)
	}
	f.faults = append(f.faults, errors.New(text))
}

// faultCount returns how many errors there are so far.
func (f *decoder) faultCount() int { return len(f.faults) + f.omitted }

// err joins all errors.
func (f *decoder) err() error {
	if f.omitted > 0 {
		return errors.Join(append(f.faults, fmt.Errorf("%s: and %d more errors", f.path, f.omitted))...)
	}
	return errors.Join(f.faults...)
}

// mapping passes each value of a mapping to the function for its key.
func (f *decoder) mapping(n document.Value, p position, takers map[string]decodeFunc) {
	known := func(name string) bool { return takers[name] != nil }
	f.fields(n, p, known, func(name string, n document.Value, at position) {
		if take := takers[name]; take != nil {
			take(n, at)
			return
		}
		f.fault(at, "unknown field: want %s", suggestKey(name, takers))
	})
}

// suggestKey suggests a replacement for an unknown key.
func suggestKey(name string, takers map[string]decodeFunc) string {
	for word, key := range map[string]string{"rpm": "requests_per_second", "requests_per_minute": "requests_per_second", "tpm": "tokens_per_second", "tokens_per_minute": "tokens_per_second"} {
		if strings.HasPrefix(name, word) && takers[key] != nil {
			return key + ", a 60th of it"
		}
	}
	names := "one of " + strings.Join(slices.Sorted(maps.Keys(takers)), ", ")
	if name == "name" && takers["hash"] != nil {
		return names + "; if this is a tenant, indent it like the other tenants"
	}
	return names
}

// fields passes each key and value of a mapping to take. It reports and skips duplicates. If keys
// may be secrets, errors show only the known ones.
func (f *decoder) fields(n document.Value, p position, known func(name string) bool, take func(name string, n document.Value, at position)) {
	switch n.Kind {
	case document.Mapping:
	case document.Nothing: // treating it as {} could silently drop limits
		f.fault(p, "has nothing below it: want a mapping, {} for an empty one, or take the line out")
	default:
		f.wrongKind(n, p, "a mapping")
	}
	for _, field := range n.Fields {
		at := position{field.Line, p.path}
		if !f.secret || known(field.Key) {
			at = p.child(at.line, shorten(field.Key))
		}
		if field.First > 0 {
			f.fault(at, "is already on line %d: keep one", field.First)
			continue
		}
		take(field.Key, field.Value, at)
	}
}

// shorten truncates a text that an error quotes.
func shorten(text string) string {
	if quoted := fmt.Sprintf("%.64q", text); len(quoted) != len(text)+2 {
		return quoted
	}
	return text
}

// list hands each element of a list to take. A single value is a list of one.
func (f *decoder) list(n document.Value, p position, of string, take decodeFunc) {
	list, ok := n.Elements()
	if !ok || n.Kind == document.Mapping {
		f.wrongKind(n, p, "a list of "+of)
		return
	}
	for _, e := range list {
		take(e, position{e.Line, p.path})
	}
}

func (f *decoder) wrongKind(n document.Value, p position, want string) {
	f.fault(p, "is %s: want %s", n.Is(), want)
}

// scalar returns a decoder that passes a single value's text to take, and records its error. want
// describes the value, for one of another shape.
func (f *decoder) scalar(want string, take func(text string) error) decodeFunc {
	return func(n document.Value, p position) {
		if n.Kind != document.Scalar {
			f.wrongKind(n, p, want)
		} else if err := take(n.Text); err != nil {
			f.fault(p, "%v", err)
		}
	}
}

// optional returns take for a key that may appear without a value.
func optional(take decodeFunc) decodeFunc {
	return func(n document.Value, p position) {
		if n.Kind != document.Nothing {
			take(n, p)
		}
	}
}

// noting returns take, but also stores the value's position.
func noting(at *position, take decodeFunc) decodeFunc {
	return func(n document.Value, p position) {
		*at = p
		take(n, p)
	}
}

// inRange returns a decoder for a value between two bounds. format describes them in errors.
func inRange[T cmp.Ordered](f *decoder, into *T, least, most T, format string, parse func(string) (T, error)) decodeFunc {
	want := fmt.Sprintf(format, least, most)
	return f.scalar(want, func(text string) error {
		v, err := parse(text)
		if err != nil || !(v >= least && v <= most) { // also rejects NaN
			return fmt.Errorf("%.40q: want %s", text, want)
		}
		*into = v
		return nil
	})
}

func (f *decoder) number(into *float64, least, most float64) decodeFunc {
	return inRange(f, into, least, most, "a number from %v to %v", func(s string) (float64, error) { return strconv.ParseFloat(s, 64) })
}

// percent returns a decoder for a number from 0 to 100, with or without a percent sign.
func (f *decoder) percent(into *float64) decodeFunc {
	return inRange(f, into, 0, 100, "a number from %v to %v", func(s string) (float64, error) {
		return strconv.ParseFloat(strings.TrimSpace(strings.TrimSuffix(s, "%")), 64)
	})
}

func (f *decoder) integer(into *int, least, most int) decodeFunc {
	return inRange(f, into, least, most, "a whole number from %d to %d", document.Int)
}

func (f *decoder) duration(into *time.Duration, least, most time.Duration) decodeFunc {
	return inRange(f, into, least, most, "a duration from %v to %v, such as 2s", document.Duration)
}

// boolean returns a decoder for true or false.
func (f *decoder) boolean(into *bool) decodeFunc {
	return f.scalar("true or false", func(text string) (err error) {
		*into, err = document.Bool(text)
		return err
	})
}
