package wire

import (
	"bytes"
	"encoding/binary"
	"math"
	"reflect"
	"testing"
	"time"

	"pgregory.net/rapid"

	"kvca/state/queuemsg"
	"kvca/state/quota"
)

func TestQueueMessagesRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		want := queuemsg.Message{
			Op: queuemsg.Op(rapid.IntRange(1, int(queuemsg.QueueEmpty)).Draw(t, "op")), Pool: rapid.StringN(0, -1, queuemsg.MaxName).Draw(t, "pool"),
			ID: rapid.Uint64().Draw(t, "id"), Tenant: rapid.StringN(0, -1, queuemsg.MaxName).Draw(t, "tenant"),
			Class: rapid.Uint8().Draw(t, "class"), Weight: rapid.Float64().Draw(t, "weight"), Waited: drawSpan(t), Left: drawSpan(t),
			HeadStart: drawSpan(t), Size: rapid.Int64Min(0).Draw(t, "size"), Leased: rapid.Bool().Draw(t, "leased"),
			Overdue: rapid.Bool().Draw(t, "overdue"),
		}
		whole := AppendQueueMessage(nil, &want)
		r := NewReader(append(whole[:len(whole):len(whole)], "\x80 announces what a later version appends"...))
		if got := r.QueueMessage(); got != want || r.Bad() {
			t.Fatalf("sent %+v, read %+v", want, got)
		}
		for n := range whole {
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

func TestTruncatedNeedIsMalformed(t *testing.T) {
	want := queuemsg.Message{Op: queuemsg.Wait, Leased: true, Urgent: true}
	head := len(AppendQueueMessage(nil, &want))
	want.Need = queuemsg.Need{Units: 700, Prompt: 40_000, Answer: 1200, Prefill: 900, Priority: 3}
	want.Need.Sequences = 8
	whole := AppendQueueMessage(nil, &want)
	for n := head; n <= len(whole); n++ {
		r := NewReader(whole[:n])
		got := r.QueueMessage()
		if isWhole := n == len(whole); r.Bad() == isWhole || isWhole && got != want {
			t.Errorf("%d of %d bytes: read %+v, bad: %t", n, len(whole), got, r.Bad())
		}
	}
}

func TestUserFollowsTheFixedFields(t *testing.T) {
	want := queuemsg.Message{Op: queuemsg.Wait, Pool: "m", Need: queuemsg.Need{Units: 3, Prompt: 7}, User: 42}
	whole := AppendQueueMessage(nil, &want)
	r, last := NewReader(whole), NewReader(whole[len(whole)-8:])
	if got := r.QueueMessage(); got != want || r.Bad() || last.U64() != want.User {
		t.Errorf("sent %+v as %x, read %+v", want, whole, got)
	}
}

func TestEngineFieldsFollowTheFixedFields(t *testing.T) {
	want := queuemsg.Message{Op: queuemsg.Wait, Pool: "m", User: 42}
	head := AppendQueueMessage(nil, &want)
	want.Limit = queuemsg.AutoLimit
	want.Fingerprint = 9
	want.GroupModel = "aya"
	want.Engines = &queuemsg.Engines{Usable: []uint64{1, math.MaxUint64}, Down: []uint64{3}}
	whole := AppendQueueMessage(nil, &want)
	if !bytes.HasPrefix(whole, head) {
		t.Errorf("%x does not begin with %x", whole, head)
	}
	for n := len(head) + 1; n <= len(whole); n++ {
		r := NewReader(whole[:n])
		got := r.QueueMessage()
		if isWhole := n == len(whole); r.Bad() == isWhole || isWhole && !reflect.DeepEqual(got, want) {
			t.Errorf("%d of %d bytes: read %+v, bad: %t", n, len(whole), got, r.Bad())
		}
	}
	tooMany := binary.AppendUvarint(append(head, enginesBit), queuemsg.MaxEngines+1)
	r := NewReader(append(tooMany, make([]byte, 8*queuemsg.MaxEngines+9)...))
	if r.QueueMessage(); !r.Bad() {
		t.Error("a list beyond the bound was read")
	}
}

func TestLengthOfAPromptFollowsTheFixedFields(t *testing.T) {
	want := queuemsg.Message{Op: queuemsg.Wait, Limit: queuemsg.AutoLimit, GroupModel: "aya", Demand: &queuemsg.Demand{Prompt: 9000}}
	want.Demand.Length = 1200
	whole := AppendQueueMessage(nil, &want)
	if r := NewReader(whole); !reflect.DeepEqual(r.QueueMessage(), want) || r.Bad() {
		t.Errorf("%x was not read as %+v", whole, want.Demand)
	}
	r := NewReader(append(AppendQueueMessage(nil, &queuemsg.Message{Op: queuemsg.Wait}), lengthBit, 1))
	if r.QueueMessage(); !r.Bad() {
		t.Error("a length without a demand was read")
	}
}

func drawDemand(t *rapid.T) queuemsg.Demand {
	d := queuemsg.Demand{Prompt: amount(t, "prompt"), Prefill: amount(t, "prefill"), MaySplit: rapid.Bool().Draw(t, "may split")}
	d.IsAgent = rapid.Bool().Draw(t, "is agent")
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

func drawQuota(t *rapid.T) quota.Amount {
	return quota.Amount{
		Requests: rapid.Int64().Draw(t, "requests"), Tokens: rapid.Int64().Draw(t, "tokens"),
		Slots: rapid.IntRange(0, quota.MaxSlots).Draw(t, "slots"),
	}
}

func drawLimit(t *rapid.T) quota.Limit {
	return quota.Limit{
		Requests: rapid.Float64().Draw(t, "requests"), Tokens: rapid.Float64().Draw(t, "tokens"),
		Concurrent: rapid.IntRange(0, quota.MaxSlots).Draw(t, "concurrent"), Burst: drawSpan(t),
	}
}

func drawSpan(t *rapid.T) time.Duration {
	return time.Duration(rapid.Int64Range(0, int64(time.Hour/time.Microsecond)).Draw(t, "span")) * time.Microsecond
}

func TestQuotaRequestsRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		key := rapid.StringN(1, 20, MaxQuotaKey).Draw(t, "key")
		ask := quota.Ask{Seq: rapid.Uint64().Draw(t, "seq"), Limit: drawLimit(t), Held: rapid.IntRange(0, quota.MaxSlots).Draw(t, "held"), Need: drawQuota(t), Want: drawQuota(t)}
		r := NewReader(append(AppendQuotaAsk(nil, key, &ask), "what a later version appends"...))
		if gotKey, got := string(r.QuotaKey()), r.QuotaAsk(); gotKey != key || got != ask || r.Bad() {
			t.Fatalf("sent %q %+v, read %q %+v", key, ask, gotKey, got)
		}
		answer := QuotaAnswer{
			Grant: quota.Grant{
				Seq: ask.Seq, Limit: ask.Limit, Given: ask.Want, Retry: drawSpan(t),
				Why: quota.Why(rapid.IntRange(0, int(quota.Concurrency)).Draw(t, "why")), Scarce: rapid.Bool().Draw(t, "scarce"),
			},
			Recall: rapid.Bool().Draw(t, "recall"), Disputed: rapid.Bool().Draw(t, "disputed"),
		}
		r = NewReader(AppendQuotaGrant(nil, key, &answer))
		if gotKey, got := string(r.QuotaKey()), r.QuotaGrant(); gotKey != key || got != answer || r.Bad() || r.Rest() != 0 {
			t.Fatalf("sent %q %+v, read %q %+v", key, answer, gotKey, got)
		}
	})
}

func TestQuotaReportsRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		sum, last := rapid.Uint64().Draw(t, "sum"), rapid.Bool().Draw(t, "last")
		want := quota.Report{Seq: rapid.Uint64().Draw(t, "seq"), Applied: rapid.Bool().Draw(t, "applied"), Held: rapid.IntRange(0, quota.MaxSlots).Draw(t, "held"), Back: drawQuota(t)}
		b := AppendQuotaHeld(nil, sum, last)
		for range 3 {
			b = AppendQuotaReport(b, "tenant", &want)
		}
		r := NewReader(b)
		if gotSum, gotLast := r.QuotaHeld(); gotSum != sum || gotLast != last {
			t.Fatalf("sum %x %v, want %x %v", gotSum, gotLast, sum, last)
		}
		for range 3 {
			if key, got := string(r.QuotaKey()), r.QuotaReport(); key != "tenant" || got != want {
				t.Fatalf("sent %+v, read %q %+v", want, key, got)
			}
		}
		if r.Bad() || r.Rest() != 0 {
			t.Fatalf("%d bytes are left, malformed %v", r.Rest(), r.Bad())
		}
	})
}

func TestTruncatedQuotaFramesAreMalformed(t *testing.T) {
	answer := QuotaAnswer{Grant: quota.Grant{Seq: 1 << 20, Given: quota.Amount{Requests: 1 << 30, Tokens: -5}}}
	for name, f := range map[string]struct {
		whole []byte
		read  func(r *Reader)
	}{
		"ask":    {AppendQuotaAsk(nil, "key", &quota.Ask{Seq: 300}), func(r *Reader) { r.QuotaKey(); r.QuotaAsk() }},
		"grant":  {AppendQuotaGrant(nil, "key", &answer), func(r *Reader) { r.QuotaKey(); r.QuotaGrant() }},
		"report": {AppendQuotaReport(nil, "key", &quota.Report{Held: 5}), func(r *Reader) { r.QuotaKey(); r.QuotaReport() }},
	} {
		for n := range f.whole {
			if r := NewReader(f.whole[:n]); true {
				if f.read(&r); !r.Bad() {
					t.Errorf("%s: %d of %d bytes read as a whole", name, n, len(f.whole))
				}
			}
		}
	}
	r := NewReader(AppendBytes(nil, string(make([]byte, MaxQuotaKey+1))))
	if r.QuotaKey() != nil || !r.Bad() {
		t.Error("a key that is too long is taken")
	}
}

func FuzzReadQuota(f *testing.F) {
	f.Add(QuotaAsk, AppendQuotaAsk(nil, "key", &quota.Ask{Seq: 1, Limit: quota.Limit{Requests: math.NaN()}}))
	f.Add(QuotaGrant, AppendQuotaGrant(nil, "key", &QuotaAnswer{Grant: quota.Grant{Retry: time.Second}}))
	f.Add(QuotaHeld, AppendQuotaReport(AppendQuotaHeld(nil, 1, true), "key", &quota.Report{Held: 1}))
	f.Fuzz(func(t *testing.T, kind byte, body []byte) {
		r := NewReader(body)
		var limit quota.Limit
		switch kind {
		case QuotaAsk:
			r.QuotaKey()
			limit = r.QuotaAsk().Limit
		case QuotaGrant:
			r.QuotaKey()
			limit = r.QuotaGrant().Limit
		case QuotaHeld:
			for r.QuotaHeld(); r.Rest() > 0; {
				r.QuotaKey()
				if got := r.QuotaReport(); got.Held < 0 || got.Held > quota.MaxSlots {
					t.Errorf("%d slots", got.Held)
				}
			}
		}
		if c := limit.Clamp(); c.Clamp() != c || !(c.Requests >= 0) || c.Burst <= 0 {
			t.Errorf("%+v is not clean", c)
		}
	})
}

func TestQueueMessageCarriesItsPerson(t *testing.T) {
	want := queuemsg.Message{Op: queuemsg.Wait, Pool: "m", User: 42, Limit: 1, Demand: &queuemsg.Demand{Length: 9}, Person: 7}
	r := NewReader(AppendQueueMessage(nil, &want))
	if got := r.QueueMessage(); r.Bad() || !reflect.DeepEqual(got, want) {
		t.Errorf("read %+v, want %+v", got, want)
	}
}

func TestUserReportIsReadWholeOrNotAtAll(t *testing.T) {
	want := queuemsg.Message{Op: queuemsg.UserLoads, Pool: "m", Users: &queuemsg.UserReport{
		IsContested: true, Users: []queuemsg.UserLoad{{ID: 1 << 60, Class: 5, Weight: 2, Requests: 48, Load: 500_000, Work: 70_000, Streams: 1.5}, {}},
	}}
	whole := AppendQueueMessage(nil, &want)
	for size := range len(whole) + 1 {
		r := NewReader(whole[:size])
		got := r.QueueMessage()
		if isWhole := size == len(whole); r.Bad() == isWhole || isWhole && !reflect.DeepEqual(got, want) {
			t.Fatalf("%d of %d bytes: got %+v, malformed: %t", size, len(whole), got.Users, r.Bad())
		}
	}
}
