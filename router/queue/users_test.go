package queue

import (
	"strconv"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/state/queuemsg"
)

// directPeer passes each broadcast to one other queue.
type directPeer struct {
	Peers
	to   *Queue
	sent int
}

func (p *directPeer) Broadcast(m *queuemsg.Message) {
	p.sent++
	p.to.HandleMessage("peer", m)
}

func linkedQueues() (a, b *Queue, fromA *directPeer) {
	a, b = New(Config{}, nil), New(Config{}, nil)
	fromA = &directPeer{to: b}
	a.Share(fromA, nil)
	b.Share(&directPeer{to: a}, nil)
	return a, b, fromA
}

func TestUsersAtDifferentNodesAreRivalsUntilOneStops(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		a, b, _ := linkedQueues()
		expect := func(when string, want bool) {
			if a.Users.HasSeveral("g") != want || b.Users.HasSeveral("g") != want || a.Users.HasSeveral("other") {
				t.Errorf("%s: want several users to be %t on both nodes, and only in their group", when, want)
			}
		}
		a.Users.Add("g", 0)
		b.Users.Add("g", 0)
		expect("one user at two nodes", false)
		for range 10 {
			time.Sleep(time.Minute)
			a.Users.Add("g", 0)
			b.Users.Add("g", 7)
			expect("a user at each node", true)
		}
		for range 5 {
			time.Sleep(time.Minute)
			a.Users.Add("g", 0)
		}
		expect("five minutes after one has stopped", false)
	})
}

func TestManyUsersCauseFewMessages(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		a, _, fromA := linkedQueues()
		for user := range uint64(600) {
			a.Users.Add("g", user)
			time.Sleep(100 * time.Millisecond)
		}
		if fromA.sent != 12 {
			t.Errorf("600 users in a minute caused %d messages, want 12", fromA.sent)
		}
	})
}

func TestGroupsWithUsersAreBounded(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		r := RecentUsers{byGroup: map[string][2]sighting{}}
		for i := range maxUserGroups {
			r.byGroup[strconv.Itoa(i)] = [2]sighting{{at: time.Now()}}
		}
		for _, want := range []int{maxUserGroups, 1} {
			r.Add("further", 1)
			if len(r.byGroup) != want {
				t.Errorf("it keeps %d groups, want %d", len(r.byGroup), want)
			}
			time.Sleep(userMemory)
		}
	})
}
