package waitlist

import (
	"testing"
	"time"
)

// userQueue is one tenant's list, whose clock advances with each step. Users are letters.
type userQueue struct {
	*List
	now time.Time
}

func newUserQueue(size int) *userQueue { return &userQueue{New(size, 1<<40, time.Hour), start} }

func (q *userQueue) tick() time.Time {
	q.now = q.now.Add(time.Millisecond)
	return q.now
}

// send adds a request for each letter, and returns the users of those that were evicted or refused.
func (q *userQueue) send(users string, changes ...func(*Entry)) (refused string) {
	for _, user := range users {
		e := newEntry("team", "m", 5, 1)
		e.User = uint64(user)
		for _, change := range changes {
			change(e)
		}
		evicted, ok := q.arrive(e, q.tick())
		if !ok {
			evicted = append(evicted, e)
		}
		for _, e := range evicted {
			refused += string(rune(e.User)) + e.Model
		}
	}
	return refused
}

// serve admits n requests, and returns their users.
func (q *userQueue) serve(n int) (users string) {
	for range n {
		e := q.first("m", q.tick())
		q.Admit(e, q.now)
		users += string(rune(e.User))
	}
	return users
}

func TestUsersTakeTurns(t *testing.T) {
	for name, c := range map[string]struct {
		flood func(*Entry)
		pause time.Duration
		want  string
	}{
		"a flood":                  {func(*Entry) {}, 0, "fabfaff"},
		"a flood with head starts": {func(e *Entry) { e.HeadStart = time.Minute }, 0, "fabfaff"},
		"an old flood":             {func(*Entry) {}, 40 * time.Minute, "fabfaff"},
		"a flood in another pool":  {func(e *Entry) { e.Pool = "adapter" }, 0, "fabfaff"},
		"an overdue flood":         {func(e *Entry) { e.Overdue = true }, 0, "abaffff"},
	} {
		q := newUserQueue(100)
		q.send("ffff", c.flood)
		q.now = q.now.Add(c.pause)
		q.send("aab")
		if got := q.serve(7); got != c.want {
			t.Errorf("beside %s the order is %s, want %s", name, got, c.want)
		}
	}
}

func TestEverNewNamesStarveNoUser(t *testing.T) {
	q := newUserQueue(100)
	q.send("ffff")
	order := ""
	for _, name := range "123456" {
		q.send(string(name))
		order += q.serve(1)
	}
	if order != "f1f23f" {
		t.Errorf("the order is %s", order)
	}
}

func TestRequestThatEntersAgainKeepsItsRound(t *testing.T) {
	q := newUserQueue(100)
	q.send("ffab")
	q.serve(1)
	e := q.first("m", q.tick())
	q.Admit(e, q.now)
	q.Add(e, q.tick())
	if got := q.serve(3); got != "abf" {
		t.Errorf("the order is %s, want abf", got)
	}
}

func TestUsersWithoutWaitersAreForgotten(t *testing.T) {
	const size = 16
	q := newUserQueue(size)
	for name := range uint64(20_000) {
		q.send("x", func(e *Entry) { e.User = name })
		if name%3 == 2 {
			q.serve(1)
		}
	}
	users, sources := len(q.groups["m"].class[5].accounts["team"].rounds.users), len(q.backlogs.victims[0].sources)
	if users > size || sources > size {
		t.Errorf("%d users and %d sources are kept for %d waiters", users, sources, size)
	}
}

func TestFullListEvictsFromTheUserAndModelWithMostWaiters(t *testing.T) {
	upload := func(e *Entry) { e.Model, e.HeadStart = "+", time.Minute }
	q := newUserQueue(8)
	q.send("ffffffff", upload)
	if refused := q.send("fa") + q.send("b", upload) + q.send("f", upload); refused != "f+f+f+f+" {
		t.Errorf("refused %s, want only the upload of f", refused)
	}
}
