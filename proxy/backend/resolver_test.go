package backend

import (
	"context"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
)

// countingResolver resolves all names, and counts how often each one is invalidated.
type countingResolver struct {
	mu        sync.Mutex
	forgotten map[string]int
}

func (r *countingResolver) Dialer(dial func(context.Context, string, string) (net.Conn, error)) func(context.Context, string, string) (net.Conn, error) {
	return dial
}

func (r *countingResolver) Forget(host string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.forgotten[host]++
}

func (r *countingResolver) count(host string) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.forgotten[host]
}

// An address that failed may belong to another engine when it answers again.
func TestAddressOfABackendIsForgottenOnlyWhenItFails(t *testing.T) {
	longtest.SkipIfShort(t)
	r := &countingResolver{forgotten: map[string]int{}}
	inFleet(t, 2, PoolConfig{Resolver: r}, func(t *testing.T, f *testFleet) {
		time.Sleep(time.Hour)
		if n := r.count("a"); n != 0 {
			t.Errorf("forgotten %d times while it was healthy", n)
		}
		f.engines["a"].kill()
		if _, err := post(t.Context(), f.backend("a")); err == nil || r.count("a") == 0 {
			t.Errorf("forgotten %d times after a refused request (%v)", r.count("a"), err)
		}
		f.engines["b"].set(func(e *engine) { e.health = 500 })
		time.Sleep(10 * time.Second)
		synctest.Wait()
		if a, b := r.count("a"), r.count("b"); a < 5 || b < 5 {
			t.Errorf("forgotten %d and %d times in 10 s of failed health checks", a, b)
		}
	})
}
