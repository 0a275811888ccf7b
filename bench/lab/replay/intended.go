package main

import "regexp"

// intended lists every difference from a release that is meant. Remove the entries of a release once nothing is compared with it.
var intended = []*change{
	{
		reason: "A provider is asked for a stream's usage.",
		from:   only014, names: []string{"engine.body.stream_options"},
		where: isProvidersStream, now: is(`{"include_usage":true}`),
	},
	{
		reason: "A provider's stream is billed by its own counts.",
		from:   only014, names: []string{"bill.*_tokens"},
		where: isProvidersStream, now: func(d difference) bool { return d.release == estimate && d.current == d.direct },
	},
	{
		reason: "Of the event that the gateway has asked a provider for, only the usage is hidden, as with engines.",
		from:   only014, names: []string{"client.body"},
		where: func(x *exchange) bool { return isProvidersStream(x) && x.has(comments, eventIDs, withoutUsage) },
		now: func(d difference) bool {
			return besideUsage.ReplaceAllString(d.current, "") == besideUsage.ReplaceAllString(d.release, "")
		},
	},
	{
		reason: "A transcript counts as output.",
		from:   only014, names: []string{"bill.output_tokens"},
		where: func(x *exchange) bool { return x.api == transcriptions }, now: is(estimate),
	},
}

// only014 has the commit of release 0.14.0.
var only014 = []string{"21d869f9"}

// besideUsage matches a comment, an event's id, and an event with neither choices nor usage.
var besideUsage = regexp.MustCompile(`: ping\n\n|id: 7\n|data: \{"choices":\[\],[^{}]*\}\n\n`)

func isProvidersStream(x *exchange) bool {
	return x.setup.dialect.isProvider && x.isStream && x.api == chat
}

// is accepts one value, where "" stands for an absent one.
func is(value string) func(difference) bool {
	return func(d difference) bool { return d.current == value }
}
