package limits

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"kvca/cluster/wire"
	"kvca/state/ledger"
	"kvca/state/queuemsg"
)

// recordingQueue is a fake queue that records the messages that it receives.
type recordingQueue struct {
	mu    sync.Mutex
	heard []string
	// load is sampled with each message.
	load func() ledger.Load
}

func (e *recordingQueue) note(format string, args ...any) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.heard = append(e.heard, fmt.Sprintf(format, args...))
}

func (e *recordingQueue) HandleMessage(node string, m *queuemsg.Message) {
	active := int64(0)
	if e.load != nil {
		active = e.load().Active
	}
	e.note("%s says %d of %s, %d active", node, m.Op, m.Pool, active)
}

func (e *recordingQueue) PeerDown(node string) { e.note("%s is gone", node) }

func (e *recordingQueue) take() string {
	e.mu.Lock()
	defer e.mu.Unlock()
	text := strings.Join(e.heard, "\n")
	e.heard = nil
	return text
}

// withQueues starts nodes that each have a recordingQueue.
func (w *world) withQueues(count, backends int) map[string]*recordingQueue {
	ears := make(map[string]*recordingQueue)
	w.Start(count, backends)
	for _, n := range w.Nodes {
		ears[n.Name] = n.queue
	}
	w.Eventually("together", 20*time.Second, w.Together)
	return ears
}

func TestNodesAgreeOnAPoolsScheduler(t *testing.T) {
	inVirtualTime(t, 51, func(w *world) {
		w.withQueues(4, 1)
		calls := make(map[string]int)
		for i := range 200 {
			pool, who := fmt.Sprint("pool ", i), ""
			for _, n := range w.Nodes {
				caller := n.turns.Scheduler(pool)
				if caller == "" {
					caller = n.Name
				}
				if who == "" {
					who = caller
				}
				if caller != who {
					t.Errorf("%s: %s takes %s for its caller, another %s", pool, n.Name, caller, who)
				}
			}
			calls[who]++
		}
		for _, n := range w.Nodes {
			if calls[n.Name] < 20 {
				t.Errorf("%s calls for %d of 200 pools", n.Name, calls[n.Name])
			}
		}
	})
}

// A message about a request that has begun or ended arrives soon, but after the load update that
// reflects it. All other messages are sent at once.
func TestQueueMessagesArriveAfterTheirLoadUpdates(t *testing.T) {
	inVirtualTime(t, 52, func(w *world) {
		w.Net.SetStreams(200*time.Microsecond, 100*time.Microsecond)
		ears := w.withQueues(2, 1)
		a, b := w.Nodes[0], w.Nodes[1]
		ear := ears["n1"]
		ear.load = func() ledger.Load { return b.Core.Loads().Load(0) }
		for i := range 50 {
			time.Sleep(time.Duration(i) * 300 * time.Microsecond)
			ear.take()
			id := ledger.ID{uint64(i + 1)}
			a.Core.Loads().Reserve(t.Context(), &ledger.Order{ID: id, Candidates: []ledger.Candidate{{Slowness: 1}}})
			if !a.turns.Send("n1", &queuemsg.Message{Op: queuemsg.Started, Pool: "p"}) {
				t.Fatal("it was not told")
			}
			time.Sleep(10 * time.Millisecond)
			if got, want := ear.take(), fmt.Sprintf("n0 says %d of p, 1 active", queuemsg.Started); got != want {
				t.Errorf("heard %q, want %q", got, want)
			}
			a.Core.Loads().Release(id)
			a.turns.Send("n1", &queuemsg.Message{Op: queuemsg.Finished, Pool: "p"})
			time.Sleep(10 * time.Millisecond)
			if got, want := ear.take(), fmt.Sprintf("n0 says %d of p, 0 active", queuemsg.Finished); got != want {
				t.Errorf("heard %q, want %q", got, want)
			}
		}
		a.turns.Broadcast(&queuemsg.Message{Op: queuemsg.QueueNonEmpty, Pool: "p"})
		time.Sleep(time.Millisecond)
		if got := ear.take(); !strings.HasPrefix(got, fmt.Sprintf("n0 says %d of p", queuemsg.QueueNonEmpty)) {
			t.Errorf("heard %q", got)
		}
		if a.turns.Send("nobody", &queuemsg.Message{Op: queuemsg.Admit}) || a.turns.Send("n1", &queuemsg.Message{Op: queuemsg.Admit, Pool: strings.Repeat("x", queuemsg.MaxName+1)}) {
			t.Error("what can't be told was taken")
		}
		b.Kill()
		w.Eventually("n1 is gone", 5*time.Second, func() string {
			if got := ears["n0"].take(); !strings.Contains(got, "n1 is gone") {
				return got
			}
			return ""
		})
		if caller := a.turns.Scheduler("p"); caller != "" {
			t.Errorf("%s calls, which can't be reached", caller)
		}
		if a.turns.Send("n1", &queuemsg.Message{Op: queuemsg.Finished, Pool: "p"}) {
			t.Error("a node that is gone was told")
		}
	})
}

func TestUserSeenReachesPeersInAFrameThatEarlierNodesSkip(t *testing.T) {
	inVirtualTime(t, 53, func(w *world) {
		queues, m := w.withQueues(2, 1), &queuemsg.Message{Op: queuemsg.UserSeen, Pool: "p", User: 7}
		w.Nodes[0].turns.Broadcast(m)
		time.Sleep(time.Second)
		if got := queues["n1"].take(); !strings.Contains(got, fmt.Sprintf("n0 says %d of p", m.Op)) || kindOf(m) != wire.UserSeen {
			t.Errorf("the peer got %q in a frame of kind %d", got, kindOf(m))
		}
	})
}

func TestMalformedQueueFramesAreCounted(t *testing.T) {
	n := newScriptedNode(t)
	for name, body := range map[string][]byte{
		"empty":       nil,
		"unknown":     wire.AppendQueueMessage(nil, &queuemsg.Message{Op: queuemsg.UserLoads + 1}),
		"cut off":     wire.AppendQueueMessage(nil, &queuemsg.Message{Op: queuemsg.Wait, Pool: "p"})[:5],
		"a long name": wire.AppendQueueMessage(nil, &queuemsg.Message{Op: queuemsg.Wait, Pool: strings.Repeat("x", queuemsg.MaxName+1)}),
	} {
		was := n.malformed(t)
		n.Deliver("peer", wire.QueueMessage, body)
		if n.malformed(t) != was+1 {
			t.Errorf("%s: it was not found malformed", name)
		}
	}
	n.Deliver("peer", wire.QueueMessage, wire.AppendQueueMessage(nil, &queuemsg.Message{Op: queuemsg.Wait, Pool: "p"})) // no queue is registered
}

func TestAMessageBeforeTheFirstFlushIsSentWithIt(t *testing.T) {
	n := newScriptedNode(t)
	n.turns.Send("peer", &queuemsg.Message{Op: queuemsg.Finished, Pool: "p"})
	n.Flush()
	if last := n.heard[len(n.heard)-1]; last.kind != wire.QueueMessage {
		t.Errorf("the last frame is of kind %d, want the message", last.kind)
	}
}
