package config

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"kvca/proxy/document"
)

// Option is one setting of `kvca serve`, whichever way it is given: as the flag
// --name, as the variable KVCA_NAME or as the key name of a file.
type Option struct {
	// Name is the flag's name.
	Name string
	// Placeholder stands for the value in help; a switch has none.
	Placeholder string
	// def is the default as one would write it, empty where there is none.
	def string
	// DefaultNote describes a default that is not a fixed text.
	DefaultNote string
	// Repeats makes the option a list: a repeated flag, a comma-separated variable or a YAML list.
	Repeats bool
	// Usage is one sentence for help and for the table of flags.
	Usage string
	// Reloadable means that a change in the file takes effect without a restart.
	Reloadable bool
	// set reads one value into the settings.
	set setter
	// setValue reads a value of any shape in place of set, for options that take mappings.
	setValue func(document.Value) []fault
	// current formats the value that set has stored. It is nil if only the text as given is known.
	current func() string
}

// key is the option's name in a file.
func (o *Option) key() string { return strings.ReplaceAll(o.Name, "-", "_") }

// variable is the option's name in the environment.
func (o *Option) variable() string { return "KVCA_" + strings.ToUpper(o.key()) }

// isSwitch reports whether the option is a boolean flag.
func (o *Option) isSwitch() bool { return o.Placeholder == "" }

// DefaultText returns the default as help shows it.
func (o *Option) DefaultText() string {
	if o.isSwitch() {
		return cmp.Or(o.DefaultNote, o.def, "false")
	}
	return cmp.Or(o.DefaultNote, o.def)
}

// newOption begins an option's declaration. One of the methods below must say what it sets.
func newOption(name, usage string) *Option { return &Option{Name: name, Usage: usage} }

func (o *Option) withDefault(value string) *Option {
	o.def = value
	return o
}

func (o *Option) defaultNote(note string) *Option {
	o.DefaultNote = note
	return o
}

func (o *Option) reloadable() *Option {
	o.Reloadable = true
	return o
}

// value makes the option take one value, which it passes to set.
func (o *Option) value(placeholder string, set setter) *Option {
	o.Placeholder, o.set = placeholder, set
	return o
}

// list makes the option take any number of values, each of which it passes to add.
func (o *Option) list(placeholder string, add setter) *Option {
	o.Repeats = true
	return o.value(placeholder, add)
}

// mappings is like list, but an element in a file may also be a mapping.
func (o *Option) mappings(placeholder string, add func(document.Value) []fault) *Option {
	o.setValue = add
	return o.list(placeholder, nil)
}

// pairs is like list for LEFT=RIGHT. It splits at the last = if last is set, else at the first.
// put reports duplicates.
func (o *Option) pairs(left, right string, last bool, put func(l, r string) (again bool, err error)) *Option {
	cut := strings.Index
	if last {
		cut = strings.LastIndex
	}
	return o.list(left+"="+right, func(v string) error {
		i := max(cut(v, "="), 0)
		l, r := strings.TrimSpace(v[:i]), strings.TrimSpace(strings.TrimPrefix(v[i:], "="))
		if l == "" || r == "" {
			return fmt.Errorf("%q: want %s=%s", v, left, right)
		}
		again, err := put(l, r)
		if err == nil && again {
			err = fmt.Errorf("%q: %s is given twice: keep one", v, l)
		}
		return err
	})
}

func (o *Option) text(placeholder string, to *string, check func(string) error) *Option {
	return o.value(placeholder, store(to, checked(check)))
}

// formatted makes the option's current value that of a variable.
func formatted[T any](o *Option, value *T) *Option {
	o.current = func() string { return fmt.Sprint(*value) }
	return o
}

func (o *Option) toggle(to *bool) *Option {
	return formatted(o, to).value("", store(to, document.Bool))
}

func (o *Option) count(to *int, least, most int) *Option {
	return formatted(o, to).value("N", store(to, between(readCount, least, most)))
}

func (o *Option) size(to *int64, least, most int64) *Option {
	return formatted(o, to).value("SIZE", store(to, sizeBetween(least, most)))
}

func (o *Option) duration(to *time.Duration, least, most time.Duration) *Option {
	return formatted(o, to).value("DURATION", store(to, durationBetween(least, most)))
}
