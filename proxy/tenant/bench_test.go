package tenant

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"kvca/bench/simtest"
)

// What every request pays where there is room: who it is, and a look at the queue.
func BenchmarkFind(b *testing.B) {
	var text strings.Builder
	text.WriteString("tenants:\n")
	keys := make([]string, 1000)
	for i := range keys {
		var hash string
		keys[i], hash = NewKey()
		fmt.Fprintf(&text, "- {name: t%d, keys: [%s]}\n", i, hash)
	}
	d := open(b, text.String())
	h := http.Header{"Authorization": {"Bearer " + keys[500]}, "Content-Type": {"application/json"}}
	b.ReportAllocs()
	for b.Loop() {
		if _, err := d.Find(h); err != nil {
			b.Fatal(err)
		}
	}
}

func alwaysOneFreeSlot() int { return 1 }

func BenchmarkEnterWithRoom(b *testing.B) {
	q := NewQueue(QueueConfig{}, nil)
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

// Another pool's waiters cost a request a lock, not a wait.
func BenchmarkEnterBesideAFullPool(b *testing.B) {
	q := NewQueue(QueueConfig{}, nil)
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		q.Enter(ctx, "full", Waiter{}, func() int { return 0 })
	}()
	for q.Waiting("full") == 0 {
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
