//go:build unix

package waiting

import (
	"context"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/backend/group"
	"kvca/proxy/tenant"
	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/router/queue"
	"kvca/router/queue/room"
	"kvca/router/tables"
	"kvca/router/ticket"
	"kvca/state/blockmap"
	"kvca/state/ledger"
)

const (
	benchEngines  = 320
	benchSlots    = 16 // per engine
	benchReserves = 2000
	benchWaiters  = 5000
)

// newService returns a service with a canary on a tenth of its engines. Its tenants "0" to "1999"
// reserve 20 % in total. The engines are checked only once, so that the process does nothing but
// the queue's work.
func newService(b testing.TB, engines int) *Service {
	check := func(err error) {
		if err != nil {
			b.Fatal(err)
		}
	}
	blocks, err := blockmap.New(blockmap.Config{MaxBytes: 16 << 20, TTL: time.Minute})
	check(err)
	routes, err := router.New(router.DefaultConfig(), tables.LocalLoads(ledger.New(), "node"), blocks)
	check(err)
	pool, err := backend.NewPool(backend.PoolConfig{
		HealthInterval: time.Hour, ScrapeInterval: time.Hour, SlowStart: -1, Logger: slog.New(slog.DiscardHandler),
	}, routes)
	check(err)
	b.Cleanup(pool.Close)
	for i := range engines {
		engine := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
		b.Cleanup(engine.Close)
		c := backend.Config{ID: strconv.Itoa(i), URL: engine.URL, Models: []string{"m"}, Slots: benchSlots}
		if i%10 == 0 {
			c.Group = "next"
		}
		check(pool.Add(c))
	}
	var tenants []*tenant.Tenant
	for i := range benchReserves {
		tenants = append(tenants, &tenant.Tenant{Name: strconv.Itoa(i), Weight: 1, ReservedPercent: 20.0 / benchReserves})
	}
	roster := tenant.NewRoster(tenants)
	s := New(Config{
		Router: routes, Fleet: pool, HasTenants: func() bool { return true },
		Queue:  queue.New(queue.Config{MaxWaiting: 2 * benchWaiters, MaxWait: time.Hour}, nil),
		Roster: func() *tenant.Roster { return roster }, Allows: func(*tenant.Tenant, string) bool { return true },
	})
	s.Apply(Settings{MaxActive: benchSlots, Shares: group.Shares{"next": 10}})
	await(b, "all engines are healthy", func() bool {
		return !slices.ContainsFunc(pool.All(), func(b *fleet.Backend) bool { return b.Standing() != fleet.Available })
	})
	return s
}

// underBothLimits runs a benchmark with a numeric --max-active, and with auto, where the engines'
// slots are the limit.
func underBothLimits(b *testing.B, run func(*testing.B, *Service)) {
	for i, name := range []string{"number", "auto"} {
		b.Run(name, func(b *testing.B) {
			s := newService(b, benchEngines)
			s.Apply(Settings{MaxActive: [...]int{benchSlots, fleet.AutoMaxActive}[i], Shares: s.settings.Load().Shares})
			run(b, s)
		})
	}
}

func await(b testing.TB, what string, ok func() bool) {
	for end := time.Now().Add(time.Minute); !ok(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			b.Fatal("waited in vain until " + what)
		}
	}
}

// benchRequest is a Request without a prompt.
type benchRequest struct {
	service *Service
	tenant  string
	side    SideKey
	pin     *fleet.Backend
	ticket  *ticket.Ticket
}

func (*benchRequest) MustLeave() bool               { return false }
func (*benchRequest) BeginHold()                    {}
func (*benchRequest) EndHold(context.Context) error { return nil }

func (*benchRequest) CrowdsBodyBudget() bool   { return false }
func (*benchRequest) FillsNoCache() bool       { return false }
func (*benchRequest) MayBeTooLong() bool       { return false }
func (*benchRequest) RefusalBeforeWait() error { return nil }

func (r *benchRequest) Waiter() queue.Waiter { return queue.Waiter{Tenant: r.tenant, Weight: 1} }

func (r *benchRequest) Candidates() (*query.Request, []*fleet.Backend) {
	q := &query.Request{Model: "m", Pin: r.pin}
	if r.pin != nil {
		return q, []*fleet.Backend{r.pin}
	}
	backends, _ := r.service.cfg.Fleet.Model(q.Model)
	r.service.KeepOnSide(q, backends, r.side)
	return q, backends
}

func (r *benchRequest) Book(ctx context.Context, terms Terms) (err error) {
	q, backends := r.Candidates()
	q.NeedsSlot = terms.NeedsSlot
	q.Grant = terms.Grant
	r.ticket, err = r.service.cfg.Router.Route(ctx, q, backends)
	return err
}

// take returns when request n has its slot. Every tenth request is pinned to one engine.
func take(ctx context.Context, s *Service, n int, tenant string) (release func(), err error) {
	r := &benchRequest{service: s, tenant: tenant, side: SideKey{Hash: uint64(n)}}
	if n%10 == 0 {
		r.pin = s.cfg.Fleet.All()[n/10%benchEngines]
	}
	t, err := s.Take(ctx, r, Needs{Room: true}, new(Wait))
	return func() { t.Release(r.ticket.Close) }, err
}

// fill makes tenants without a reserve take all slots that they may, and queues benchWaiters more
// requests, until the benchmark ends.
func fill(b *testing.B, s *Service) {
	const slots = benchEngines * benchSlots
	const requests = slots - slots/5 + benchWaiters
	var all sync.WaitGroup
	b.Cleanup(all.Wait)
	for n := range requests {
		all.Go(func() {
			if release, err := take(b.Context(), s, n, "job "+strconv.Itoa(n)); err == nil {
				<-b.Context().Done()
				release()
			}
		})
	}
	await(b, "all but the reserved fifth of the slots are taken, and the other requests wait", func() bool {
		free := s.room(Pool{}, room.Need{})
		return free >= slots/5 && free <= slots/5+2 && slots-free+int(s.cfg.Queue.WaitingAll()) == requests
	})
}

func cpuSeconds(b *testing.B) float64 {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		b.Fatal(err)
	}
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano()).Seconds()
}

// The reserved slots are free, so the queue's timer keeps finding capacity that no waiter may use.
// The goal is 0.2 cores.
func BenchmarkWaitersBesideIdleReserves(b *testing.B) {
	underBothLimits(b, func(b *testing.B, s *Service) {
		fill(b, s)
		before := cpuSeconds(b)
		for b.Loop() {
			time.Sleep(100 * time.Millisecond)
		}
		b.ReportMetric((cpuSeconds(b)-before)/b.Elapsed().Seconds(), "cores")
	})
}

// 300 tenants with a reserve send one request each, which any engine of its canary group can take.
// The goal is 1 s of CPU.
func BenchmarkBurstWithManyReserves(b *testing.B) {
	burst := func(b *testing.B, s *Service) {
		before := cpuSeconds(b)
		for b.Loop() {
			var all sync.WaitGroup
			for n := range 300 {
				all.Go(func() {
					release, err := take(b.Context(), s, 10*n+1, strconv.Itoa(n))
					if err != nil {
						b.Error(err)
						return
					}
					release()
				})
			}
			all.Wait()
		}
		b.ReportMetric((cpuSeconds(b)-before)/float64(b.N), "cpu-s/op")
	}
	b.Run("idle fleet", func(b *testing.B) { underBothLimits(b, burst) })
	b.Run("5000 waiters", func(b *testing.B) {
		underBothLimits(b, func(b *testing.B, s *Service) {
			fill(b, s)
			burst(b, s)
		})
	})
}
