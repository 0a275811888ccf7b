package node

import (
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/test/simtest/longtest"
)

var (
	smallScript = clientGroup{key: "script", clients: 16, prompt: 3000, answer: 10}
	briskChats  = clientGroup{key: "chat", clients: 2, prompt: 100, answer: 20, stream: true, pause: time.Second}
)

// waiting returns the number of requests in the latest node's queue.
func (f *operatedFleet) waiting() int64 { return f.statusOf(f.nodes[len(f.nodes)-1]).Queue.Waiting }

func TestScriptYieldsToChatsAndIsNeverRejected(t *testing.T) {
	longtest.SkipIfShort(t)
	inOperatedFleet(t, func(f *operatedFleet) {
		f.addEngines(engine.Profile70B, "e1")
		f.writeKeys("chat", "script")
		n := f.start(oneEngine + withKeys + "queue_wait: 3s\nqueue_size: 2")
		f.keepSending(smallScript)
		time.Sleep(15 * time.Second)
		if f.statusOf(n).Queue.Limited {
			t.Error("the queue is on for a lone script")
		}
		f.keepSending(briskChats)
		f.awaitFinding("user_yields", true)
		time.Sleep(20 * time.Second)
		f.expectWords(f.finding("user_yields"), "throttles script (key ", "streams of chat (key ")
		f.expectWords(getAdmin(n.Node, "/metrics").Body.String(), `kvca_queue_shed_total{reason="deadline"} 0`, "!kvca_queue_entries_total 0")
		if failed := f.failed.Load(); failed > 0 {
			t.Errorf("%d requests have failed", failed)
		}
	})
}

// startFlood returns the node of a large script that yields to chats. Another node has no clients.
func (f *operatedFleet) startFlood() (flooded, idle *configured) {
	f.addEngines(engine.Profile70B, "e1")
	f.writeKeys("chat", "script")
	idle = f.start(oneEngine + withKeys)
	flooded = f.start(oneEngine + withKeys)
	f.nodes = f.nodes[1:]
	f.keepSending(briskChats)
	time.Sleep(5 * time.Second)
	script := smallScript
	script.clients = 150
	f.keepSending(script)
	time.Sleep(2 * time.Minute)
	if f.waiting() < 100 {
		f.Fatalf("only %d requests wait", f.waiting())
	}
	return flooded, idle
}

func TestEveryNodeReportsAFloodAndAShutdownReleasesIt(t *testing.T) {
	longtest.SkipIfShort(t)
	inOperatedFleet(t, func(f *operatedFleet) {
		flooded, idle := f.startFlood()
		f.expectWords(getAdmin(idle.Node, "/cluster/status").Body.String(), "throttles a heavy user")
		flooded.proxy.ReleaseWaiters()
		time.Sleep(2 * time.Second)
		if waiting := f.waiting(); waiting > 0 {
			t.Errorf("%d requests still wait", waiting)
		}
		f.expectNoFailure()
	})
}

func TestLearnedTimeoutReleasesTheRequestsThatAlreadyWait(t *testing.T) {
	longtest.SkipIfShort(t)
	inOperatedFleet(t, func(f *operatedFleet) {
		f.startFlood()
		impatient := smallScript
		impatient.clients, impatient.leavesAfter = 3, 20*time.Second
		f.keepSending(impatient)
		time.Sleep(22 * time.Second)
		if waiting := f.waiting(); waiting > 75 {
			t.Errorf("%d of 150 requests still wait, most for longer than their clients would", waiting)
		}
	})
}

func TestAReloadToAutoDoesNotRejectTheBacklog(t *testing.T) {
	longtest.SkipIfShort(t)
	inOperatedFleet(t, func(f *operatedFleet) {
		flooded, idle := f.startFlood()
		f.edit(oneEngine+withKeys+"max_active: auto", flooded, idle)
		time.Sleep(100 * time.Second)
		f.expectNoFailure()
	})
}

func TestPeerWithMaxActiveZeroKeepsTheQueueOff(t *testing.T) {
	longtest.SkipIfShort(t)
	inOperatedFleet(t, func(f *operatedFleet) {
		f.addEngines(engine.Profile70B, "e1")
		f.writeKeys("chat, class: 1", "script, class: 9")
		f.start(oneEngine + withKeys)
		off := f.start(oneEngine + withKeys + withoutQueue)
		f.start(oneEngine + withKeys)
		f.keepSending(smallScript)
		f.keepSending(briskChats)
		time.Sleep(15 * time.Second)
		if waiting := f.waiting(); waiting > 0 {
			t.Errorf("%d requests wait", waiting)
		}
		f.edit(oneEngine+withKeys, off)
		time.Sleep(10 * time.Second)
		if f.waiting() == 0 {
			t.Error("no request waits after all nodes agree")
		}
	})
}

func TestTenantSettingsAndFlexActWithoutMaxActive(t *testing.T) {
	longtest.SkipIfShort(t)
	for name, c := range map[string]struct {
		other        string
		flex, queues bool
	}{
		"equal tenants": {"other", false, false},
		"class":         {"other, class: 1", false, true},
		"weight":        {"other, weight: 3", false, true},
		"reserve":       {"other, reserved_percent: 30", false, true},
		"flex":          {"other", true, true},
	} {
		t.Run(name, func(t *testing.T) {
			inOperatedFleet(t, func(f *operatedFleet) {
				f.addEngines(engine.Profile70B, "e1")
				f.writeKeys("script", c.other)
				f.start(oneEngine + withKeys)
				other := smallScript
				other.key, other.flex = "other", c.flex
				f.keepSending(smallScript)
				f.keepSending(other)
				time.Sleep(15 * time.Second)
				waiting := f.waiting()
				for range 10 { // the queue may be empty for a moment, while the prefill speed is learned
					time.Sleep(time.Second)
					waiting = max(waiting, f.waiting())
				}
				if failed := f.failed.Load(); waiting > 0 != c.queues || failed > 0 {
					t.Errorf("up to %d requests wait, and %d have failed", waiting, failed)
				}
			})
		})
	}
}
