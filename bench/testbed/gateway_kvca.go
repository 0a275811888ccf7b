package testbed

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"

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
