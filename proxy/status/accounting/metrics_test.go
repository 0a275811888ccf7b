package accounting

import (
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/proxy/status/tokentime"
	"kvca/router/queue/waitlist"
)

func opened(b *Book, tenant string, class int) *Entry {
	e := new(Entry)
	b.Open(e, tenant, "m", class)
	return e
}

// streamFor runs a new stream for length after a late first token, and leaves it open.
func streamFor(e *Entry, length, step time.Duration) *Entry {
	time.Sleep(time.Second)
	for i := range int64(length / step) {
		time.Sleep(step)
		e.NoteLater(tokentime.Later{Tokens: i + 1, Took: time.Duration(i+1) * step})
		e.book.SamplePaces()
	}
	return e
}

func TestTimePerTokenHasRunningAndEndedStreamsOfAllNodesWithoutFlex(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		here, peer := NewBook(), NewBook()
		streamFor(opened(here, "chat", waitlist.FlexClass), 5*time.Second, time.Second).Close()
		ended := streamFor(opened(peer, "chat", 1), time.Second, 50*time.Millisecond)
		ended.NoteLater(tokentime.Later{Tokens: 40, Took: time.Second}) // the engine counted two tokens per event
		peer.SamplePaces()
		ended.NoteLater(tokentime.Later{Tokens: 30, Took: time.Second}) // no counter may decrease
		ended.Close()
		silent := streamFor(opened(here, "chat", 1), 2*time.Second, 200*time.Millisecond)
		time.Sleep(time.Second)
		values, _ := scrape(t, here)
		wantValues(t, values, map[string]float64{"later_tokens_total m chat": 10, "later_token_seconds_total m chat": 2})
		time.Sleep(time.Second)
		silent.NoteLater(tokentime.Later{Tokens: 60, Took: 4 * time.Second}) // the silence is spread over the held-back tokens
		if got := *here.Overview(map[string][]byte{"peer": peer.Report()}).Tenants[0].TimePerToken; got != 50 {
			t.Errorf("100 tokens in 5 s took %v ms each", got)
		}
	})
}

func TestUsualTimePerTokenIsTheDaysBestWithoutLowerPriorities(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		const ms = time.Millisecond
		b := NewBook()
		want := func(step, usual time.Duration, besideLower bool) {
			t.Helper()
			streamFor(opened(b, "chat", 1), 2*time.Minute, step).Close()
			if p := b.SamplePaces()[0]; p.TimePerToken != step || p.Usual != usual || p.BesideLower != besideLower {
				t.Errorf("at %v a token: got %+v, want %v as usual", step, p, usual)
			}
		}
		job := opened(b, "job", 9)
		want(300*ms, 0, true)
		job.Close()
		want(40*ms, 40*ms, false)
		want(25*ms, 25*ms, false)
		want(200*ms, 25*ms, false)
		time.Sleep(keepUsual)
		want(200*ms, 200*ms, false)
	})
}

func TestFlexWaitsAreSeparateEvenWithAPeerOfAnEarlierRelease(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		b := NewBook()
		opened(b, "app", waitlist.FlexClass)
		opened(b, "app", waitlist.FlexClass).BeginWait()
		time.Sleep(30 * time.Second)
		opened(b, "app", 5).BeginWait()
		time.Sleep(2 * time.Second)
		r := answered("app", "m", time.Second)
		r.IsFlex = true
		b.Count(r)
		earlier := []byte(`{"usage":{"models":{},"tenants":{"app":{"in_flight":1,"waiting":1,"longest_wait":7000000000}}}}`)
		for wait, other := range map[float64][]byte{2: nil, 7: earlier} {
			row := NewBook().Overview(map[string][]byte{"peer": b.Report(), "other": other}).Tenants[0]
			if row.LongestWait != 32 || row.Flex != (Flex{Answered: 1, Running: 1, Waiting: 1, OthersLongestWait: wait}) {
				t.Errorf("got %+v, want the others to wait for %v s", row, wait)
			}
		}
	})
}

func BenchmarkNoteLater(b *testing.B) {
	e := opened(NewBook(), "chat", 1)
	b.ReportAllocs()
	for tokens := int64(1); b.Loop(); tokens++ {
		e.NoteLater(tokentime.Later{Tokens: tokens})
	}
}
