package config

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// Faults is an error that lists all errors, in file order.
type Faults []fault

// fault is one configuration error. Its text quotes the value and says what would be right.
type fault struct {
	origin
	key  string // in its file spelling, or ""
	text string
}

// origin is where a value came from.
type origin struct {
	// place is a flag with its dashes, a variable name or a file name.
	position string
	// line is the line in a file, 0 elsewhere.
	line int
}

// byDefault is the origin of default values.
var byDefault = origin{position: "default"}

func (o origin) String() string {
	if o.line > 0 {
		return fmt.Sprintf("%s:%d", o.position, o.line)
	}
	return o.position
}

// isNamedLike reports whether the origin is the flag or variable of key, so a message need not
// repeat it.
func (o origin) isNamedLike(key string) bool {
	name, flag := strings.CutPrefix(o.position, "--")
	if !flag {
		name, _ = strings.CutPrefix(o.position, "KVCA_")
	}
	plain := func(s string) string { return strings.ToLower(strings.ReplaceAll(s, "-", "_")) }
	return o.line == 0 && plain(name) == plain(key)
}

func (f fault) String() string {
	if f.key == "" || f.isNamedLike(f.key) {
		return fmt.Sprintf("%v: %s", f.origin, f.text)
	}
	return fmt.Sprintf("%v: %s: %s", f.origin, f.key, f.text)
}

func (fs Faults) Error() string {
	lines := make([]string, len(fs))
	for i, f := range fs {
		lines[i] = f.String()
	}
	return strings.Join(lines, "\n")
}

// maxPositions keeps the positions of errors in a file that is wrong throughout small enough to be
// sent to peers.
const maxPositions = 50

// Places says where the first errors are, as in "line 7 (policy)". It quotes no value and no
// unknown key, which may be secrets.
func (fs Faults) Places() (positions []string) {
	table := Options()
	for _, f := range fs[:min(len(fs), maxPositions)] {
		key, _, _ := strings.Cut(f.key, ":")
		switch isOption := optionOf(table, key) != nil; {
		case f.line > 0 && isOption:
			positions = append(positions, fmt.Sprintf("line %d (%s)", f.line, key))
		case f.line > 0:
			positions = append(positions, fmt.Sprintf("line %d", f.line))
		case isOption:
			positions = append(positions, key)
		}
	}
	return slices.Compact(positions)
}

// FaultOf returns err as Faults, at the position that has set an option. key is the option's name
// in a file.
func (s *Settings) FaultOf(key string, err error) error {
	return Faults{{cmp.Or(s.origins[key], byDefault), key, err.Error()}}
}

// AddFlag records an error in a flag, named without dashes.
func (fs *Faults) AddFlag(flag, text string) {
	*fs = append(*fs, fault{origin{position: "--" + flag}, flag, text})
}

// Want records an error in a flag unless ok.
func (fs *Faults) Want(ok bool, flag, format string, args ...any) {
	if !ok {
		fs.AddFlag(flag, fmt.Sprintf(format, args...))
	}
}

// Err returns fs, or nil if it is empty.
func (fs Faults) Err() error {
	if len(fs) == 0 {
		return nil
	}
	return fs
}

// leadingWord matches the key that a component's error begins with, as in "body_budget: 12 is ...".
var leadingWord = regexp.MustCompile(`^[a-z_]*`)
