package backend

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/router/fleet"
)

// Each dial takes 6 ms and no two overlap, as on a machine without spare CPU. 500 dials at once
// would take 3 s, but their deadlines are 2 s.
func TestGatewayShortOfCPUBlamesNoEngine(t *testing.T) {
	longtest.SkipIfShort(t)
	simtest.Test(t, func(t *testing.T) {
		n, log, cpu := newNetwork(), new(strings.Builder), make(chan struct{}, 1)
		dial := func(ctx context.Context, network, address string) (net.Conn, error) {
			select {
			case cpu <- struct{}{}:
				time.Sleep(6 * time.Millisecond)
				<-cpu
				return n.dial(ctx, network, address)
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		}
		p, err := NewPool(PoolConfig{Dial: dial, Logger: slog.New(slog.NewTextHandler(&lockedWriter{to: log}, nil))}, newFakeSlots())
		if err != nil {
			t.Fatal(err)
		}
		e := newEngine(n, "a")
		e.start()
		for i := range 500 {
			if err := p.Add(Config{ID: fmt.Sprint(i), URL: "http://a:80"}); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(8 * time.Second)
		available := 0
		for _, b := range p.All() {
			if b.Standing() == fleet.Available {
				available++
			}
		}
		e.kill()
		p.Close()
		time.Sleep(time.Minute)
		if available != 500 {
			t.Errorf("%d of 500 backends are available", available)
		}
		if blamed := strings.Count(log.String(), "context deadline exceeded"); blamed > 0 {
			t.Errorf("%d times an engine was blamed", blamed)
		}
	})
}

// More backends hang than probes may run at once.
func TestBackendsThatHangDelayNoOthers(t *testing.T) {
	longtest.SkipIfShort(t)
	inFleet(t, 2, PoolConfig{}, func(t *testing.T, f *testFleet) {
		f.network.mu.Lock()
		f.network.black["hangs:80"] = true
		f.network.mu.Unlock()
		for i := range maxConcurrentProbes + maxConcurrentProbes/2 {
			f.add(Config{ID: fmt.Sprint("hangs-", i), URL: "http://hangs:80"})
		}
		time.Sleep(10 * time.Second)
		e := f.engines["a"]
		checks := e.asked("/health")
		time.Sleep(20 * time.Second)
		if got := e.asked("/health") - checks; got < 8 {
			t.Errorf("a healthy backend was checked %d times in 20 s, want about 10", got)
		}
		c := f.addEngine("c")
		time.Sleep(3 * time.Second)
		if c.asked("/v1/models") == 0 {
			t.Error("a new backend was not met in 3 s")
		}
	})
}
