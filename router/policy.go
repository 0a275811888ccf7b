package router

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// policy turns a selection into an order. A policy belongs to one model; its
// methods may be called from any goroutine.
type policy interface {
	// order writes q.order: at least one candidate, all of them eligible. There
	// is at least one eligible backend.
	order(q *selection)
	// usesPrompt is whether the policy takes the prompt into account.
	usesPrompt() bool
}

// cacheBlind is a policy that keeps no state and takes no account of what backends hold.
type cacheBlind func(q *selection)

func (p cacheBlind) order(q *selection) { p(q) }
func (cacheBlind) usesPrompt() bool     { return false }

// Policies by the name that operators select them by.
var policies = map[string]func(*Config) policy{
	"cost":          func(c *Config) policy { return costPolicy{c.Cost} },
	"two-phase":     func(c *Config) policy { return twoPhase{c.Guard} },
	"weighted":      func(c *Config) policy { return weighted{c.Weights, c.Guard} },
	"round-robin":   func(*Config) policy { return new(roundRobin) },
	"random":        func(*Config) policy { return cacheBlind(random) },
	"least-request": func(*Config) policy { return cacheBlind(leastRequest) },
	"p2c":           func(*Config) policy { return cacheBlind(twoChoices) },
	"bounded-hash":  func(*Config) policy { return cacheBlind(boundedHash) },
}

// PolicyNames are the names of all policies, sorted.
func PolicyNames() []string { return slices.Sorted(maps.Keys(policies)) }

// CheckPolicy says what is wrong with a policy's name, nil for nothing.
func CheckPolicy(name string) error {
	if _, ok := policies[name]; !ok {
		return fmt.Errorf("unknown policy %q: use one of %s", name, strings.Join(PolicyNames(), ", "))
	}
	return nil
}
