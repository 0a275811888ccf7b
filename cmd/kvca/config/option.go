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
	set func(*Settings, string) error
	// setValue reads a value of any shape in place of set, for options that take mappings.
	setValue func(*Settings, document.Value) []fault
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

// setter reads one value into the settings.
type setter = func(*Settings, string) error

// text returns a setter for a string that check validates.
func text(at func(*Settings) *string, check func(string) error) setter {
	return func(s *Settings, v string) error {
		if err := check(v); err != nil {
			return err
		}
		*at(s) = v
		return nil
	}
}

// number returns a setter for a value from least to most.
func number[T cmp.Ordered](read func(string) (T, error), at func(*Settings) *T, least, most T) setter {
	return func(s *Settings, v string) error {
		n, err := read(v)
		if err != nil {
			return err
		}
		if n < least || n > most {
			return fmt.Errorf("%q is out of range: want %v to %v", v, least, most)
		}
		*at(s) = n
		return nil
	}
}

// sizeBetween returns a setter for a size in bytes.
func sizeBetween(at func(*Settings) *int64, least, most int64) setter {
	return func(s *Settings, v string) error {
		n, err := document.Size(v)
		if err != nil {
			return err
		}
		if n < least || n > most {
			return fmt.Errorf("%q is out of range: want %s to %s", v, FormatSize(least), FormatSize(most))
		}
		*at(s) = n
		return nil
	}
}

// durationBetween returns a setter for a duration.
func durationBetween(at func(*Settings) *time.Duration, least, most time.Duration) setter {
	return number(document.Duration, at, least, most)
}

// toggle returns a setter for a boolean.
func toggle(at func(*Settings) *bool) setter {
	return func(s *Settings, v string) error {
		on, err := document.Bool(v)
		if err != nil {
			return err
		}
		*at(s) = on
		return nil
	}
}

// pair returns a setter for LEFT=RIGHT. It splits at the last = if last is set, else at the first.
// put reports duplicates.
func pair(left, right string, last bool, put func(s *Settings, l, r string) (again bool, err error)) setter {
	cut := strings.Index
	if last {
		cut = strings.LastIndex
	}
	return func(s *Settings, v string) error {
		i := max(cut(v, "="), 0)
		l, r := strings.TrimSpace(v[:i]), strings.TrimSpace(strings.TrimPrefix(v[i:], "="))
		if l == "" || r == "" {
			return fmt.Errorf("%q: want %s=%s", v, left, right)
		}
		again, err := put(s, l, r)
		if err == nil && again {
			err = fmt.Errorf("%q: %s is given twice: keep one", v, l)
		}
		return err
	}
}
