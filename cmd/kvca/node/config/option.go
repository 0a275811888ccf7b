package config

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"kvca/internal/document"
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
	// lowerWords changes the fixed words in a value to lower case. It is nil for an option without
	// such words.
	lowerWords func(value string) string
	// current formats the value that set has stored. It is nil if only the text as given is known.
	current func() string
}

// key is the option's name in a file.
func (o *Option) key() string { return strings.ReplaceAll(o.Name, "-", "_") }

// variable is the option's name in the environment.
func (o *Option) variable() string { return "KVCA_" + strings.ToUpper(o.key()) }

func (o *Option) splitVariable(text string) (values []string) {
	if !o.Repeats {
		return []string{text}
	}
	for v := range strings.SplitSeq(text, ",") {
		if v = strings.TrimSpace(v); v != "" { // a comma at the end
			values = append(values, v)
		}
	}
	return values
}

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

// formatted makes the option's current value the value of a variable.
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

// parser converts a value. Its error quotes the value and says what would be right.
type parser[T any] = func(string) (T, error)

// setter reads one value into the settings.
type setter = func(string) error

// store returns a setter that keeps a valid value in to.
func store[T any](to *T, parse parser[T]) setter {
	return func(text string) error {
		v, err := parse(text)
		if err == nil {
			*to = v
		}
		return err
	}
}

// appendTo returns a setter that appends a value. It appends an invalid one too, so that an empty
// list causes no second error.
func appendTo[T any](list *[]T, parse parser[T]) setter {
	return func(text string) error {
		v, err := parse(text)
		*list = append(*list, v)
		return err
	}
}

// checked returns a parser for the texts that check accepts.
func checked(check func(string) error) parser[string] {
	return func(text string) (string, error) { return text, check(text) }
}

// between limits a parser to the values from least to most.
func between[T cmp.Ordered](parse parser[T], least, most T) parser[T] {
	return func(text string) (T, error) {
		n, err := parse(text)
		if err == nil && (n < least || n > most) {
			err = fmt.Errorf("%q is out of range: want %v to %v", text, least, most)
		}
		return n, err
	}
}

// durationBetween is like between for a duration. A number without a unit may be meant as
// milliseconds, so its error says how it was read.
func durationBetween(least, most time.Duration) parser[time.Duration] {
	return func(text string) (time.Duration, error) {
		d, err := between(document.Duration, least, most)(text)
		if err != nil && d > most && document.IsBareNumber(text) {
			err = fmt.Errorf("%w; a number without a unit counts seconds", err)
		}
		return d, err
	}
}

// sizeBetween is like between for a size in bytes.
func sizeBetween(least, most int64) parser[int64] {
	return func(text string) (int64, error) {
		n, err := document.Size(text)
		if err == nil && (n < least || n > most) {
			err = fmt.Errorf("%q is out of range: want %s to %s", text, FormatSize(least), FormatSize(most))
		}
		return n, err
	}
}

func readCount(text string) (int, error) {
	n, err := document.Int(text)
	if err != nil {
		return 0, fmt.Errorf("%q is not a whole number: want one such as 4", text)
	}
	return n, nil
}

func readFloat(text string) (float64, error) {
	f, err := strconv.ParseFloat(text, 64)
	if err != nil || math.IsNaN(f) || math.IsInf(f, 0) {
		return 0, fmt.Errorf("%q is not a number: want one such as 1.5", text)
	}
	return f, nil
}

// checkAddress checks an address to listen on.
func checkAddress(text string) error {
	_, port, err := net.SplitHostPort(text)
	if err == nil {
		_, err = strconv.ParseUint(port, 10, 16)
	}
	if err != nil {
		return fmt.Errorf("%q is not an address: want HOST:PORT, such as 127.0.0.1:8080, or :8080 for every interface", text)
	}
	if strings.HasPrefix(text, "*") {
		return fmt.Errorf("%q: * is not a host: want :%s for every interface", text, port)
	}
	return nil
}

// readPrefix reads a CIDR, or a single address.
func readPrefix(text string) (netip.Prefix, error) {
	if addr, err := netip.ParseAddr(text); err == nil {
		return netip.PrefixFrom(addr.Unmap(), addr.Unmap().BitLen()), nil
	}
	prefix, err := netip.ParsePrefix(text)
	if err != nil {
		return netip.Prefix{}, fmt.Errorf("%q is not a network: want a CIDR such as 10.0.0.0/8, or one address", text)
	}
	return prefix.Masked(), nil
}

// checkName checks a name that ends up in logs, headers and labels.
func checkName(text string) error {
	bad := func(r rune) bool { return r <= ' ' || r == 0x7f || r == '\ufffd' }
	if text == "" || len(text) > 128 || strings.IndexFunc(text, bad) >= 0 {
		return fmt.Errorf("%.160q is not a valid name: want 1 to 128 bytes without spaces and control characters", text)
	}
	return nil
}

// oneOf returns a check for a choice among names.
func oneOf(names ...string) func(string) error {
	return func(text string) error {
		if slices.Contains(names, text) {
			return nil
		}
		return fmt.Errorf("%q: want one of %s", text, strings.Join(names, ", "))
	}
}

// FormatSize formats n bytes in the largest unit that divides it.
func FormatSize(n int64) string {
	unit := " bytes"
	for _, larger := range []string{"KiB", "MiB", "GiB"} {
		if n > 0 && n%1024 == 0 {
			n, unit = n/1024, larger
		}
	}
	return fmt.Sprintf("%d%s", n, unit)
}

func notEmpty(v string) error {
	if strings.TrimSpace(v) == "" {
		return errors.New("is empty: want a name")
	}
	return nil
}

// anyCase marks an option whose value has only fixed words and numbers.
//
// A value is changed to lower case before anything reads it, so a reload and a comparison of nodes
// treat JSON and json as equal. Names of models, backends and files keep their case.
func (o *Option) anyCase() *Option { return o.anyCaseIn(strings.ToLower) }

// anyCaseIn marks an option whose value has names in addition to its fixed words. lower changes
// only the words.
func (o *Option) anyCaseIn(lower func(value string) string) *Option {
	o.lowerWords = lower
	return o
}

// withLowerWords returns a copy of the values in which the option's fixed words are in lower case.
func (o *Option) withLowerWords(values []document.Value) []document.Value {
	if o.lowerWords == nil {
		return values
	}
	values = slices.Clone(values)
	for i := range values {
		values[i].Text = o.lowerWords(values[i].Text)
	}
	return values
}

// lowerAfterModel changes the WORD of [MODEL=]WORD.
func lowerAfterModel(value string) string {
	start := strings.LastIndex(value, "=") + 1
	return value[:start] + strings.ToLower(value[start:])
}

// lowerAuto changes the auto of ID=auto, and leaves an endpoint as it is.
func lowerAuto(value string) string {
	if id, endpoint, _ := strings.Cut(value, "="); strings.EqualFold(endpoint, "auto") {
		return id + "=auto"
	}
	return value
}

// lowerAlgorithm changes the ALGORITHM of ID=ALGORITHM/TOKENS[/SEED].
func lowerAlgorithm(value string) string {
	id, rest, _ := strings.Cut(value, "=")
	algorithm, rest, found := strings.Cut(rest, "/")
	if !found {
		return value
	}
	return id + "=" + strings.ToLower(algorithm) + "/" + rest
}
