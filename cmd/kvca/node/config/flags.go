package config

import (
	"flag"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
)

// optionFlag is an option's cli.Flag. It only collects text, so that flags, variables and files are
// parsed by the same code.
type optionFlag struct {
	o      *Option
	given  map[string][]string // shared by the flags of one command
	hidden bool                // from help and completion
}

// Flags returns a flag for each option, and the map for Sources.Flags that parsing fills.
func Flags() ([]cli.Flag, map[string][]string) { return newFlags(false) }

// HiddenFlags is like Flags, but help and completion leave the flags out.
func HiddenFlags() ([]cli.Flag, map[string][]string) { return newFlags(true) }

func newFlags(hidden bool) (list []cli.Flag, given map[string][]string) {
	given = make(map[string][]string)
	for _, o := range Options() {
		list = append(list, &optionFlag{o: o, given: given, hidden: hidden})
	}
	for _, o := range append(RouterOptions(), &Option{Name: foreignFlag, Placeholder: "NAME", Repeats: true}) {
		// GroupedHelp lists the aliases.
		list = append(list, &optionFlag{o: o, given: given, hidden: true})
	}
	return list, given
}

// Flag returns the option's flag for use in help. It can't parse values.
func (o *Option) Flag() cli.Flag { return &optionFlag{o: o} }

// IsOption reports whether f is the flag of an option.
func IsOption(f cli.Flag) bool {
	_, ok := f.(*optionFlag)
	return ok
}

// Apply adds the flag to a set, as cli.Flag.
func (f *optionFlag) Apply(set *flag.FlagSet) error {
	delete(f.given, f.o.Name)
	set.Var(optionValue{f}, f.o.Name, f.o.Usage)
	return nil
}

// optionValue collects a flag's values. Unless the option repeats, the last one wins.
type optionValue struct{ *optionFlag }

func (v optionValue) Set(text string) error {
	if !v.o.Repeats {
		delete(v.given, v.o.Name)
	}
	v.given[v.o.Name] = append(v.given[v.o.Name], text)
	return nil
}

func (v optionValue) String() string {
	if v.optionFlag == nil {
		return ""
	}
	return strings.Join(v.given[v.o.Name], ",")
}

func (v optionValue) IsBoolFlag() bool { return v.o.isSwitch() }

// String is the flag's line of help: its form, a tab, and what it does.
func (f *optionFlag) String() string {
	form := strings.TrimSpace("--" + f.o.Name + " " + f.o.Placeholder)
	more := ""
	switch {
	case f.o.Repeats:
		more = "; may be repeated"
	case !f.o.isSwitch(), f.o.DefaultNote != "":
		more = fmt.Sprintf(" (default: %s)", f.o.DefaultText())
	}
	return fmt.Sprintf("%s\t%s%s [$%s]", form, f.o.Usage, more, f.o.variable())
}

// The remaining methods serve help and completion.

func (f *optionFlag) Names() []string        { return []string{f.o.Name} }
func (f *optionFlag) IsSet() bool            { return f.given[f.o.Name] != nil }
func (f *optionFlag) IsVisible() bool        { return !f.hidden }
func (f *optionFlag) GetCategory() string    { return "" }
func (f *optionFlag) TakesValue() bool       { return !f.o.isSwitch() }
func (f *optionFlag) GetUsage() string       { return f.o.Usage }
func (f *optionFlag) GetValue() string       { return "" }
func (f *optionFlag) GetDefaultText() string { return f.o.DefaultText() }
func (f *optionFlag) GetEnvVars() []string   { return nil }

// commonFlags are the flags that most deployments need, in short words. Their groups list them in
// full.
var commonFlags = []struct{ name, usage string }{
	{"backend", "an inference server; repeat it for each"},
	{"discover", "find inference servers in a file, in DNS or in Kubernetes"},
	{"listen", "where clients connect (default: 127.0.0.1:8080)"},
	{"admin", "where the dashboard and the metrics are (default: 127.0.0.1:8081)"},
	{"hash-key-file", "a secret for the hashes of prompts; the same on all nodes"},
	{"keys-file", "tenants and their API keys; without it every client is served"},
	{"join", "another node, to form a cluster with it"},
	{"max-active", "queue requests by priority while the engines are full"},
	{"session-wait", "how long agents may be queued when their sessions outgrow the caches"},
}

// usageColumns is where a flag's explanation is wrapped. With the longest flag before it, a line
// has 120.
const usageColumns = 72

// GroupedHelp returns a help template that lists the most common options with the given flags, then
// all options by group.
func GroupedHelp(besides ...cli.Flag) string {
	head, _, _ := strings.Cut(cli.CommandHelpTemplate, "{{if .VisibleFlagCategories}}")
	var b strings.Builder
	b.WriteString(head + "\n\nMOST USED OPTIONS:\n")
	options := Options()
	for _, f := range commonFlags {
		o := options[slices.IndexFunc(options, func(o *Option) bool { return o.Name == f.name })]
		writeHelpLine(&b, "--"+o.Name+" "+o.Placeholder+"\t"+f.usage)
	}
	for _, f := range besides {
		writeHelpLine(&b, f.String())
	}
	for _, group := range Groups() {
		b.WriteString("\n" + strings.ToUpper(group.Title) + ":\n")
		for _, o := range group.Options {
			writeHelpLine(&b, o.Flag().String())
		}
	}
	b.WriteString("\n" + strings.ToUpper(RouterFlagsTitle) + ":\n")
	for _, o := range RouterOptions() {
		writeHelpLine(&b, fmt.Sprintf("--%s %s\t%s", o.Name, o.Placeholder, o.Usage))
	}
	writeHelpLine(&b, "--policy POLICY\talso takes "+strings.Join(slices.Sorted(maps.Keys(routerPolicies)), ", "))
	return b.String()
}

// writeHelpLine writes a flag's form, a tab and its explanation, which it wraps.
func writeHelpLine(b *strings.Builder, line string) {
	form, usage, _ := strings.Cut(line, "\t")
	b.WriteString("   " + form + "\t")
	column := 0
	for word := range strings.FieldsSeq(usage) {
		switch {
		case column == 0:
		case column+1+len(word) > usageColumns:
			b.WriteString("\n   \t")
			column = 0
		default:
			b.WriteByte(' ')
			column++
		}
		b.WriteString(word)
		column += len(word)
	}
	b.WriteByte('\n')
}
