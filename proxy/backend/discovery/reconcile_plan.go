package discovery

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"time"

	"kvca/proxy/backend"
)

const (
	// emptyGrace is how long a source must stay empty before its backends are drained.
	emptyGrace = 30 * time.Second
	// retryAfter is the time until a step that the pool rejected is tried again.
	retryAfter = 30 * time.Second
)

// action is what a step does.
type action string

const (
	actionAdd       action = "add"
	actionChange    action = "change"
	actionDrain     action = "drain"
	actionUndrain   action = "undrain"
	actionReadiness action = "readiness" // the pod's readiness has changed
	actionRemove    action = "remove"
	actionForget    action = "forget" // a backend that was learned from a peer
)

// step is one change to the pool.
type step struct {
	action action
	config backend.Config // the backend's desired configuration
	source int
}

// answer is a source's latest list.
type answer struct {
	list     []backend.Config
	answered bool
	lender   string // the peer that lent list, until the source responds
	// emptySince is when the source became empty, or zero. Meanwhile list keeps its backends.
	emptySince time.Time
}

// managedBackend is a backend that discovery has added.
type managedBackend struct {
	config    backend.Config
	source    int
	drained   bool      // by discovery, not by the operator
	notReady  bool      // as the pool has it
	droppedAt time.Time // when the last source dropped it, or zero
	removed   bool      // the operator has removed it
}

// conflict records that a source lists an ID that is already taken.
type conflict struct {
	id     string
	source int
	holder int // the source that has the ID, or -1 if discovery did not add it
}

// planner decides how the pool must change. It is a pure state machine: the caller holds the lock,
// supplies the time and the pool's status, and executes the steps.
type planner struct {
	answers      []answer
	managed      map[string]*managedBackend
	arrived      map[string]bool // IDs listed again, or as another engine, since the last plan
	retry        map[string]time.Time
	drainTimeout time.Duration // how long a dropped backend may finish its requests
}

func newPlanner(sources int, drain time.Duration) *planner {
	return &planner{
		answers: make([]answer, sources), managed: make(map[string]*managedBackend), arrived: make(map[string]bool),
		retry: make(map[string]time.Time), drainTimeout: drain,
	}
}

// setAnswer stores a source's list and reports whether the source just became empty or recovered.
func (b *planner) setAnswer(source int, list []backend.Config, now time.Time) emptiness {
	a := &b.answers[source]
	if a.answered {
		b.recordArrivals(a, list)
	}
	a.answered = true
	a.lender = ""
	was := !a.emptySince.IsZero()
	switch {
	case len(list) > 0 || len(a.list) == 0:
		a.list, a.emptySince = list, time.Time{}
		if was {
			return refilled
		}
	case !was:
		a.emptySince = now
		return emptied
	}
	return unchanged
}

// recordArrivals notes the backends of list that the source's previous response did not have.
func (b *planner) recordArrivals(previous *answer, list []backend.Config) {
	type engine struct{ id, url, instance string }
	before := make(map[engine]bool)
	if previous.emptySince.IsZero() {
		for _, c := range previous.list {
			before[engine{c.ID, c.URL, c.Instance}] = true
		}
	}
	for _, c := range list {
		if !before[engine{c.ID, c.URL, c.Instance}] {
			b.arrived[c.ID] = true
		}
	}
}

// emptiness is the result of setAnswer.
type emptiness uint8

const (
	unchanged emptiness = iota
	emptied             // its backends go after emptyGrace
	refilled            // it lists backends again before emptyGrace has passed
)

// countExclusive counts the backends that no other source lists.
func (b *planner) countExclusive(source int) int {
	others := make(map[string]bool)
	for i, a := range b.answers {
		for _, c := range a.list {
			others[c.ID] = others[c.ID] || i != source
		}
	}
	n := 0
	for _, c := range b.answers[source].list {
		if !others[c.ID] {
			n++
		}
	}
	return n
}

// allAnswered reports whether every source has responded.
func (b *planner) allAnswered() bool {
	return !slices.ContainsFunc(b.answers, func(a answer) bool { return !a.answered })
}

// plan returns the steps that make the pool match the sources, and the conflicting IDs. The caller
// passes each step's outcome to recordResult.
func (b *planner) plan(now time.Time, pool map[string]backend.Status) ([]step, []conflict) {
	for i := range b.answers {
		b.answers[i].expireGrace(now, pool)
	}
	wanted, conflicts := b.wanted()
	var steps []step
	for _, id := range slices.Sorted(maps.Keys(wanted)) {
		status, present := pool[id]
		replaces := present && replacesLearned(wanted[id].config, &status)
		if o := b.managed[id]; present && (o == nil || o.removed || status.Learned) {
			delete(b.managed, id)
			if !replaces {
				conflicts = append(conflicts, conflict{id, wanted[id].source, -1})
				continue
			}
		}
		if now.Before(b.retry[id]) {
			continue
		}
		delete(b.retry, id)
		if replaces {
			steps = append(steps, step{actionForget, wanted[id].config, wanted[id].source})
		}
		steps = append(steps, b.planUpdate(wanted[id], status, present)...)
	}
	for _, id := range slices.Sorted(maps.Keys(b.managed)) {
		if _, named := wanted[id]; !named {
			status, present := pool[id]
			steps = append(steps, b.planRemoval(id, status, present && !status.Learned, now)...)
		}
	}
	for id := range b.retry {
		if _, named := wanted[id]; !named {
			delete(b.retry, id)
		}
	}
	return drainsLast(steps), conflicts
}

// replacesLearned reports whether a listed backend replaces a copy of the same server that was
// learned from a peer which found it sooner. That copy lacks the source's key and certificates. A
// healthy one stays, since replacing it would interrupt its service.
func replacesLearned(listed backend.Config, running *backend.Status) bool {
	return running.Learned && running.Health == "unhealthy" && isUsable(&listed) && listed.Address() == backend.Config{URL: running.URL}.Address()
}

// isUsable reports whether a source lists a backend as fit for new requests.
func isUsable(c *backend.Config) bool { return !c.Draining && !c.PodNotReady }

// drainsLast orders steps so that a model's next backend is there before its last one is drained.
func drainsLast(steps []step) []step {
	isDrain := func(s step) bool { return s.action == actionDrain }
	drains := slices.DeleteFunc(slices.Clone(steps), func(s step) bool { return !isDrain(s) })
	return append(slices.DeleteFunc(steps, isDrain), drains...)
}

// expireGrace drops an empty source's backends after emptyGrace, or as soon as failed health checks
// confirm that all of them are gone.
func (a *answer) expireGrace(now time.Time, pool map[string]backend.Status) {
	if a.emptySince.IsZero() {
		return
	}
	mayRun := func(c backend.Config) bool { return pool[c.ID].Health != "unhealthy" }
	if now.Sub(a.emptySince) >= emptyGrace || !slices.ContainsFunc(a.list, mayRun) {
		a.list, a.emptySince = nil, time.Time{}
	}
}

// wanted merges the sources' lists. The first source to list an ID wins.
func (b *planner) wanted() (map[string]step, []conflict) {
	wanted := make(map[string]step)
	var conflicts []conflict
	for i, a := range b.answers {
		for _, c := range a.list {
			if first, taken := wanted[c.ID]; taken {
				conflicts = append(conflicts, conflict{c.ID, i, first.source})
				continue
			}
			wanted[c.ID] = step{config: c, source: i}
		}
	}
	return wanted, conflicts
}

// planUpdate returns the steps that bring a backend to its listed configuration.
func (b *planner) planUpdate(want step, status backend.Status, present bool) []step {
	as := func(v action) step { return step{v, want.config, want.source} }
	o := b.managed[want.config.ID]
	switch {
	case o == nil && !isUsable(&want.config):
		return nil
	case o == nil:
		return []step{as(actionAdd)}
	case !present: // an operator removed it
		o.removed, o.droppedAt = true, time.Time{}
		return nil
	}
	o.droppedAt = time.Time{}
	o.source = want.source
	o.config.Draining = want.config.Draining
	o.config.PodNotReady = want.config.PodNotReady
	if !o.config.Tunable(want.config) { // another engine, or another way to reach it
		steps := []step{as(actionRemove)}
		if isUsable(&want.config) {
			steps = append(steps, as(actionAdd))
		}
		return steps
	}
	var steps []step
	if !reflect.DeepEqual(o.config, want.config) {
		steps = append(steps, as(actionChange))
	}
	// A failed pod that is deleted stays failed, or it could get a request before its drain.
	if o.notReady != want.config.PodNotReady && !want.config.Draining {
		steps = append(steps, as(actionReadiness))
	}
	return append(steps, o.planDrain(want.config.Draining, status, as)...)
}

// planDrain returns the step that drains a backend, or that undoes discovery's own drain.
func (o *managedBackend) planDrain(drain bool, status backend.Status, as func(action) step) []step {
	switch {
	case drain && status.Health != draining:
		return []step{as(actionDrain)}
	case !drain && o.drained:
		return []step{as(actionUndrain)}
	}
	return nil
}

// draining is the health of a backend that is drained.
const draining = "draining"

// planRemoval returns the steps for a backend that no source lists. It drains at least until the
// next plan, so that requests already on their way to it are counted.
func (b *planner) planRemoval(id string, status backend.Status, present bool, now time.Time) []step {
	o := b.managed[id]
	if !present {
		delete(b.managed, id)
		return nil
	}
	as := func(v action) step { return step{v, o.config, 0} }
	switch {
	case o.droppedAt.IsZero():
		o.droppedAt = now
	case status.Active == 0 || now.Sub(o.droppedAt) >= b.drainTimeout:
		return []step{as(actionRemove)}
	}
	return o.planDrain(true, status, as)
}

// recordResult records the outcome of a step.
func (b *planner) recordResult(s step, err error, now time.Time) {
	id := s.config.ID
	switch {
	// An error means that the backend was already gone.
	case s.action == actionRemove, s.action == actionForget:
		delete(b.managed, id)
	case err != nil && (s.action == actionAdd || s.action == actionChange):
		b.retry[id] = now.Add(retryAfter)
	case s.action == actionAdd:
		b.managed[id] = &managedBackend{config: s.config, source: s.source}
	case err != nil || b.managed[id] == nil: // the next plan sees why
	case s.action == actionChange:
		b.managed[id].config = s.config
	case s.action == actionReadiness:
		b.managed[id].notReady = s.config.PodNotReady
	default:
		b.managed[id].drained = s.action == actionDrain
	}
}

// holderName describes where the ID is already in use.
func (c conflict) holderName(sources []Source) string {
	if c.holder < 0 {
		return "the configuration, the admin API or a peer"
	}
	return fmt.Sprint(sources[c.holder])
}
