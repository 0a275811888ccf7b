package main

import (
	"regexp"
	"strings"
)

// The commits of the releases.
const (
	release012 = "42a45537"
)

var only012 = []string{release012}

// intended lists every difference from a release that is meant. Remove the entries of a release once nothing is compared with it.
var intended = []*change{
	{
		reason: "Each of several tenants has its own cache salt.",
		from:   only012, names: []string{"engine.body.cache_salt"},
		where: func(x *exchange) bool { return hasTenants(x) },
		now:   matches(`^"[0-9a-f]{32}"$`),
	},
	{
		reason: "Each of several tenants has its own names for the images that an engine caches.",
		from:   only012, names: []string{"engine.body.messages"},
		where: func(x *exchange) bool { return hasTenants(x) && x.has(imageWithUUID) },
		now:   func(d difference) bool { return hashed.ReplaceAllString(d.current, "photo-1") == d.direct },
	},
	{
		reason: "One of several tenants cannot set an engine's priority, or how long Ollama keeps a model.",
		from:   only012, names: []string{"engine.body.priority", "engine.body.keep_alive"},
		where: hasTenants, now: isAbsent,
	},
	{
		reason: `An event with "error": null is no error.`,
		from:   only012, names: []string{"engine.attempts", "bill.*"},
		where: hasVariant(nullError), now: isAsWithoutGateway,
	},
	{
		reason: "A prompt that the engine's usage proves to be truncated gets 400.",
		from:   only012, names: []string{"client.*", "bill.*"},
		where: func(x *exchange) bool { return x.has(truncatedPrompt) && !x.isStream },
		now:   func(d difference) bool { return !strings.HasSuffix(d.name, ".status") || d.current == "400" },
	},
}

var hashed = regexp.MustCompile(`[0-9a-f]{32}`)

func hasTenants(x *exchange) bool { return x.setup.tenancy != noTenants }

func hasVariant(variants ...*variant) func(*exchange) bool {
	return func(x *exchange) bool { return x.has(variants...) }
}

func isAbsent(d difference) bool { return d.current == "" }

// isAsWithoutGateway accepts what a client and an engine see when they talk directly, and a bill with the engine's counts.
func isAsWithoutGateway(d difference) bool { return d.current == d.direct }

func matches(pattern string) func(difference) bool {
	compiled := regexp.MustCompile(pattern)
	return func(d difference) bool { return compiled.MatchString(d.current) }
}
