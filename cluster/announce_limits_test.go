package cluster

import (
	"testing"
	"time"
)

func TestAnnouncementWithoutAnAnswerExpiresWithTheMapsTTL(t *testing.T) {
	c, origin, n := newPair(t)
	origin.Locations().Announce(0, 0, path(1, 10), 0)
	c.settle()
	tentativeAfter := func(d time.Duration) int {
		c.now = d
		n.tick(uint64(d/TickInterval), d)
		return n.cfg.Map.Stats().Tentative
	}
	ttl := n.cfg.Map.TTL().Truncate(agesEvery)
	if before, after := tentativeAfter(ttl-agesEvery), tentativeAfter(ttl+agesEvery); before == 0 || after != 0 {
		t.Errorf("the peer has %d tentative locations before the TTL and %d after it, want some and none", before, after)
	}
	if open := &n.peers.get(origin.cfg.Node).announced; len(open.open) != 0 || open.bytes != 0 {
		t.Errorf("the peer keeps %d announcements of %d bytes", len(open.open), open.bytes)
	}
}

func TestRequestFromBeforeTheLossOfACacheIsNotAnnounced(t *testing.T) {
	c, origin, n := newPair(t)
	routedIn := origin.cfg.Map.Generation(0)
	origin.cfg.Map.Void(0)
	for _, generation := range []uint64{routedIn, origin.cfg.Map.Generation(0)} {
		isAnnounced := origin.Locations().Announce(0, generation, path(1, 10), 0)
		c.settle()
		if want, tentative := generation != routedIn, n.cfg.Map.Stats().Tentative; isAnnounced != want || (tentative > 0) != want {
			t.Errorf("generation %d: announced is %t, want %t; the peer has %d tentative locations", generation, isAnnounced, want, tentative)
		}
	}
}
