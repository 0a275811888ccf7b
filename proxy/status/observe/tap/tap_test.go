package tap

import (
	"encoding/json"
	"math"
	"slices"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/status/observe"
	"kvca/router/plan"
)

func TestEachRequestIsDeliveredOrCountedAsLost(t *testing.T) {
	longtest.SkipIfShort(t)
	simtest.Test(t, func(t *testing.T) {
		tap := New()
		var cursor Cursor
		serve := func(requests, blocks int) {
			prompt := &observe.Prompt{Chain: slices.Repeat([]uint64{math.MaxUint64}, blocks)}
			for range requests {
				tap.Ended(&observe.Record{Status: 200, Decision: new(plan.Decision), Prompt: prompt})
			}
		}
		want := func(what string, delivered, lost int) {
			for more := true; more; {
				b := tap.Poll(cursor)
				if text, _ := json.Marshal(b); len(text) > maxBatchBytes {
					t.Errorf("%s: a batch of %d bytes", what, len(text))
				}
				cursor, more, delivered, lost = b.Cursor, b.More, delivered-len(b.Requests), lost-b.Lost
			}
			if delivered != 0 || lost != 0 {
				t.Errorf("%s: %d too few were delivered, and %d too few lost", what, delivered, lost)
			}
		}
		serve(5, 1)
		want("before the first poll", 0, 0)
		serve(2000, 1)
		tap.Poll(cursor) // the reader loses this response
		want("in time", 2000, 0)
		serve(60, 2*maxBlocks)
		want("a slow reader", 48, 12)
		serve(3, 1)
		time.Sleep(2 * lease)
		serve(4, 1)
		want("a reader that was away", 0, 7)
		tap = New()
		serve(2, 1)
		want("a restart", 0, 2)
	})
}

func TestOnlyRequestsThatMoreEnginesWouldServeAreUnmetDemand(t *testing.T) {
	for _, c := range []struct {
		record observe.Record
		want   string
	}{
		{observe.Record{Status: 200}, ""},
		{observe.Record{Status: 400}, ""},
		{observe.Record{Status: 429, Code: "rate_limit_exceeded"}, ""},
		{observe.Record{Status: 429, Code: "queue_full"}, Refused},
		{observe.Record{Status: 503}, Refused},
		{observe.Record{Status: observe.StatusClientGone}, Abandoned},
		{observe.Record{Status: 200, Abandoned: true}, Abandoned},
		{observe.Record{Status: 200, Broken: true}, Failed},
		{observe.Record{Status: 503, Code: "no_backend"}, Failed},
	} {
		if got := WhyUnanswered(&c.record); got != c.want {
			t.Errorf("%+v is %q, want %q", c.record, got, c.want)
		}
	}
}
