package waitlist

import (
	"testing"
	"time"
)

func TestListOverNewLimitsDoesNotGrowButAcceptsAHigherPriority(t *testing.T) {
	l, now := New(100, 100, time.Minute), time.Now()
	add := func(class int) ([]*Entry, bool) {
		return l.Add(&Entry{Class: class, Weight: 1, Bytes: 1, Since: now}, now)
	}
	for range 50 {
		add(9)
	}
	l.SetBounds(2, 2)
	_, tookBatch := add(9)
	if evicted, tookChat := add(1); tookBatch || !tookChat || len(evicted) != 1 {
		t.Errorf("took the batch: %t, the chat: %t, and evicted %d", tookBatch, tookChat, len(evicted))
	}
}
