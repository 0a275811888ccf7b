package finding

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	stats "kvca/proxy/status/backendstats"
)

// An engine fails too often if at least minFailures and minFailedShare of its requests fail, that
// share is failureFactor times the share at comparable engines, and chance does not explain it: the
// count lies chanceDeviations standard deviations above theirs. Failures that occur everywhere are
// the requests' fault.
const (
	minFailures      = 5
	minFailedShare   = 0.03
	failureFactor    = 2
	chanceDeviations = 4
	// minRestarts is how many unplanned restarts make a finding.
	minRestarts = 3
)

// likeness is equal for engines that get the same requests, whatever their software and speed. Such
// engines are comparable. With a group, it covers only the engines in that group.
type likeness struct{ models, role, group string }

func likenessOf(b *Backend, group string) likeness {
	return likeness{strings.Join(b.BaseModels, ","), b.Role, group}
}

// comparison sums a pair of figures over engines, so that each can be compared with the other
// comparable engines.
type comparison map[likeness]ratio

type ratio struct{ part, whole float64 }

func (r ratio) share() float64 { return r.part / max(r.whole, 1) }

func (r ratio) plus(o ratio, sign float64) ratio {
	return ratio{r.part + sign*o.part, r.whole + sign*o.whole}
}

func compare(backends []Backend, of func(*Backend) ratio) comparison {
	c := make(comparison)
	for i := range backends {
		b := &backends[i]
		for _, group := range slices.Compact([]string{"", b.Group}) {
			like := likenessOf(b, group)
			c[like] = c[like].plus(of(b), 1)
		}
	}
	return c
}

// others returns the sum over the engines that are comparable to b, whose own figures are given.
// Its group may share its fault, and is left out if other engines have figures.
func (c comparison) others(b *Backend, own ratio) ratio {
	all := c[likenessOf(b, "")]
	if outside := all.plus(c[likenessOf(b, b.Group)], -1); outside.whole > 0 {
		return outside
	}
	return all.plus(own, -1)
}

// failureRule finds one way in which requests fail.
type failureRule struct {
	kind  string
	count func(*stats.Tally) int64
	// spread counts the parts of the minute with such failures. One crash ends many requests at
	// once.
	spread stats.Counter
	// minShare is the share of its requests that an engine must fail in this way, where
	// minFailedShare is too low.
	minShare float64
	// problem takes the backend, its failures and its requests.
	problem, cost, advice string
}

var failureRules = []failureRule{
	{
		kind: EngineErrors, spread: stats.ErrorSlices,
		count:   func(t *stats.Tally) int64 { return t[stats.Errors] - t[stats.CutAnswers] },
		problem: "%s failed %.0f of %.0f requests in the last minute",
		cost:    "Most of these requests are retried elsewhere, and lose time and their cache.",
		advice:  "Read the engine's log, and drain the engine in the meantime.",
	},
	{
		kind: CutStreams, spread: stats.ErrorSlices,
		count:   func(t *stats.Tally) int64 { return t[stats.CutAnswers] },
		problem: "%s broke off %.0f of %.0f responses in the last minute",
		cost:    "Their clients got an error in place of the rest of the response.",
		advice:  "Read the engine's log, and look for a proxy with a timeout in front of it. Drain the engine in the meantime.",
	},
	{
		kind: EmptyAnswers, spread: stats.Slices,
		count:   func(t *stats.Tally) int64 { return t[stats.EmptyAnswers] },
		problem: "%s responded to %.0f of %.0f requests without any text in the last minute",
		cost:    "Clients get no error for those responses, and an engine that finishes at once attracts more requests.",
		advice:  "Drain it, and compare its weights, chat template and parsers with those of the others.",
	},
	{
		// A healthy model repeats a token now and then, for example for random prompts. A broken
		// engine does so for every prompt.
		kind: RepeatedToken, spread: stats.Slices, minShare: 0.5,
		count:   func(t *stats.Tally) int64 { return t[stats.RepetitiveAnswers] },
		problem: "%s responded to %.0f of %.0f requests with one repeated token in the last minute",
		cost:    "Clients get nonsense without an error, and each such response runs until its token limit.",
		advice:  "Drain it and restart it. Look for NaN values in its log, and check its GPUs if that happens again.",
	},
}

func failingEngines(backends []Backend) (found []Finding) {
	for i := range failureRules {
		found = append(found, failureRules[i].find(backends)...)
	}
	return found
}

func (r *failureRule) of(b *Backend) ratio {
	return ratio{float64(r.count(&b.Minute)), float64(b.Minute[stats.Answers] + b.Minute[stats.Errors])}
}

func (r *failureRule) find(backends []Backend) (found []Finding) {
	all := compare(backends, r.of)
	for i := range backends {
		b := &backends[i]
		own := r.of(b)
		others := all.others(b, own)
		if b.Minute[r.spread] < minSlices || own.share() < r.minShare || !failsTooOften(own, others) {
			continue
		}
		problem := fmt.Sprintf(r.problem, b.ID, own.part, own.whole)
		problem += fmt.Sprintf(", and the other engines of its model %.0f of %.0f.", others.part, others.whole)
		found = append(found, Finding{Kind: r.kind, Backend: b.ID, Problem: problem, Cost: r.cost, Advice: r.advice})
	}
	return found
}

func failsTooOften(own, others ratio) bool {
	if own.part < minFailures || others.whole < minAnswers || own.share() < max(minFailedShare, failureFactor*others.share()) {
		return false
	}
	pooled := own.plus(others, 1).share()
	deviation := math.Sqrt(pooled * (1 - pooled) * (1/own.whole + 1/others.whole))
	return own.share()-others.share() >= chanceDeviations*deviation
}

// restartingEngines finds engines that restart again and again, unless comparable engines do so
// too. A balancer only seems to restart.
func restartingEngines(backends []Backend) (found []Finding) {
	balancing := balancers(backends)
	of := func(b *Backend) ratio { return ratio{float64(b.RecentRestarts), 1} }
	all := compare(backends, of)
	for i := range backends {
		b := &backends[i]
		own := of(b)
		if own.part < max(minRestarts, failureFactor*all.others(b, own).share()) || names(balancing, b) {
			continue
		}
		found = append(found, Finding{
			Kind: RepeatedRestarts, Backend: b.ID,
			Problem: fmt.Sprintf("%s has restarted %d times in the last ten minutes without being drained.", b.ID, b.RecentRestarts),
			Cost:    "Each restart ends its responses and empties its cache.",
			Advice:  "Read the end of the engine's log from before a restart, and look for an out-of-memory error or a failing liveness probe.",
		})
	}
	return found
}

func proxyTimeLimit(f *Fleet) []Finding {
	l := f.TimeLimit
	if l.Attempts == 0 {
		return nil
	}
	return []Finding{{
		Kind: ProxyTimeLimit,
		Problem: fmt.Sprintf("A proxy in front of %s seems to have a timeout of %.0f s: %d attempts ended after that time in the last ten minutes, with 504 or in the middle of their response.",
			listSome(l.Backends), l.After.Seconds(), l.Attempts),
		Cost:   "Longer responses fail, and their work is lost, often on two engines.",
		Advice: "Raise the limit above your longest response: proxy_read_timeout in nginx, the route's timeout in Envoy and Istio.",
	}}
}

// names reports whether one of the findings is about b.
func names(findings []Finding, b *Backend) bool {
	return slices.ContainsFunc(findings, func(f Finding) bool { return f.Backend == b.ID })
}

// crashingRequests makes one finding for each model, which names the latest suspects.
func crashingRequests(f *Fleet) (found []Finding) {
	requests := make(map[string][]string)
	for _, s := range slices.Backward(f.Suspects) {
		name := s.ID
		if s.Tenant != "" {
			name += " of the tenant " + s.Tenant
		}
		requests[s.Model] = append(requests[s.Model], fmt.Sprintf("%s (on %s)", name, listSome(s.Backends)))
	}
	for _, model := range slices.Sorted(maps.Keys(requests)) {
		found = append(found, Finding{
			Kind:    CrashingRequest,
			Model:   model,
			Problem: fmt.Sprintf("A request may crash the engines of %s. Three engines went down while serving the request %s.", model, listSome(requests[model])),
			Cost:    "The same request is rejected for a while, but each similar one may take three more engines down.",
			Advice:  "Search the engines' logs for the request's id, and ask its sender to stop, or revoke the key.",
		})
	}
	return found
}
