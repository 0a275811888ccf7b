package config

import (
	"cmp"
	"net"
	"path"
	"slices"
	"strings"

	"kvca/proxy/document"
)

// foreignFlag is the hidden flag by which JoinRouterArguments passes on the names of foreignFlags.
const foreignFlag = "foreign-flag"

// RouterFlagsTitle heads the aliases in help and the manual.
const RouterFlagsTitle = "Flags of sglang-router and vllm-router"

// RouterOptions describes the aliases. They are flags only: no variables, and no keys of a file.
func RouterOptions() (list []*Option) {
	for _, f := range routerFlags {
		list = append(list, &Option{Name: f.name, Placeholder: f.placeholder, Usage: "sets --" + f.option, Repeats: f.repeats()})
	}
	return list
}

func (f routerFlag) takesWords() bool { return strings.ContainsAny(f.placeholder, ".]") }
func (f routerFlag) repeats() bool    { return f.takesWords() || f.option == "backend" }

// JoinRouterArguments rewrites the arguments of a command that takes Flags, so that each of the routers'
// flags is one argument. Theirs may be followed by any number of words, which package flag can't parse.
func JoinRouterArguments(args []string) (joined []string) {
	options := Options()
	for len(args) > 0 && args[0] != "--" {
		name, value, hasValue := strings.Cut(strings.TrimLeft(args[0], "-"), "=")
		words := args[1:]
		if end := slices.IndexFunc(words, func(word string) bool { return strings.HasPrefix(word, "--") }); end >= 0 {
			words = words[:end]
		}
		own := optionOf(options, strings.ReplaceAll(name, "-", "_"))
		advice, _ := adviceFor(name)
		switch {
		case !strings.HasPrefix(args[0], "-"):
			joined, words = append(joined, args[0]), nil
		case hasValue && slices.Contains(redundantValues[name], value):
			words = nil
		case !hasValue && len(words) == 1 && slices.Contains(redundantValues[name], words[0]):
		case own != nil && !own.isSwitch() && !hasValue && len(args) > 1: // its value may look like a flag
			joined, words = append(joined, args[:2]...), args[1:2]
		case own == nil && advice != "": // the value is dropped: it may be a secret
			joined = append(joined, "--"+foreignFlag+"="+name)
		case !hasValue && slices.ContainsFunc(routerFlags, func(f routerFlag) bool { return f.name == name && f.takesWords() }):
			joined = append(joined, args[0]+"="+strings.Join(words, " "))
		default:
			joined, words = append(joined, args[0]), nil
		}
		args = args[1+len(words):]
	}
	return append(joined, args...)
}

// adviceFor returns what to do about one of foreignFlags, and "" for any other name.
func adviceFor(name string) (advice string, ignored bool) {
	for _, f := range foreignFlags {
		for pattern := range strings.FieldsSeq(f.patterns) {
			if matches, _ := path.Match(pattern, name); matches {
				return f.advice, f.ignored
			}
		}
	}
	return "", false
}

// reportForeignFlags adds a warning or a fault for each flag without a counterpart.
func (r *resolver) reportForeignFlags(src *Sources) {
	for _, name := range src.Flags[foreignFlag] {
		advice, ignored := adviceFor(name)
		if ignored {
			r.settings.warn("--%s is ignored: %s", name, advice)
			continue
		}
		r.faults = append(r.faults, fault{origin{place: "--" + name}, "", "has no counterpart here: " + advice})
	}
}

// flagValues returns what an option's own flag and its aliases give it; the place is "" if none is given.
func (src *Sources) flagValues(o *Option) (given sourceValues) {
	var places []string
	if values, ok := src.Flags[o.Name]; ok {
		places, given.items = []string{"--" + o.Name}, scalars(values)
	}
	var address []document.Value
	for _, f := range routerFlags {
		if f.option != o.Name || src.Flags[f.name] == nil {
			continue
		}
		places = append(places, "--"+f.name)
		for _, text := range src.Flags[f.name] {
			switch {
			case f.convert == nil:
				address = src.routerAddress(o)
			case f.takesWords():
				given.items = append(given.items, f.convert(strings.Fields(strings.ReplaceAll(text, ",", " ")))...)
			default:
				given.items = append(given.items, f.convert([]string{text})...)
			}
		}
	}
	given.place, given.items = strings.Join(places, ", "), append(given.items, address...)
	return given
}

// routerAddress joins the routers' flags for host and port. The default host is loopback.
func (src *Sources) routerAddress(o *Option) []document.Value {
	a := routerAddresses[o.Name]
	host := strings.Trim(strings.Join(src.Flags[a.prefix+"host"], ""), "[]")
	port := strings.Join(src.Flags[a.prefix+"port"], "")
	return scalars([]string{net.JoinHostPort(cmp.Or(host, "127.0.0.1"), cmp.Or(port, a.port))})
}

// defaultOf returns an option's default. A router's start line listens on that router's port.
func (src *Sources) defaultOf(o *Option) []document.Value {
	if o.Name == "listen" && (src.Flags["worker-urls"] != nil || src.Flags["prefill"] != nil) {
		return src.routerAddress(o)
	}
	return scalars([]string{o.def})
}
