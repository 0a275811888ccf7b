package fleetsync

import (
	"testing"
	"time"
)

// Facts of one version are ordered by their values, so only a change and its reversal show that versions count.
func TestSettingsAgreeAfterAChangeAndItsReversal(t *testing.T) {
	inBubble(t, 12, func(w *world) {
		w.start(2, 1, func(c *Config) { c.Settings = map[string]string{"policy": "cost"} })
		w.eventually("linked", 5*time.Second, w.together)
		for _, policy := range []string{"p2c", "cost"} {
			for _, n := range w.nodes {
				n.c.Settings.SetSettings(map[string]string{"policy": policy})
			}
			w.eventually("agreed on "+policy, 5*time.Second, func() string { return w.nodes[0].Core.Status().Members[1].Differs })
		}
	})
}

// A changed default stands in the further settings. The first ones keep the earlier default, as release 0.12.0 does.
func TestFurtherSettingTakesPrecedenceOverOneOfItsName(t *testing.T) {
	type told struct{ first, further string }
	inBubble(t, 12, func(w *world) {
		w.start(2, 1, nil)
		w.eventually("linked", 5*time.Second, w.together)
		byDefault := told{"10m", "24h"}
		for _, c := range []struct {
			peer told
			want string
		}{{told{"10m", "10m"}, "ttl 10m, here 24h"}, {told{"24h", "24h"}, ""}} {
			for i, ttl := range []told{byDefault, c.peer} {
				w.nodes[i].c.Settings.SetSettings(map[string]string{"ttl": ttl.first})
				w.nodes[i].c.Settings.SetMoreSettings(map[string]string{"ttl": ttl.further})
			}
			time.Sleep(5 * time.Second)
			if got := w.nodes[0].Core.Status().Members[1].Differs; got != c.want {
				t.Errorf("beside %+v: got %q, want %q", c.peer, got, c.want)
			}
		}
	})
}
