package rival

import (
	"slices"
	"testing"
)

func TestDynamoQueueSendsTheShortestPrefillWhenABackendIsFree(t *testing.T) {
	r := newRig(t, "dynamo-queue", 1)
	var sent []uint64
	tickets := map[uint64]*Ticket{}
	admit := func(q *Request) {
		r.Admit(0, q, 0, func() {
			sent = append(sent, q.ID)
			tickets[q.ID] = r.route(q)
		})
	}
	expect := func(want ...uint64) {
		t.Helper()
		r.Release(0)
		if !slices.Equal(sent, want) {
			t.Fatalf("sent %v, want %v", sent, want)
		}
	}
	r.hold(prompt(5, 190), 0)
	admit(prompt(1, 64)) // just the threshold
	admit(prompt(2, 65))
	admit(prompt(3, 100))
	admit(prompt(4, 100))
	admit(prompt(5, 200))
	expect(1, 2)
	tickets[1].Begin(0)
	expect(1, 2)
	tickets[2].Begin(0)
	expect(1, 2, 5, 3)
	r.Remove(0)
	expect(1, 2, 5, 3, 4)
}
