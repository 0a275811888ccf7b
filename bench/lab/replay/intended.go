package main

import (
	"regexp"
	"slices"
	"strings"
)

// only013 has the commit of release 0.13.0.
var only013 = []string{"8d81aad7"}

// wholeResponse names all that changes when a request that used to fail is served.
var wholeResponse = []string{"engine.attempts", "client.*", "bill.*"}

// intended lists every difference from a release that is meant. Remove the entries of a release once nothing is compared with it.
var intended = []*change{
	// Tenants.
	{
		reason: "A uuid that names no image or other medium reaches the engine unchanged.",
		from:   only013, names: []string{"engine.body.chat_template_kwargs"},
		where: hasVariant(uuidInTemplateArgument), now: isAsWithoutGateway,
	},
	{
		reason: "A gateway's only tenant may set those fields.",
		from:   only013, names: []string{"engine.body.priority", "engine.body.keep_alive"},
		where: func(x *exchange) bool { return x.setup.tenancy == oneTenant }, now: isAsWithoutGateway,
	},
	{
		reason: "With several tenants, llama.cpp does not use its cache for a prompt that is new for the tenant.",
		from:   only013, names: []string{"engine.body.cache_prompt"},
		where: func(x *exchange) bool { return hasSeveralTenants(x) && x.setup.dialect.hasSlots }, now: is("false"),
	},
	{
		reason: "Where an engine may ignore salts, a tenant sees no cached tokens that its own prompts do not explain.",
		from:   only013, names: []string{"client.body"},
		where: func(x *exchange) bool {
			return hasSeveralTenants(x) && x.has(cachedTokens) && !slices.Contains([]string{"vllm", "sglang"}, x.setup.dialect.name)
		},
		now: func(d difference) bool {
			return !someCachedTokens.MatchString(d.current) && number.ReplaceAllString(d.current, "") == number.ReplaceAllString(d.direct, "")
		},
	},

	// Hosted providers.
	{
		reason: "A provider gets no identity, no client address, no header that its API does not need, and no field that KVCA adds.",
		from:   only013,
		names: []string{
			"engine.header.X-Forwarded-*", "engine.header.X-Request-Id", "engine.header.X-Stainless-*", "engine.header.X-Openwebui-*",
			"engine.header.Openai-Organization", "engine.body.user", "engine.body.request_id",
		},
		where: isAtProvider, now: is(""),
	},
	{
		reason: "A provider sees KVCA as the user agent.",
		from:   only013, names: []string{"engine.header.User-Agent"},
		where: isAtProvider, now: is("kvca"),
	},
	{
		reason: "Clients get no cookie and no account header from a provider.",
		from:   only013, names: []string{"client.header.Set-Cookie", "client.header.Openai-Organization", "client.header.X-Ratelimit-*"},
		where: isAtProvider, now: is(""),
	},
	{
		reason: "A provider no longer rejects a tenant's request for a field that KVCA has added.",
		from:   only013, names: []string{"engine.attempts"},
		where: func(x *exchange) bool { return isAtProvider(x) && hasTenants(x) }, now: is("1"),
	},
	{
		reason: "A provider serves /v1/responses to tenants.",
		from:   only013, names: wholeResponse,
		where: func(x *exchange) bool { return isAtProvider(x) && hasTenants(x) && x.api == responses }, now: isServed,
	},
	{
		reason: "A provider may respond under a dated name of the model.",
		from:   only013, names: wholeResponse,
		where: func(x *exchange) bool { return x.setup.dialect.reportedModel != "" }, now: isServed,
	},

	// Responses and bills.
	{
		reason: `An event with "error": {} is no error, and a response may begin with a byte order mark.`,
		from:   only013, names: wholeResponse,
		where: hasVariant(emptyError, responseWithBOM), now: isServed,
	},
	{
		reason: "A stream is read whatever its Content-Type, with any line ending, and with events of several lines.",
		from:   only013, names: wholeResponse,
		where: func(x *exchange) bool {
			return x.isStream && x.has(streamAsText, streamAsJSON, withoutContentType, crLines, severalDataLines)
		},
		now: isServed,
	},
	{
		reason: "A usage object with both vendors' field names is billed once.",
		from:   only013, names: []string{"bill.prompt_tokens"},
		where: hasVariant(bothVendorsUsage), now: isAsWithoutGateway,
	},
	{
		reason: "The tokens of a WebSocket are billed.",
		from:   only013, names: []string{"bill.*_tokens"},
		where: func(x *exchange) bool { return x.api.isSocket }, now: isAsWithoutGateway,
	},
	{
		reason: "A prompt that the engine's usage proves to be truncated gets 400, or an error event if its stream has begun.",
		from:   only013, names: []string{"client.*", "bill.*"},
		where: hasVariant(truncatedPrompt),
		now: func(d difference) bool {
			r := d.currentRecord
			return (r["client.status"] == "400" || d.exchange.isStream) && strings.Contains(r["client.body"], "context_length_exceeded")
		},
	},

	// Concurrency.
	{
		reason: "llama.cpp with --parallel 4 gets four requests at once.",
		from:   only013, names: []string{"engine.concurrency"},
		where: func(x *exchange) bool { return x.setup.dialect.hasSlots }, now: isAsWithoutGateway,
	},
	{
		reason: "Ollama runs Qwen3.5 in parallel since its version 0.40.15.",
		from:   only013, names: []string{"engine.concurrency"},
		where: func(x *exchange) bool { return x.setup.dialect.name == "ollama" }, now: isAsWithoutGateway,
	},
}

var (
	number           = regexp.MustCompile(`\d+`)
	someCachedTokens = regexp.MustCompile(`"(cached_tokens|cache_read_input_tokens|cache_n)": ?[1-9]`)
)

func hasTenants(x *exchange) bool        { return x.setup.tenancy != noTenants }
func hasSeveralTenants(x *exchange) bool { return x.setup.tenancy == severalTenants }
func isAtProvider(x *exchange) bool      { return x.setup.dialect.isProvider }

func hasVariant(variants ...*variant) func(*exchange) bool {
	return func(x *exchange) bool { return x.has(variants...) }
}

// is accepts one value, where "" stands for an absent one.
func is(value string) func(difference) bool {
	return func(d difference) bool { return d.current == value }
}

// isAsWithoutGateway accepts what a client and an engine see when they talk directly, and a bill with the engine's counts.
func isAsWithoutGateway(d difference) bool { return d.current == d.direct }

// isServed is isAsWithoutGateway, apart from what a gateway adds to any response that it serves.
func isServed(d difference) bool {
	x := d.exchange
	lacksUsage := !x.api.billsPrompt || x.has(withoutUsage) || x.isStream && hasChoices(x) && d.currentRecord["engine.body.stream_options"] == ""
	switch {
	case d.name == "client.header.X-Accel-Buffering":
		return x.isStream && d.current == "no"
	case d.name == "client.header.Content-Type" && x.has(withoutContentType): // net/http guesses one
		return strings.HasPrefix(d.current, "text/plain")
	case d.name == "client.header.X-Kvca-Model":
		return x.has(throughFallback) && d.current == x.setup.dialect.model
	case strings.HasSuffix(d.name, "_tokens") && lacksUsage:
		return d.current == estimate
	}
	return isAsWithoutGateway(d)
}
