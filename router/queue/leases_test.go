package queue

import (
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/router/queue/waitlist"
	"kvca/state/queuemsg"
)

func TestFullQueueRefusesNoRequestThatHasASlot(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		q := New(Config{MaxWaiting: 2}, nil)
		var f fakePool
		f.free.Store(4)
		q.SetFleet(fleetWithReserves{reserves: func(pool string) []waitlist.Reserves {
			if pool == "other" {
				return nil
			}
			return []waitlist.Reserves{{Slots: 4, Free: f.room(), Percent: map[string]float64{"team": 25}}}
		}})
		for range 2 {
			go q.Enter(t.Context(), "other", Waiter{Tenant: "important", Admission: new(Admission)}, new(fakePool).room)
		}
		time.Sleep(time.Second)
		ask := func(name string) *pendingEnter {
			return enter(t, q, &f, Waiter{Tenant: name, Class: 9, Lease: new(Lease)})
		}
		for range 3 {
			if g := ask("job"); g.waits() || g.err != nil {
				t.Fatalf("the job has free slots, and got %+v", g)
			}
		}
		ask("job")
		if g := ask("job"); g.waits() || !errors.Is(g.err, ErrFull) {
			t.Errorf("the job has no slot, and got %+v", g)
		}
		if g := ask("team"); g.waits() || g.err != nil || waitingIn(q, "other") != 2 {
			t.Errorf("the team has a reserve, and got %+v; %d wait elsewhere", g, waitingIn(q, "other"))
		}
	})
}

func TestLeaseOfAWaiterThatLeftIsReleased(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		q := New(Config{}, nil)
		var f fakePool
		gone := newEntry("p", Waiter{Tenant: "a", Lease: new(Lease), Admission: new(Admission)}, f.room)
		if err := q.enqueue(gone, time.Now()); err != nil {
			t.Fatal(err)
		}
		f.leave(q)
		admitted := q.scheduler.List.Held("p", "a")
		q.cancelWaiter(gone, ErrRequeue)
		if held := q.scheduler.List.Held("p", "a"); admitted != 1 || held != 0 {
			t.Errorf("it held %d slots, and %d after it left", admitted, held)
		}
	})
}

func TestPeersLeasesEndWithItsReportsOrItsLink(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		q := New(Config{}, nil)
		q.Share(schedulerLog{}, nil)
		report := func(node string, whole bool, tenants ...queuemsg.TenantUsage) {
			q.HandleMessage(node, &queuemsg.Message{Op: queuemsg.SlotUsage, Pool: "p", Usage: &queuemsg.Usage{Whole: whole, Tenants: tenants}})
		}
		want := func(why string, a, b int) {
			t.Helper()
			synctest.Wait()
			q.mu.Lock()
			defer q.mu.Unlock()
			if gotA, gotB := q.scheduler.List.Held("p", "a"), q.scheduler.List.Held("p", "b"); gotA != a || gotB != b {
				t.Errorf("%s: the tenants hold %d and %d, want %d and %d", why, gotA, gotB, a, b)
			}
		}
		report("x", true, queuemsg.TenantUsage{Tenant: "a", Held: 2}, queuemsg.TenantUsage{Tenant: "b", Held: 1})
		report("y", true, queuemsg.TenantUsage{Tenant: "a", Held: 4})
		want("two nodes", 6, 1)
		report("x", false, queuemsg.TenantUsage{Tenant: "a", Held: 1})
		want("a change", 5, 1)
		report("x", true, queuemsg.TenantUsage{Tenant: "a", Held: 1})
		want("a whole report without b", 5, 0)
		q.PeerDown("x")
		want("a lost link", 4, 0)
		time.Sleep(reportTTL + reportEvery)
		want("silence", 0, 0)
	})
}

const roundTrip = 40 * time.Millisecond

// promptScheduler is another node that admits each waiter at once, and so has none to announce.
type promptScheduler struct{ queue *Queue }

func (promptScheduler) Scheduler(string) string     { return "peer" }
func (promptScheduler) Broadcast(*queuemsg.Message) {}

func (s promptScheduler) Send(node string, m *queuemsg.Message) bool {
	if m.Op == queuemsg.Wait {
		time.AfterFunc(roundTrip, func() { s.queue.HandleMessage(node, &queuemsg.Message{Op: queuemsg.Admit, Pool: m.Pool, ID: m.ID}) })
	}
	return true
}

func TestAdmissionsShowThatTheSchedulerIsAlive(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		q := New(Config{}, nil)
		q.Share(promptScheduler{q}, nil)
		var all sync.WaitGroup
		for range 3 * announceTTL / (roundTrip / 2) {
			all.Go(func() { q.Enter(t.Context(), "p", Waiter{Admission: new(Admission)}, new(fakePool).room) })
			time.Sleep(roundTrip / 2)
		}
		time.Sleep(roundTrip)
		left := waitingIn(q, "p")
		all.Wait()
		if left > 0 {
			t.Errorf("%d requests were taken from the scheduler", left)
		}
	})
}

type fleetWithReserves struct {
	NoFleet
	reserves func(pool string) []waitlist.Reserves
}

func (f fleetWithReserves) Reserves(pool string) []waitlist.Reserves { return f.reserves(pool) }
