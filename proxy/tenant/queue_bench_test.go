//go:build unix

package tenant

import (
	"context"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"kvca/internal/waitlist"
)

const (
	benchBackends = 320
	benchSlots    = 16 // of each backend
	benchReserves = 2000
	wholeFleet    = "all"
)

// benchFleet is one group with a pool for each backend and one for all. Its tenants "0" to "1999" reserve 20 % together.
type benchFleet struct {
	queue *Queue
	free  [benchBackends]atomic.Int64
}

func newBenchFleet(freeOfEach int64) *benchFleet {
	f := &benchFleet{queue: NewQueue(QueueConfig{MaxWaiting: maxWaitingLimit, MaxWait: time.Hour}, nil)}
	for i := range f.free {
		f.free[i].Store(freeOfEach)
	}
	percent := make(map[string]float64)
	for i := range benchReserves {
		percent[strconv.Itoa(i)] = 20.0 / benchReserves
	}
	table := waitlist.NewReserveTable(percent)
	f.queue.SetGroups(func(string) string { return wholeFleet })
	f.queue.SetReserveScopes(func(string) string { return wholeFleet })
	f.queue.SetReserves(func(string) []Reserves { return []Reserves{table.Reserves(benchBackends*benchSlots, f.room())} })
	return f
}

func (f *benchFleet) room() (free int) {
	for i := range f.free {
		free += int(f.free[i].Load())
	}
	return free
}

// request waits for a slot, books it and gives it back. Each second request waits for one backend.
func (f *benchFleet) request(ctx context.Context, n int, tenant string) {
	backend := n / 2 % benchBackends
	pool, room := wholeFleet, f.room
	if n%2 == 0 {
		pool, room = strconv.Itoa(backend), func() int { return int(f.free[backend].Load()) }
	}
	w := Waiter{Tenant: tenant, Lease: new(Lease), Requeue: func() bool { return false }, Changed: make(chan struct{})}
	if _, err := f.queue.Enter(ctx, pool, w, room); err == nil {
		f.queue.Booked(pool)
		w.Lease.Release()
		f.queue.Freed(pool)
	}
}

// fill makes 5,000 tenants without a reserve wait until the benchmark ends.
func (f *benchFleet) fill(b *testing.B) {
	const waiters = 5000
	var all sync.WaitGroup
	b.Cleanup(all.Wait)
	for n := range waiters {
		all.Go(func() { f.request(b.Context(), n, "job "+strconv.Itoa(n)) })
	}
	for f.queue.WaitingAll() < waiters {
		time.Sleep(100 * time.Millisecond)
	}
}

func cpuSeconds(b *testing.B) float64 {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		b.Fatal(err)
	}
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano()).Seconds()
}

// Each backend has a free slot that is reserved, so each poll looks at the reserves of all pools. The goal is 0.2 cores.
func BenchmarkWaitersBesideIdleReserves(b *testing.B) {
	newBenchFleet(1).fill(b)
	before := cpuSeconds(b)
	for b.Loop() {
		time.Sleep(100 * time.Millisecond)
	}
	b.ReportMetric((cpuSeconds(b)-before)/b.Elapsed().Seconds(), "cores")
}

// 300 tenants with a reserve send one request each. The goal is 1 s of CPU.
func BenchmarkBurstWithManyReserves(b *testing.B) {
	burst := func(b *testing.B, f *benchFleet) {
		b.ReportAllocs()
		before := cpuSeconds(b)
		for b.Loop() {
			var all sync.WaitGroup
			for n := range 300 {
				all.Go(func() { f.request(b.Context(), n, strconv.Itoa(n)) })
			}
			all.Wait()
		}
		b.ReportMetric((cpuSeconds(b)-before)/float64(b.N), "cpu-s/op")
	}
	b.Run("idle fleet", func(b *testing.B) { burst(b, newBenchFleet(benchSlots)) })
	b.Run("5000 waiters", func(b *testing.B) {
		f := newBenchFleet(1)
		f.fill(b)
		burst(b, f)
	})
}
