package testbed

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os/exec"
	"strings"
	"time"

	"kvca/proxy"
)

// Status is the answer of /cluster/status.
type Status proxy.Status

// Load says what load is left, "" for none.
func (s *Status) Load() string {
	var left []string
	for _, b := range s.Backends {
		if b.Active != 0 || b.NovelBlocks != 0 {
			left = append(left, fmt.Sprintf("%s: %d active, %d novel blocks", b.ID, b.Active, b.NovelBlocks))
		}
	}
	if s.Reservations.Held != 0 {
		left = append(left, fmt.Sprintf("%d reservations held", s.Reservations.Held))
	}
	if s.BlockMap.Tentative != 0 {
		left = append(left, fmt.Sprintf("%d tentative locations", s.BlockMap.Tentative))
	}
	return strings.Join(left, "; ")
}

// Status fetches /cluster/status.
func (r *Gateway) Status(ctx context.Context) (*Status, error) {
	text, err := r.get(ctx, "/cluster/status")
	if err != nil {
		return nil, err
	}
	s := &Status{}
	if err := json.Unmarshal(text, s); err != nil {
		return nil, fmt.Errorf("read status: %w", err)
	}
	return s, nil
}

// Goroutines asks kvca for the profile of its goroutines and their number.
func (r *Gateway) Goroutines(ctx context.Context) (n int, profile string, err error) {
	text, err := r.get(ctx, "/debug/pprof/goroutine?debug=1")
	if err != nil {
		return 0, "", err
	}
	n, err = goroutines(text)
	return n, string(text), err
}

// goroutines reads the first line of a goroutine profile.
func goroutines(profile []byte) (n int, err error) {
	if _, err := fmt.Fscanf(bytes.NewReader(profile), "goroutine profile: total %d", &n); err != nil {
		return 0, fmt.Errorf("read goroutine profile: %w", err)
	}
	return n, nil
}

// AwaitIdle waits until kvca reports no load and returns the last status; what
// load is left then is the caller's to judge.
func (r *Gateway) AwaitIdle(ctx context.Context, limit time.Duration) (*Status, error) {
	deadline := time.Now().Add(limit)
	for {
		s, err := r.Status(ctx)
		if err != nil || s.Load() == "" || time.Now().After(deadline) {
			return s, err
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// clusterFlags give a node that has cluster ports ephemeral ones. A build without
// a cluster knows no such flags.
func clusterFlags(ctx context.Context, program string, gossip, link int) []string {
	help, err := exec.CommandContext(ctx, program, "serve", "--help").CombinedOutput()
	if err != nil {
		return nil
	}
	var flags []string
	for name, port := range map[string]int{"--gossip": gossip, "--link": link} {
		if bytes.Contains(help, []byte(name+" ")) {
			flags = append(flags, name, local(port))
		}
	}
	return flags
}
