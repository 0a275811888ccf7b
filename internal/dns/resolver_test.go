package dns

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"

	"kvca/cmd/kvca/test/simtest"
)

// servers fakes the DNS servers for a test.
type servers struct {
	mu      sync.Mutex
	hosts   map[string][]netip.Addr // a host without addresses does not exist
	failure error                   // the error of all lookups; nil for none
	silent  bool                    // no lookup is answered
	delay   time.Duration           // of each answer
	asked   int
	now     int // lookups in flight
	most    int // the peak of now
}

func (s *servers) set(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
}

func (s *servers) LookupNetIP(ctx context.Context, _, host string) ([]netip.Addr, error) {
	s.mu.Lock()
	s.asked++
	s.now++
	s.most = max(s.most, s.now)
	silent, delay := s.silent, s.delay
	s.mu.Unlock()
	defer s.set(func() { s.now-- })
	if silent {
		delay = time.Hour
	}
	select {
	case <-ctx.Done():
		return nil, &net.DNSError{Err: "i/o timeout", Name: host, IsTimeout: true, IsTemporary: true}
	case <-time.After(delay):
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.failure != nil {
		return nil, s.failure
	}
	if len(s.hosts[host]) == 0 {
		return nil, &net.DNSError{Err: "no such host", Name: host, IsNotFound: true}
	}
	return s.hosts[host], nil
}

func (s *servers) LookupSRV(_ context.Context, _, _, name string) (string, []*net.SRV, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.failure != nil {
		return "", nil, s.failure
	}
	return name, []*net.SRV{{Target: "a.", Port: 1}}, nil
}

var (
	one = netip.MustParseAddr("10.0.0.1")
	two = netip.MustParseAddr("10.0.0.2")

	serverFailure = &net.DNSError{Err: "server misbehaving", IsTemporary: true}
)

// inVirtualTime runs f in virtual time, with a resolver that asks s.
func inVirtualTime(t *testing.T, s *servers, f func(r *Resolver, log *bytes.Buffer)) {
	t.Helper()
	simtest.Test(t, func(*testing.T) {
		log := new(bytes.Buffer)
		r := New(Config{Servers: s, Logger: slog.New(slog.NewTextHandler(log, nil))})
		f(r, log)
		r.Close()
	})
}

// finds looks up a host with a timeout of limit. It returns the zero address if the lookup fails.
func finds(r *Resolver, host string, limit time.Duration) netip.Addr {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	list, err := r.LookupNetIP(ctx, "ip", host)
	if err != nil {
		return netip.Addr{}
	}
	return list[0]
}

func TestLastGoodAddressStaysWhileNameServersFail(t *testing.T) {
	s := &servers{hosts: map[string][]netip.Addr{"engine": {one}}}
	inVirtualTime(t, s, func(r *Resolver, log *bytes.Buffer) {
		if got := finds(r, "engine", time.Second); got != one {
			t.Fatalf("found %v", got)
		}
		for _, outage := range []func(){
			func() { s.silent = true },
			func() { s.silent, s.failure = false, serverFailure },
		} {
			s.set(outage)
			for range 120 {
				time.Sleep(time.Second)
				if got := finds(r, "Engine", time.Nanosecond); got != one {
					t.Fatalf("found %v", got)
				}
			}
		}
		if got := testutil.ToFloat64(r.health.gauge); got != 1 {
			t.Errorf("%v names are stale", got)
		}
		s.set(func() { s.failure, s.hosts = nil, map[string][]netip.Addr{"engine": {two}} })
		time.Sleep(2 * refreshEvery)
		if got := finds(r, "engine", time.Nanosecond); got != two {
			t.Errorf("found %v after the outage", got)
		}
		if text := log.String(); strings.Count(text, "name lookups fail") != 1 || strings.Count(text, "name lookups have recovered") != 1 {
			t.Errorf("log:\n%s", text)
		}
	})
}

func TestMissingNameKeepsItsAddressForHalfAMinute(t *testing.T) {
	s := &servers{hosts: map[string][]netip.Addr{"engine": {one}}}
	inVirtualTime(t, s, func(r *Resolver, _ *bytes.Buffer) {
		finds(r, "engine", time.Second)
		s.set(func() { s.hosts = nil })
		time.Sleep(goneAfter - time.Second)
		if got := finds(r, "engine", time.Second); got != one {
			t.Errorf("found %v after half a minute less a second", got)
		}
		time.Sleep(3 * refreshEvery)
		if got := finds(r, "engine", time.Second); got.IsValid() {
			t.Errorf("found %v though the name is gone", got)
		}
		if len(r.addresses.names) > 0 {
			t.Errorf("a name that is gone is still looked up")
		}
	})
}

func TestForgottenAddressNeedsToBeConfirmed(t *testing.T) {
	s := &servers{hosts: map[string][]netip.Addr{"engine": {one}}}
	inVirtualTime(t, s, func(r *Resolver, _ *bytes.Buffer) {
		finds(r, "engine", time.Second)
		time.Sleep(freshFor)
		s.set(func() { s.failure = serverFailure })
		r.Forget("engine")
		if got := finds(r, "engine", time.Second); got.IsValid() {
			t.Errorf("found %v, which no name server has confirmed", got)
		}
		s.set(func() { s.failure = nil })
		if got := finds(r, "engine", time.Second); got != one {
			t.Errorf("found %v once name servers answer", got)
		}
	})
}

// A silent first name server costs 5 s, but each caller waits for 2 s at most.
func TestAnswerOfTheSecondNameServerCounts(t *testing.T) {
	s := &servers{hosts: map[string][]netip.Addr{"engine": {one}}, delay: 5200 * time.Millisecond}
	inVirtualTime(t, s, func(r *Resolver, _ *bytes.Buffer) {
		began := time.Now()
		for finds(r, "engine", 2*time.Second) != one {
			if time.Since(began) > time.Minute {
				t.Fatal("never found")
			}
		}
		s.set(func() {
			if took := time.Since(began); took > s.delay || s.asked != 1 {
				t.Errorf("found after %v and %d lookups", took, s.asked)
			}
		})
		time.Sleep(10 * refreshEvery)
		if got := finds(r, "engine", time.Nanosecond); got != one {
			t.Errorf("found %v later", got)
		}
	})
}

func TestConcurrentLookupsAreBounded(t *testing.T) {
	s := &servers{silent: true}
	inVirtualTime(t, s, func(r *Resolver, _ *bytes.Buffer) {
		var work sync.WaitGroup
		for i := range 10 * maxLookups {
			work.Go(func() { finds(r, strings.Repeat("a", i+1), time.Second) })
		}
		work.Wait()
		s.set(func() {
			if s.most != maxLookups {
				t.Errorf("%d lookups at once", s.most)
			}
		})
	})
}

func TestServiceRecordsStayWhileNameServersFail(t *testing.T) {
	s := new(servers)
	inVirtualTime(t, s, func(r *Resolver, _ *bytes.Buffer) {
		for range 2 {
			_, records, err := r.LookupSRV(context.Background(), "", "", "_gossip._tcp.kvca")
			if err != nil || len(records) != 1 || records[0].Target != "a." {
				t.Errorf("%v, %v", records, err)
			}
			s.set(func() { s.failure = serverFailure })
			time.Sleep(time.Minute)
		}
	})
}

// network is a fake network with hosts that listen and hosts that never respond.
type network struct{ listen, silent []string }

func (n network) dial(ctx context.Context, _, address string) (net.Conn, error) {
	switch {
	case slices.Contains(n.listen, address):
		near, far := net.Pipe()
		far.Close()
		return near, nil
	case slices.Contains(n.silent, address):
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return nil, &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
}

func TestConnects(t *testing.T) {
	for _, c := range []struct {
		name    string
		first   []netip.Addr // the name's addresses at first
		network network
		moved   []netip.Addr // its addresses at the second dial
		want    error
		within  time.Duration
	}{
		{"to the address", []netip.Addr{one}, network{listen: []string{"10.0.0.1:80"}}, nil, nil, 0},
		{"to the second where the first refuses", []netip.Addr{one, two}, network{listen: []string{"10.0.0.2:80"}}, nil, nil, 0},
		{"to the second where the first is silent", []netip.Addr{one, two}, network{listen: []string{"10.0.0.2:80"}, silent: []string{"10.0.0.1:80"}}, nil, nil, nextAttempt},
		{"to where the name has moved", []netip.Addr{one}, network{listen: []string{"10.0.0.2:80"}}, []netip.Addr{two}, nil, 0},
		{"nowhere", []netip.Addr{one}, network{}, nil, syscall.ECONNREFUSED, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := &servers{hosts: map[string][]netip.Addr{"engine": c.first}}
			inVirtualTime(t, s, func(r *Resolver, _ *bytes.Buffer) {
				finds(r, "engine", time.Second)
				if c.moved != nil {
					s.set(func() { s.hosts = map[string][]netip.Addr{"engine": c.moved} })
				}
				began := time.Now()
				conn, err := r.Dialer(c.network.dial)(context.Background(), "tcp", "engine:80")
				if conn != nil {
					conn.Close()
				}
				if !errors.Is(err, c.want) || (err == nil) != (c.want == nil) || time.Since(began) > c.within {
					t.Errorf("error %v after %v, want %v after %v", err, time.Since(began), c.want, c.within)
				}
			})
		})
	}
}
