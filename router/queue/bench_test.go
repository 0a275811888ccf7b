package queue

import (
	"context"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
)

func alwaysOneFreeSlot() int { return 1 }

func BenchmarkEnterWithRoom(b *testing.B) {
	q := New(Config{}, nil)
	w := Waiter{Tenant: "acme", Class: 5, Weight: 1, Bytes: 1000}
	b.ReportAllocs()
	b.RunParallel(func(pb *testing.PB) {
		for pb.Next() {
			if waited, err := q.Enter(context.Background(), "p", w, alwaysOneFreeSlot); waited != 0 || err != nil {
				b.Fatal(err)
			}
			q.Freed("p")
		}
	})
}

// Waiters in another pool must cost a request only a lock, and no wait.
func BenchmarkEnterBesideAFullPool(b *testing.B) {
	q := New(Config{}, nil)
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		q.Enter(ctx, "full", Waiter{}, func() int { return 0 })
	}()
	for waitingIn(q, "full") == 0 {
		time.Sleep(time.Millisecond)
	}
	b.ReportAllocs()
	b.RunParallel(func(pb *testing.PB) {
		for pb.Next() {
			if _, err := q.Enter(context.Background(), "p", Waiter{}, alwaysOneFreeSlot); err != nil {
				b.Fatal(err)
			}
		}
	})
	cancel()
	simtest.Receive(b, ended)
}
