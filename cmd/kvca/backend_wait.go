package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"kvca/proxy"
	"kvca/proxy/timing"
)

// backendPollInterval is how often a command looks at the backend that it waits for.
const backendPollInterval = 500 * time.Millisecond

// obstacle says what keeps a backend from the state that a command waits for, "" for nothing.
type obstacle func(s *proxy.Status, b *proxy.BackendStatus) string

func waitFlags(until string, limit time.Duration, afterwards string) []cli.Flag {
	return []cli.Flag{
		&cli.BoolFlag{Name: "wait", Usage: "wait until " + until, DisableDefaultText: true},
		&cli.DurationFlag{Name: "timeout", Usage: "time limit for --wait, `DURATION`; the backend stays " + afterwards, Value: limit},
	}
}

// awaitBackend waits until a backend is free of the obstacle twice in a row, since a peer's last request or
// its own health check may be under way. afterwards says what holds if --timeout runs out.
func awaitBackend(c *cli.Context, id string, find obstacle, afterwards string) error {
	ctx, cancel := context.WithTimeout(c.Context, c.Duration("timeout"))
	defer cancel()
	last, free := "has not been seen yet", 0
	for range timing.Ticks(ctx, backendPollInterval) {
		s, _, err := fetchStatus(ctx, newAdminClient(c))
		if ctx.Err() != nil {
			break
		}
		if err != nil {
			return fmt.Errorf("backend %s: %w", c.Command.Name, err)
		}
		b := backendNamed(s, id)
		if b == nil {
			return fmt.Errorf("backend %s: %s was removed during the wait", c.Command.Name, id)
		}
		free++
		if found := find(s, b); found != "" {
			last, free = found, 0
		}
		if free == 2 {
			return nil
		}
	}
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return fmt.Errorf("backend %s: %s %s: %s, or see kvca status", c.Command.Name, id, last, afterwards)
	}
	return fmt.Errorf("backend %s: %w", c.Command.Name, ctx.Err())
}

func backendNamed(s *proxy.Status, id string) *proxy.BackendStatus {
	if i := slices.IndexFunc(s.Backends, func(b proxy.BackendStatus) bool { return b.ID == id }); i >= 0 {
		return &s.Backends[i]
	}
	return nil
}

// notIdle is the obstacle to stopping a drained engine.
func notIdle(_ *proxy.Status, b *proxy.BackendStatus) string {
	if b.Active > 0 {
		return fmt.Sprintf("still has %d requests", b.Active)
	}
	return peerThatDiffers(b, "draining")
}

// notServingHere is the obstacle to requests of the node that was asked.
func notServingHere(b *proxy.BackendStatus) string {
	switch {
	case b.Health != "healthy" && b.Reason != "":
		return fmt.Sprintf("is %s (%s)", printable(b.Health), printable(b.Reason))
	case b.Health != "healthy":
		return "is " + printable(b.Health)
	case len(b.Models) == 0:
		return "lists no models"
	}
	return ""
}

// notServing is the obstacle to requests of all nodes that have the backend.
func notServing(_ *proxy.Status, b *proxy.BackendStatus) string {
	return cmp.Or(notServingHere(b), peerThatDiffers(b, "healthy"))
}

// notServingEverywhere is notServing for a backend that every node is to get.
func notServingEverywhere(s *proxy.Status, b *proxy.BackendStatus) string {
	for _, m := range s.Members {
		if m.Name != s.Node && m.State == "alive" && b.Peers[m.Name] == "" {
			return "is not known to the node " + printable(m.Name)
		}
	}
	return notServing(s, b)
}

func peerThatDiffers(b *proxy.BackendStatus, health string) string {
	for _, node := range slices.Sorted(maps.Keys(b.Peers)) {
		if b.Peers[node] != health {
			return fmt.Sprintf("is %s for the node %s", printable(b.Peers[node]), printable(node))
		}
	}
	return ""
}

// modelsLeftWithout lists the models for which a healthy backend is the last one in its role, "" for none.
func modelsLeftWithout(s *proxy.Status, id string) string {
	b := backendNamed(s, id)
	if b == nil || b.Health != "healthy" {
		return ""
	}
	alone := slices.DeleteFunc(slices.Clone(b.Models), func(model string) bool {
		return slices.ContainsFunc(s.Backends, func(other proxy.BackendStatus) bool {
			replaces := other.Role == b.Role || other.Role == "both"
			return other.ID != id && other.Health == "healthy" && replaces && slices.Contains(other.Models, model)
		})
	})
	return printable(strings.Join(alone, ", "))
}
