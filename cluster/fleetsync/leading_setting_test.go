package fleetsync

import (
	"fmt"
	"testing"
	"time"
)

// expectLeader waits until all living nodes follow the leader's "limit".
func (w *world) expectLeader(why string, leader *testNode, limit string) {
	w.Eventually(why, 30*time.Second, func() string {
		for _, n := range w.Living() {
			wantPeer, wantValue := leader.Name, limit
			if n == leader {
				wantPeer, wantValue = "", ""
			}
			if peer, value := n.c.Settings.LeadingSetting("limit"); peer != wantPeer || value != wantValue {
				return fmt.Sprintf("%s has %q of %q, want %q of %q", n.Name, value, peer, wantValue, wantPeer)
			}
		}
		return ""
	})
}

func (n *testNode) setLimit(limit string) {
	n.c.Settings.SetSettings(map[string]string{"limit": limit})
	n.c.Settings.SetMoreSettings(map[string]string{"other": ""})
}

func TestLeadingSettingIsThatOfTheOldestLivingNode(t *testing.T) {
	inBubble(t, 12, func(w *world) {
		w.start(3, 1, func(*Config) {})
		for i, n := range w.Nodes {
			n.setLimit(fmt.Sprint(i))
		}
		w.expectLeader("the oldest leads", w.Nodes[0], "0")
		w.Nodes[0].c.Settings.SetSettings(nil)
		w.expectLeader("an unset value leads too", w.Nodes[0], "")
		w.Nodes[0].Kill()
		w.expectLeader("the next takes over", w.Nodes[1], "1")
		w.Nodes[0].restart(1)
		w.Nodes[0].setLimit("new")
		w.Eventually("linked", time.Minute, w.Together)
		w.expectLeader("a newcomer follows", w.Nodes[1], "1")
	})
}
