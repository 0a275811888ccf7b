package fleetsync

import (
	"testing"
	"time"
)

// Facts with the same version are ordered by their values. So only a change followed by its
// reversal shows that the version is compared.
func TestSettingsAgreeAfterAChangeAndItsReversal(t *testing.T) {
	inBubble(t, 12, func(w *world) {
		w.start(2, 1, func(c *Config) { c.Settings = map[string]string{"policy": "cost"} })
		w.Eventually("linked", 5*time.Second, w.Together)
		for _, policy := range []string{"p2c", "cost"} {
			for _, n := range w.Nodes {
				n.c.Settings.SetSettings(map[string]string{"policy": policy})
			}
			w.Eventually("agreed on "+policy, 5*time.Second, func() string { return w.Nodes[0].Core.Status().Members[1].Differs })
		}
	})
}
