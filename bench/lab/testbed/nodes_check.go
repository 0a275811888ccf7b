package testbed

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"kvca/bench/sim/load"
	"kvca/proxy/status/clusterstatus"
	"kvca/state"
)

// SettleTime is how long nodes may take to recover from a fault, or to come to rest.
const SettleTime = 30 * time.Second

// Check asks nodes once, and returns an error if its condition does not hold.
type Check func(ctx context.Context, list []*Node) error

// AwaitNodes waits until all checks hold, for SettleTime at most.
func AwaitNodes(ctx context.Context, list []*Node, checks ...Check) error {
	_, err := Await(ctx, SettleTime, func(ctx context.Context) (err error) {
		for _, check := range checks {
			err = errors.Join(err, check(ctx, list))
		}
		return err
	})
	return err
}

// EachBackend returns a check that every node's view of every backend is ok.
func EachBackend(ok func(clusterstatus.BackendStatus) bool) Check {
	return func(ctx context.Context, list []*Node) error {
		return each(ctx, list, func(_ *Node, s *Status) error {
			for _, b := range s.Backends {
				if !ok(b) {
					return fmt.Errorf("%s is %s with %d requests", b.ID, b.Health, b.Active)
				}
			}
			return nil
		})
	}
}

// Statuses fetches the status of several nodes concurrently.
func Statuses(ctx context.Context, list []*Node) ([]*Status, error) {
	all, faults := make([]*Status, len(list)), make([]error, len(list))
	var asking sync.WaitGroup
	for i, n := range list {
		asking.Go(func() { all[i], faults[i] = n.Status(ctx) })
	}
	asking.Wait()
	return all, errors.Join(faults...)
}

// each asks the nodes and joins what check finds wrong with the view of each.
func each(ctx context.Context, list []*Node, check func(n *Node, s *Status) error) error {
	all, err := Statuses(ctx, list)
	if err != nil {
		return err
	}
	var faults []error
	for i, s := range all {
		if err := check(list[i], s); err != nil {
			faults = append(faults, fmt.Errorf("%s: %w", list[i].Place.Name, err))
		}
	}
	return errors.Join(faults...)
}

// Whole returns an error unless every node sees all of the list as ready, and is linked with the
// others.
func Whole(ctx context.Context, list []*Node) error {
	return each(ctx, list, func(n *Node, s *Status) error {
		seen := map[string]state.Member{}
		for _, m := range s.Members {
			seen[m.Name] = m
		}
		var faults []error
		for _, other := range list {
			m, self := seen[other.Place.Name], other == n
			if m.State != "alive" || !m.Ready || !self && m.Link != "up" {
				faults = append(faults, fmt.Errorf("sees %s as %q, ready %v, link %q", other.Place.Name, m.State, m.Ready, m.Link))
			}
		}
		return errors.Join(faults...)
	})
}

// Unlinked returns an error unless every node reaches all others of the list by gossip only.
func Unlinked(ctx context.Context, list []*Node) error {
	return each(ctx, list, func(_ *Node, s *Status) error {
		peers := 0
		for _, m := range s.Members {
			if m.Fallback == state.FallbackGossip {
				peers++
			}
		}
		if peers != len(list)-1 {
			return fmt.Errorf("reaches %d peers by gossip only, want %d", peers, len(list)-1)
		}
		return nil
	})
}

// Owned returns an error unless all nodes agree on each backend's owner, and that owner is in the
// list.
func Owned(ctx context.Context, list []*Node) error {
	names, owners := map[string]bool{}, map[string]string{}
	for _, n := range list {
		names[n.Place.Name] = true
	}
	return each(ctx, list, func(_ *Node, s *Status) error {
		for _, b := range s.Backends {
			first, known := owners[b.ID]
			owners[b.ID] = b.Owner
			if !names[b.Owner] || known && first != b.Owner {
				return fmt.Errorf("%s is owned by %q here, by %q elsewhere", b.ID, b.Owner, first)
			}
		}
		return nil
	})
}

// Exact returns an error if a node's view of a backend's load is not what runs on the backend. It
// can hold only while requests neither begin nor end.
func Exact(ctx context.Context, list []*Node, fleet func(context.Context) (load.FakeStats, error)) error {
	return each(ctx, list, func(_ *Node, s *Status) error {
		truth, err := fleet(ctx)
		if err != nil {
			return err
		}
		views := map[string]clusterstatus.BackendStatus{}
		for _, b := range s.Backends {
			views[b.ID] = b
		}
		var faults []error
		for i, b := range truth.Backends {
			if view, known := views[BackendID(i)]; !known || view.Active != b.Active {
				faults = append(faults, fmt.Errorf("%s, owned by %q, counts %d requests and serves %d", BackendID(i), view.Owner, view.Active, b.Active))
			}
		}
		return errors.Join(faults...)
	})
}

// AtRest returns an error if a node knows of any load.
func AtRest(ctx context.Context, list []*Node) error {
	return each(ctx, list, func(_ *Node, s *Status) error {
		if left := s.Load(); left != "" {
			return errors.New("load is left: " + left)
		}
		return nil
	})
}

// SameMaps returns an error if two nodes' block maps differ.
func SameMaps(ctx context.Context, list []*Node) error {
	first := -1
	return each(ctx, list, func(n *Node, s *Status) error {
		if first < 0 {
			first = s.BlockMap.Locations
		}
		if s.BlockMap.Locations != first {
			return fmt.Errorf("%d locations here, %d elsewhere", s.BlockMap.Locations, first)
		}
		for _, other := range list {
			differs, compared := s.Divergence[other.Place.Name]
			if other != n && (differs != 0 || !compared) {
				return fmt.Errorf("differs from %s in %d entries, compared %v", other.Place.Name, differs, compared)
			}
		}
		return nil
	})
}

// sameTime is how long all maps may take to be reported equal. Every ten seconds a node compares
// its map with one peer's, and reports the difference until it next compares with that peer. So
// after SettleTime, one pair in ten would still show an old result.
const sameTime = 2 * time.Minute

// AwaitSameMaps waits until all block maps are the same. They can be only while no location
// expires: a comparison leaves out what is about to.
func AwaitSameMaps(ctx context.Context, list []*Node) error {
	_, err := Await(ctx, sameTime, func(ctx context.Context) error { return SameMaps(ctx, list) })
	return err
}
