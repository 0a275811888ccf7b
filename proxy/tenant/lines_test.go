package tenant

import (
	"testing"
	"time"

	"kvca/state/quota"
)

func TestWaitQueueIsBoundedInLengthAndBytes(t *testing.T) {
	var l lines
	join := func(key string, w *waiter) bool { return l.join(w, key, 1<<20) }
	for i := range maxLineLength {
		if !join("flood", &waiter{}) {
			t.Fatalf("waiter %d finds no room", i)
		}
	}
	large := &waiter{bytes: 1 << 20}
	if join("flood", &waiter{}) || !join("flood", &waiter{goesFirst: true}) || !join("other", large) || join("third", &waiter{bytes: 1}) {
		t.Errorf("%d waiters hold %d bytes", l.waiters.Load(), l.bytes)
	}
	if l.leave(large); l.bytes != 0 || len(l.byKey) != 1 || !l.byKey["flood"][1].goesFirst {
		t.Errorf("%d lines are left, with %d bytes", len(l.byKey), l.bytes)
	}
}

func TestNewRequestDoesNotOvertakeAWaiter(t *testing.T) {
	l := NewLimiter(NewLocal(func() time.Duration { return 0 }), nil)
	r := Request{Tenant: &Tenant{Name: "acme", Limits: quota.Limit{Concurrent: 1}}, MayWait: true}
	earlier := &waiter{}
	// Another node has freed capacity, and this waiter has not noticed yet.
	l.lines.join(earlier, "acme", 1)
	if _, refusal := l.Book(t.Context(), Permit{}, r); refusal == nil || !refusal.MayWait {
		t.Errorf("behind a waiter, the result is %+v", refusal)
	}
	l.lines.leave(earlier)
	if _, refusal := l.Book(t.Context(), Permit{}, r); refusal != nil {
		t.Errorf("without a waiter, the result is %+v", refusal)
	}
}
