package wire

import (
	"reflect"
	"testing"

	"pgregory.net/rapid"

	"kvca/state/queuemsg"
)

func TestTurnsComeAsTheyWent(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		want := queuemsg.Message{
			Op: queuemsg.Op(rapid.IntRange(1, int(queuemsg.QueueEmpty)).Draw(t, "op")), Pool: rapid.StringN(0, -1, queuemsg.MaxName).Draw(t, "pool"),
			ID: rapid.Uint64().Draw(t, "id"), Tenant: rapid.StringN(0, -1, queuemsg.MaxName).Draw(t, "tenant"),
			Class: rapid.Uint8().Draw(t, "class"), Weight: rapid.Float64().Draw(t, "weight"), Waited: drawSpan(t), Left: drawSpan(t), Backends: rapid.Uint64().Draw(t, "backends"),
			HeadStart: drawSpan(t), Size: rapid.Int64Min(0).Draw(t, "size"), Leased: rapid.Bool().Draw(t, "leased"),
			Overdue: rapid.Bool().Draw(t, "overdue"),
		}
		whole := AppendQueueMessage(nil, &want)
		r := NewReader(append(whole[:len(whole):len(whole)], "what a later version appends"...))
		if got := r.QueueMessage(); got != want || r.Bad() {
			t.Fatalf("sent %+v, read %+v", want, got)
		}
		older := whole[:len(whole)-len(appendAmount(appendDuration(nil, want.HeadStart), want.Size))-1]
		r, want.HeadStart, want.Size, want.Leased = NewReader(older), 0, 0, false
		want.Overdue = false
		if got := r.QueueMessage(); got != want || r.Bad() {
			t.Fatalf("an older node sent %+v, read %+v", want, got)
		}
		for n := range older {
			if r := NewReader(whole[:n]); true {
				if r.QueueMessage(); !r.Bad() {
					t.Fatalf("%d of %d bytes read as a whole", n, len(whole))
				}
			}
		}
	})
}

func TestSlotUsageIsReadWholeOrNotAtAll(t *testing.T) {
	want := queuemsg.Message{Op: queuemsg.SlotUsage, Pool: "m", Usage: &queuemsg.Usage{
		Whole: true, Tenants: []queuemsg.TenantUsage{{Tenant: "team", Held: 300, Waiting: 2}, {Held: 1}},
	}}
	whole := AppendQueueMessage(nil, &want)
	for n := range len(whole) + 1 {
		r := NewReader(whole[:n])
		got := r.QueueMessage()
		if isWhole := n == len(whole); r.Bad() == isWhole || isWhole && !reflect.DeepEqual(got, want) {
			t.Fatalf("%d of %d bytes: read %+v, bad: %t", n, len(whole), got, r.Bad())
		}
	}
	want.Usage.Tenants[0].Held = queuemsg.MaxRequests + 1
	r := NewReader(AppendQueueMessage(nil, &want))
	r.QueueMessage()
	if !r.Bad() {
		t.Error("a count beyond the bound was read")
	}
}

func TestNeedOfAWaiterFollowsWhatEarlierReleasesRead(t *testing.T) {
	want := queuemsg.Message{Op: queuemsg.Wait, Leased: true, Urgent: true}
	released := len(AppendQueueMessage(nil, &want))
	want.Need = queuemsg.Need{Units: 700, Prompt: 40_000, Answer: 1200, Prefill: 900, Rank: 3}
	withoutSequences := want // as 0.7.0 sends it, one byte shorter
	want.Need.Sequences = 8
	whole := AppendQueueMessage(nil, &want)
	byLength := map[int]queuemsg.Message{len(whole): want, len(whole) - 1: withoutSequences}
	for n := released; n <= len(whole); n++ {
		r := NewReader(whole[:n])
		got := r.QueueMessage()
		if want, isWhole := byLength[n]; r.Bad() == isWhole || isWhole && got != want {
			t.Errorf("%d of %d bytes: read %+v, bad: %t", n, len(whole), got, r.Bad())
		}
	}
}

func TestUserFollowsAllThatEarlierReleasesRead(t *testing.T) {
	want := queuemsg.Message{Op: queuemsg.Wait, Pool: "m", Need: queuemsg.Need{Units: 3, Prompt: 7}, User: 42}
	whole := AppendQueueMessage(nil, &want)
	r, last := NewReader(whole), NewReader(whole[len(whole)-8:])
	if got := r.QueueMessage(); got != want || r.Bad() || last.U64() != want.User {
		t.Errorf("sent %+v as %x, read %+v", want, whole, got)
	}
}
