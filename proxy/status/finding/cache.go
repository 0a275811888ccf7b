package finding

import (
	"cmp"
	"fmt"
	"slices"

	"kvca/proxy/backend/dialect"
	stats "kvca/proxy/status/backendstats"
	"kvca/router/ticket"
)

const (
	// minMisses is how many expected hits an engine must miss, without one cached token, to count
	// as not caching.
	minMisses = 10
	// minHitShare is the part of its expected hits that another engine must get. Where all miss,
	// the caches are too small.
	minHitShare = 0.5
	// explainingShare is the share of a model's engines that, if they don't cache, explains why
	// prompts are computed again.
	explainingShare = 0.25
	// A changing prompt is a finding from minChanges requests on, if they lose minLostShare of all
	// prompt tokens. Clients change their tools now and then, and that is not a fault.
	minChanges   = 3
	minLostShare = 0.05
)

// mayEvictCheckpoints reports whether a busy cache can explain that no prompt had a hit. Full
// attention keeps a prompt's first blocks longest, but a prompt that has lost its checkpoint has
// lost all.
func mayEvictCheckpoints(b *Backend) bool {
	return b.Capacity.Layout.Checkpoints && b.PeakKVUsage >= evictingUsage
}

// cachingOff finds engines that say that they don't cache, or never hit where others of their kind
// do. Some engines always report 0 cached tokens, so that alone proves nothing. Engines that only
// embed or only decode need no cache.
func cachingOff(backends []Backend) (found []Finding) {
	hitting := make(map[kindOfEngine]bool)
	for i := range backends {
		if t := &backends[i].Minute; t[stats.FoundTokens] > 0 && float64(t[stats.FoundTokens]) >= minHitShare*float64(t[stats.ExpectedTokens]) {
			hitting[kindOf(&backends[i])] = true
		}
	}
	for i := range backends {
		b, t := &backends[i], &backends[i].Minute
		f := Finding{Kind: PrefixCachingOff, Backend: b.ID, Advice: dialect.Named(b.Engine).CachingAdvice}
		switch {
		case b.Role == "decode":
			continue
		case b.PrefixCachingOff && (t[stats.OutputTokens] > 0 || b.Role == "prefill"):
			f.Problem = b.ID + " says that its prefix caching is off."
		case t[stats.CachedTokens] == 0 && t[stats.ExpectedHits] >= minMisses && hitting[kindOf(b)] && !mayEvictCheckpoints(b):
			f.Problem = fmt.Sprintf("%s seems to have prefix caching off: it reported no cached token for %d prompts that it had seen before.", b.ID, t[stats.ExpectedHits])
		default:
			continue
		}
		f.Cost = fmt.Sprintf("It computes every prompt in full: %d tokens in the last minute.", t[stats.SentTokens])
		if t[stats.ExpectedTokens] > 0 {
			f.Cost = fmt.Sprintf("It computed %d tokens in the last minute that a cache would have held.", t[stats.ExpectedTokens])
		}
		if f.Advice == "" {
			f.Advice = "Compare its start flags with those of the other engines."
		}
		found = append(found, f)
	}
	return found
}

// thrashing reports the overloaded models, unless the backends with another finding about their
// cache are the cause.
func thrashing(f *Fleet) (found []Finding) {
	if len(f.Overloads) == 0 {
		return nil
	}
	missing := slices.Concat(cachingOff(f.Backends), balancers(f.Backends))
	for _, o := range f.Overloads {
		var engines, off float64
		for _, b := range f.serving(o.Model) {
			engines++
			if names(missing, b) {
				off++
			}
		}
		if off > 0 && off >= explainingShare*engines {
			continue
		}
		problem := "The sessions of %s need more cache than the fleet has, so they evict each other."
		if o.OtherPolicy {
			problem = "The sessions of %s evict each other, or their follow-ups go to engines that don't have them cached."
		}
		found = append(found, Finding{
			Kind: Thrashing, Model: o.Model, Problem: fmt.Sprintf(problem, o.Model),
			Cost: fmt.Sprintf("%.0f %% of their prompts are recomputed.", 100*o.Recomputed), Advice: sentence(o.Advice),
		})
	}
	return found
}

// changingPrompts reports the costliest change of each model whose engines lose much by such
// changes.
func changingPrompts(f *Fleet) (found []Finding) {
	byCost := func(a, b PrefixChange) int { return cmp.Compare(b.LostTokens, a.LostTokens) }
	for _, c := range slices.SortedStableFunc(slices.Values(f.Changes), byCost) {
		var t stats.Tally
		for _, b := range f.serving(c.Model) {
			t.Add(&b.Minute)
		}
		reported := slices.ContainsFunc(found, func(other Finding) bool { return other.Model == c.Model })
		if reported || t[stats.ChangedPrompts] < minChanges || t.Ratio(stats.LostTokens, stats.SentTokens) < minLostShare {
			continue
		}
		problem, advice := c.describe()
		found = append(found, Finding{
			Kind: ChangingPrompt, Model: c.Model, Problem: problem, Advice: advice,
			Cost: fmt.Sprintf("Everything after the change is recomputed: about %d tokens in %d requests of the last minute.", t[stats.LostTokens], t[stats.ChangedPrompts]),
		})
	}
	return found
}

func (c *PrefixChange) describe() (problem, advice string) {
	whose := c.Model
	if c.Tenant != "" {
		whose += " from the tenant " + c.Tenant
	}
	switch c.Cause {
	case ticket.MovedSystemText:
		return fmt.Sprintf("Conversations for %s get further system or developer messages, and the engine moves each to the top of the prompt.", whose),
			"Have the client send none after the first turn. For Claude Code, set CLAUDE_CODE_MODEL_CAPABILITIES=-mid_conv_system."
	case ticket.DroppedReasoning:
		return fmt.Sprintf("Conversations for %s miss the cache when the user speaks after tool calls. The chat template probably drops the reasoning of those steps.", whose),
			`If the template can keep reasoning, have clients send "chat_template_kwargs": {"preserve_thinking": true}, or restart the engines with that default.`
	case ticket.DroppedTools:
		return fmt.Sprintf("Conversations for %s miss the cache when tool_choice is none or specifies a tool. The engine probably leaves the other tools out of the prompt.", whose),
			`Have clients keep tool_choice at "auto" or "required", and ask for the rest in their last message.`
	}
	return fmt.Sprintf("The start of prompts for %s changes from one request to the next, most recently at %s.", whose, c.Where),
		"Move what changes, such as a time stamp, into the last message, or remove its line with --drop-system-line."
}

func (f *Fleet) serving(model string) (list []*Backend) {
	for i := range f.Backends {
		if slices.Contains(f.Backends[i].Models, model) {
			list = append(list, &f.Backends[i])
		}
	}
	return list
}

const (
	// A backend behaves like a balancer if it gets at most maxBalancerHits of the hits that are
	// expected of it, while comparable engines get minUsualHits of theirs. Two engines behind one
	// address get a little over half.
	maxBalancerHits = 0.65
	minUsualHits    = 0.85
	// evictingUsage is the cache usage above which running requests leave too little space for the
	// prompts of others.
	evictingUsage = 0.7
	// minProcessSwitches is how often the backend's metrics must have come from an older process
	// than just before.
	minProcessSwitches = 3
)

// balancers finds backends that seem to be several engines behind one address. An engine without
// any hit is a matter for cachingOff, and one that was short of cache space misses for that reason.
func balancers(backends []Backend) (found []Finding) {
	hits := func(b *Backend) ratio {
		return ratio{float64(b.Minute[stats.FoundTokens]), float64(b.Minute[stats.ExpectedTokens])}
	}
	all := compare(backends, hits)
	for i := range backends {
		b := &backends[i]
		own := hits(b)
		usual := all.others(b, own).share()
		var sign string
		switch {
		case b.ProcessSwitches >= minProcessSwitches:
			sign = "its metrics alternate between different processes"
		case b.Role != "decode" && b.PeakKVUsage < evictingUsage && b.Minute[stats.ExpectedHits] >= minMisses &&
			own.part > 0 && own.share() <= maxBalancerHits && usual >= minUsualHits:
			sign = fmt.Sprintf("it had %.0f %% of the prompts cached that it had just been sent, and the other engines of its model %.0f %%", 100*own.share(), 100*usual)
		default:
			continue
		}
		found = append(found, Finding{
			Kind: BalancerBackend, Backend: b.ID,
			Problem: fmt.Sprintf("%s behaves like a balancer in front of several engines: %s.", b.ID, sign),
			Cost:    "Follow-ups that return there often reach an engine that has to recompute them.",
			Advice:  "List each engine as a backend of its own, for a Kubernetes Service with --discover k8s://SERVICE. If it is one engine, check the size of its cache.",
		})
	}
	return found
}
