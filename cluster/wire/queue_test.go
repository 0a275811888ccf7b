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

func drawDemand(t *rapid.T) queuemsg.Demand {
	d := queuemsg.Demand{Prompt: amount(t, "prompt"), Prefill: amount(t, "prefill"), MaySplit: rapid.Bool().Draw(t, "may split")}
	for range rapid.IntRange(0, queuemsg.MaxHomes).Draw(t, "homes") {
		d.Homes = append(d.Homes, queuemsg.Home{Key: rapid.Uint64().Draw(t, "key"), Prefill: amount(t, "prefill"), Saves: drawSpan(t)})
	}
	for range rapid.IntRange(0, queuemsg.MaxPrefixes).Draw(t, "prefixes") {
		d.Prefixes = append(d.Prefixes, queuemsg.Prefix{Hash: rapid.Uint64().Draw(t, "hash"), Bytes: amount(t, "bytes")})
	}
	return d
}

func drawGrantedEngines(t *rapid.T) (engines []queuemsg.GrantedEngine) {
	for _, key := range rapid.SliceOf(rapid.Uint64()).Draw(t, "keys") {
		engines = append(engines, queuemsg.GrantedEngine{Key: key, Limit: rapid.IntRange(0, queuemsg.MaxRequests).Draw(t, "limit")})
	}
	return engines
}

func TestDemandAndGrantAreReadWholeOrNotAtAll(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		want := queuemsg.Message{Op: queuemsg.Wait, Need: queuemsg.Need{Units: 3}, User: rapid.Uint64().Draw(t, "user")}
		without := len(AppendQueueMessage(nil, &want))
		want.Demand = rapid.Ptr(rapid.Custom(drawDemand), true).Draw(t, "demand")
		want.Grant = rapid.Ptr(rapid.Custom(drawGrantedEngines), true).Draw(t, "grant")
		want.Members = rapid.Uint64().Draw(t, "members")
		whole := AppendQueueMessage(nil, &want)
		for n := without; n <= len(whole); n++ {
			r := NewReader(whole[:n])
			got, isWhole := r.QueueMessage(), n == len(whole)
			if r.Bad() == isWhole || isWhole && !reflect.DeepEqual(got, want) {
				t.Fatalf("%d of %d bytes: read %+v and %+v, bad: %t", n, len(whole), got.Demand, got.Grant, r.Bad())
			}
		}
	})
}

func TestDemandAndGrantStayWithinTheirBounds(t *testing.T) {
	r := NewReader(AppendQueueMessage(nil, &queuemsg.Message{Op: queuemsg.Admit, Grant: new(make([]queuemsg.GrantedEngine, queuemsg.MaxGranted+1))}))
	if got := len(*r.QueueMessage().Grant); got != queuemsg.MaxGranted {
		t.Errorf("read %d engines, want %d", got, queuemsg.MaxGranted)
	}
	for _, d := range []queuemsg.Demand{{Homes: make([]queuemsg.Home, queuemsg.MaxHomes+1)}, {Prefixes: make([]queuemsg.Prefix, queuemsg.MaxPrefixes+1)}} {
		r := NewReader(AppendQueueMessage(nil, &queuemsg.Message{Op: queuemsg.Wait, Demand: &d}))
		if got := r.QueueMessage().Demand; len(got.Homes) > queuemsg.MaxHomes || len(got.Prefixes) > queuemsg.MaxPrefixes {
			t.Errorf("read %d homes and %d prefixes", len(got.Homes), len(got.Prefixes))
		}
	}
}
