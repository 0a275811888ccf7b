package queue

import (
	"context"
	"sync"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/state/queuemsg"
)

// sentLog is a set of peers of which none is the scheduler. It counts the messages sent to them.
type sentLog struct {
	mu   sync.Mutex
	sent map[queuemsg.Op]int
}

func (*sentLog) Scheduler(string) string     { return "" }
func (*sentLog) Broadcast(*queuemsg.Message) {}

func (l *sentLog) Send(_ string, m *queuemsg.Message) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.sent[m.Op]++
	return true
}

func (l *sentLog) count(op queuemsg.Op) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.sent[op]
}

func TestLinksWaitForNoRoundAndFillOnlyABoundedInbox(t *testing.T) {
	q, peers := New(Config{}, nil), &sentLog{sent: make(map[queuemsg.Op]int)}
	inRound, goOn := make(chan struct{}), make(chan struct{})
	hangOnce := sync.OnceFunc(func() {
		close(inRound)
		<-goOn
	})
	q.Share(peers, func(string, int64) (int, bool) {
		hangOnce()
		return 1, true
	})
	wait := &queuemsg.Message{Op: queuemsg.Wait, Pool: "p", ID: 1, Left: time.Minute}
	read := make(chan struct{})
	go func() {
		q.HandleMessage("x", wait)
		<-inRound
		for range maxInbox + 1 {
			q.HandleMessage("y", &queuemsg.Message{Op: queuemsg.Finished, Pool: "p"})
		}
		q.HandleMessage("y", wait)
		q.PeerDown("x")
		close(read)
	}()
	simtest.Receive(t, read)
	if declined, kept := peers.count(queuemsg.Decline), len(q.rounds.inbox.events.messages); declined != 1 || kept != maxInbox+1 {
		t.Errorf("%d waiters are declined and %d messages kept, want 1, and a full inbox with the lost link", declined, kept)
	}
	close(goOn)
}

func TestBurstBeyondOneRoundIsAdmittedWithoutAPoll(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		const burst = 3 * maxAdmissionsPerRound
		q, pool := New(Config{}, nil), new(fakePool)
		var waiters sync.WaitGroup
		for range burst {
			waiters.Go(func() { q.Wait(context.Background(), "p", Waiter{Admission: new(Admission)}, pool.room) })
		}
		time.Sleep(time.Millisecond)
		began := time.Now()
		pool.free.Store(burst)
		q.Freed("p")
		waiters.Wait()
		if took := time.Since(began); took > 0 {
			t.Errorf("the last one was admitted after %v", took)
		}
	})
}
