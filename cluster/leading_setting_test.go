package cluster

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
			if peer, value := n.c.LeadingSetting("limit", "follows"); peer != wantPeer || value != wantValue {
				return fmt.Sprintf("%s has %q of %q, want %q of %q", n.name, value, peer, wantValue, wantPeer)
			}
		}
		return ""
	})
}

func (n *testNode) setLimitAndFollow(limit string) {
	n.c.SetSettings(map[string]string{"limit": limit})
	n.c.SetMoreSettings(map[string]string{"follows": ""})
}

func TestLeadingSettingIsThatOfTheOldestLivingNode(t *testing.T) {
	inBubble(t, 12, func(w *world) {
		w.start(3, 1, func(*Config) {})
		for i, n := range w.nodes {
			n.setLimitAndFollow(fmt.Sprint(i))
		}
		w.expectLeader("the oldest leads", w.nodes[0], "0")
		w.nodes[0].c.SetSettings(nil)
		w.expectLeader("an unset value leads too", w.nodes[0], "")
		w.nodes[0].kill()
		w.expectLeader("the next takes over", w.nodes[1], "1")
		w.nodes[0].restart(1)
		w.nodes[0].setLimitAndFollow("new")
		w.eventually("linked", time.Minute, w.together)
		w.expectLeader("a newcomer follows", w.nodes[1], "1")
	})
}

func TestLeadingSettingIsThatOfAPeerThatCannotFollow(t *testing.T) {
	inBubble(t, 12, func(w *world) {
		w.start(2, 1, func(*Config) {})
		older, released := w.nodes[0], w.nodes[1]
		older.setLimitAndFollow("4")
		released.c.SetSettings(map[string]string{"limit": "8"})
		w.eventually("the older node yields", 5*time.Second, func() string {
			if peer, value := older.c.LeadingSetting("limit", "follows"); peer != released.name || value != "8" {
				return fmt.Sprintf("it has %q of %q", value, peer)
			}
			return ""
		})
	})
}
