package fleetsync

import (
	"fmt"
	"testing"
	"time"
)

// expectLeader waits until all living nodes follow the leader's "limit".
func (w *world) expectLeader(why string, leader *testNode, limit string) {
	w.eventually(why, 30*time.Second, func() string {
		for _, n := range w.living() {
			wantPeer, wantValue := leader.name, limit
			if n == leader {
				wantPeer, wantValue = "", ""
			}
			if peer, value := n.c.Settings.LeadingSetting("limit"); peer != wantPeer || value != wantValue {
				return fmt.Sprintf("%s has %q of %q, want %q of %q", n.name, value, peer, wantValue, wantPeer)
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
		for i, n := range w.nodes {
			n.setLimit(fmt.Sprint(i))
		}
		w.expectLeader("the oldest leads", w.nodes[0], "0")
		w.nodes[0].c.Settings.SetSettings(nil)
		w.expectLeader("an unset value leads too", w.nodes[0], "")
		w.nodes[0].kill()
		w.expectLeader("the next takes over", w.nodes[1], "1")
		w.nodes[0].restart(1)
		w.nodes[0].setLimit("new")
		w.eventually("linked", time.Minute, w.together)
		w.expectLeader("a newcomer follows", w.nodes[1], "1")
	})
}
