package cluster

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"kvca/cluster/member"
	"kvca/cluster/secret"
	"kvca/cluster/wire"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/state"
	"kvca/state/ring"
)

// startUnlinked starts three nodes that can't dial links until open is set.
func (w *world) startUnlinked(edit func(*Config)) (fronts []*front, open *atomic.Bool) {
	open = new(atomic.Bool)
	w.start(3, 0, func(c *Config) {
		dial := c.Dial
		c.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			if !open.Load() {
				return nil, errors.New("blocked")
			}
			return dial(ctx, addr)
		}
		notify(edit, c)
	})
	fronts = w.fronts(8)
	time.Sleep(linkWarnAfter + 2*time.Second)
	return fronts, open
}

func TestGossipCarriesLocationsAndLoadsWithoutLinks(t *testing.T) {
	longtest.SkipIfShort(t)
	inBubble(t, 90, func(w *world) {
		var log lines
		w.log = slog.New(slog.NewTextHandler(&log, nil))
		w.Net.SetPackets(0.01, 0.05, 0.05, 200*time.Microsecond, 100*time.Microsecond)
		fronts, open := w.startUnlinked(nil)
		if kept, _ := w.talks(fronts, 100, 16, 0, 3000); kept < 0.95 {
			t.Errorf("%.3f of follow-ups stayed, want 0.95", kept)
		}
		if peer := fronts[0].c.Status().Members[1]; peer.Link != "down" || peer.Fallback != state.FallbackGossip {
			t.Errorf("status has %+v, want the link down and gossip as fallback", peer)
		}
		if got := log.count("a live peer has no link"); got != 6 {
			t.Errorf("%d warnings, want one for each of six directions", got)
		}
		for range 16 {
			fronts[0].reserve(8, -1)
		}
		agree := func() string { return w.loadsAgree(8) }
		time.Sleep(2 * lease)
		w.Eventually("loads agree", time.Second, agree)
		fronts[0].kill()
		w.Eventually("a dead node's load is gone", 2*time.Second, agree)
		fronts[1].reserve(8, -1)
		open.Store(true)
		w.Eventually("together", 20*time.Second, w.together)
		w.Eventually("same maps", 5*time.Second, w.sameMaps)
		time.Sleep(2 * lease)
		w.Eventually("loads agree over links", 0, agree)
	})
}

func TestFallbackIsBoundedInRate(t *testing.T) {
	longtest.SkipIfShort(t)
	inBubble(t, 91, func(w *world) {
		fronts, _ := w.startUnlinked(nil)
		for i := range 100 {
			fronts[0].learn(0, path(uint64(i), 2000))
			time.Sleep(10 * time.Millisecond)
		}
		count := func(result string) float64 { return valueOf(fronts[0].c.metrics.fallback.WithLabelValues(result)) }
		if sent := count("sent"); sent < fallbackPackets || sent > fallbackPackets+2*fallbackBurst || count("limited") == 0 {
			t.Errorf("%v packets were sent in a second and %v dropped, want about %d sent", sent, count("limited"), fallbackPackets)
		}
	})
}

func TestFallbackNeedsGossipAsAuthenticatedAsLinks(t *testing.T) {
	source := new(secret.Source)
	for _, c := range []struct {
		name   string
		config Config
		want   bool
	}{
		{"no protection", Config{}, true},
		{"one secret", Config{Keys: source, TLS: source, SharedSecret: true}, true},
		{"certificates only", Config{TLS: source}, false},
		{"certificates and a secret", Config{Keys: source, TLS: source}, false},
	} {
		if got := c.config.allowsFallback(); got != c.want {
			t.Errorf("%s: fallback is %v, want %v", c.name, got, c.want)
		}
	}
}

func TestNodeWithoutFallbackIgnoresUpdates(t *testing.T) {
	inBubble(t, 92, func(w *world) {
		fronts, _ := w.startUnlinked(func(c *Config) { c.AgentsOnly = c.Node == "n2" })
		from := fronts[0].c
		u := member.Update{From: "n0", Boot: from.cfg.Boot, CBR: from.cfg.CBR, Runs: []wire.Run{{Key: ring.Key(backendID(0)), Hashes: path(1, 5)}}}
		for i, want := range map[int]int{1: 5, 2: 0} {
			err := from.members.SendUpdate(from.liveMember(fronts[i].Name), &u)
			time.Sleep(time.Second)
			if got := fronts[i].matched(0, path(1, 5)); err != nil || got != want {
				t.Errorf("n%d has learned %d blocks, want %d; error %v", i, got, want, err)
			}
		}
	})
}
