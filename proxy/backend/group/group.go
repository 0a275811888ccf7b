// Package group divides a model's conversations between groups of its backends, such as a new
// engine version and the old one. It keeps no state, so all nodes with the same shares agree.
//
// Each group that has a share is one side of the division, and all other backends together are the
// side Rest. A conversation orders the sides by weighted rendezvous hashing. Between two sides, a
// changed share moves just the conversations that it must, and changing it back returns them. With
// more sides, a few also move between those whose ratio has changed.
//
// A conversation is identified by its session's name, or else by its messages, as package preamble
// says. A prompt with neither stays with the one that it extends by a block or more. A group
// without an engine of a model leaves its share of that model to the others. Each side has its own
// slots, reserves and queue under --max-active, and --session-wait admits each side's sessions
// according to that side's caches.
package group

import (
	"cmp"
	"errors"
	"maps"
	"math"
	"slices"

	"github.com/dchest/siphash"

	"kvca/router/fleet"
	"kvca/state"
)

// Rest is the side of the backends that have no group, or one without a share.
const Rest = ""

// Shares holds the percentage of each model's conversations that a group gets, by the group's name.
type Shares map[string]float64

// Validate returns all errors at once.
func (s Shares) Validate() error {
	var faults state.Faults
	sum := 0.0
	for _, name := range slices.Sorted(maps.Keys(s)) {
		if err := state.CheckGroupName(name); err != nil {
			faults.Add("group_share: %w", err)
		}
		if !(s[name] >= 0 && s[name] <= 100) {
			faults.Add("group_share: %s=%v is out of range: want 0 to 100 percent", name, s[name])
			continue
		}
		sum += s[name]
	}
	faults.Want(remainder(sum) >= 0, "group_share: the shares add up to %.6g %%: want 100 at most", sum)
	return errors.Join(faults...)
}

// remainder is what a sum of percentages leaves, without the error of adding fractions.
func remainder(sum float64) float64 { return math.Round((100-sum)*1e6) / 1e6 }

// SideOf returns the name of a backend's side.
func (s Shares) SideOf(b *fleet.Backend) string {
	name := b.Group()
	if _, hasShare := s[name]; hasShare {
		return name
	}
	return Rest
}

// Side is a part of a model's backends, and its share of the conversations.
type Side struct {
	Name     string
	Percent  float64
	Backends []*fleet.Backend
}

// Divide returns the sides that have any of a model's backends. The share of a group that has none
// goes to Rest.
func (s Shares) Divide(members []*fleet.Backend) (sides []Side) {
	given := 0.0
	for _, b := range members {
		name := s.SideOf(b)
		i := slices.IndexFunc(sides, func(side Side) bool { return side.Name == name })
		if i < 0 {
			i = len(sides)
			sides = append(sides, Side{Name: name, Percent: s[name]})
			given += s[name]
		}
		sides[i].Backends = append(sides[i].Backends, b)
	}
	for i := range sides {
		if sides[i].Name == Rest {
			sides[i].Percent = remainder(given)
		}
	}
	return sides
}

// Serving returns a model's backends without those whose side has the share 0. The result must not
// be changed.
func (s Shares) Serving(members []*fleet.Backend) (serving []*fleet.Backend) {
	if len(s) == 0 {
		return members
	}
	for _, side := range s.Divide(members) {
		if side.Percent > 0 {
			serving = append(serving, side.Backends...)
		}
	}
	return serving
}

// OnSide returns the members that are on a side. The result must not be changed.
func (s Shares) OnSide(members []*fleet.Backend, side string) []*fleet.Backend {
	if len(s) == 0 {
		return members
	}
	return slices.DeleteFunc(slices.Clone(members), func(b *fleet.Backend) bool { return s.SideOf(b) != side })
}

// Order sorts sides as a conversation prefers them. Each comes first for its share of all keys, and
// those with the share 0 come last.
func Order(sides []Side, conversation uint64) {
	distance := func(side Side) float64 {
		uniform := (float64(siphash.Hash(conversation, 0, []byte(side.Name))>>12) + 0.5) / (1 << 52)
		return -math.Log(uniform) / side.Percent
	}
	slices.SortFunc(sides, func(a, b Side) int { return cmp.Or(cmp.Compare(distance(a), distance(b)), cmp.Compare(a.Name, b.Name)) })
}
