package waitlist

import (
	"slices"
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

// send adds a request for each letter, and returns the users whose requests were evicted or
// rejected.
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

func TestStreamOfNewUserNamesStarvesNoUser(t *testing.T) {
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

func TestPersonsAndUsersWithoutWaitersAreForgotten(t *testing.T) {
	const size = 16
	q := newUserQueue(size)
	for name := range uint64(20_000) {
		q.send("x", func(e *Entry) { e.Person, e.User = name%2*name, name })
		if name%3 == 2 {
			q.serve(1)
		}
	}
	persons, backlog := &q.groups["m"].class[5].accounts["team"].persons, q.backlogs.victims[0]
	kept := []int{len(persons.named), len(persons.unnamed.users.named), len(backlog.persons), len(backlog.persons[0].sources)}
	if slices.Max(kept) > size {
		t.Errorf("%v persons, users, backlogs and sources are kept for %d waiters", kept, size)
	}
}

func byPerson(id uint64) func(*Entry) { return func(e *Entry) { e.Person = id } }

func TestPersonsShareEquallyWhateverNamesTheySend(t *testing.T) {
	for name, c := range map[string]struct{ flood, want string }{
		"one name":                {"ffffff", "fxfxfxfff"},
		"two names":               {"aaabbb", "axbxaxbab"},
		"a name for each request": {"123456", "1x2x3x456"},
	} {
		q := newUserQueue(100)
		q.send(c.flood, byPerson(1))
		q.send("xxx", byPerson(2))
		if got := q.serve(9); got != c.want {
			t.Errorf("beside a flood with %s the order is %s, want %s", name, got, c.want)
		}
	}
}

func TestUsersWhoLeaveCostTheirPersonNoTurns(t *testing.T) {
	q := newUserQueue(100)
	var leavers []*Entry
	q.send("123456789", byPerson(1), func(e *Entry) { leavers = append(leavers, e) })
	q.send("ab", byPerson(1))
	q.send("xxxx", byPerson(2))
	for _, e := range leavers {
		q.Drop(e)
	}
	if got := q.serve(6); got != "axbxxx" {
		t.Errorf("the order is %s, want axbxxx", got)
	}
}

func TestFullListEvictsFromThePersonWithMostWaiters(t *testing.T) {
	q := newUserQueue(8)
	q.send("xx", byPerson(2))
	q.send("123456", byPerson(1))
	if refused := q.send("7", byPerson(1)) + q.send("x", byPerson(2)); refused != "76" {
		t.Errorf("refused %s, want the last two requests of the flood", refused)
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
