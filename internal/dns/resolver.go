// Package dns resolves the names of backends and peers in the background, and keeps their last good
// addresses while name servers fail.
//
// A name is looked up on first use and then every ten seconds. Callers get the last good answer
// immediately. It is dropped after 30 s of NXDOMAIN, or by Forget after a failed health check,
// because another pod may reuse the address.
//
// Errors are strict: if one server, address family or search domain fails, the whole lookup fails.
// Otherwise a glitch would look like a name without (IPv4) addresses. A lookup lasts long enough to
// try the next server after a silent one.
package dns

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/internal/collect"
)

// Timeout bounds one lookup. Go and the C library give each name server 5 s, and ask all
// of them twice.
const Timeout = 30 * time.Second

const (
	refreshEvery = 10 * time.Second // between two lookups of a name that is in use
	freshFor     = 2 * time.Second  // Forget keeps answers younger than this
	goneAfter    = 30 * time.Second // NXDOMAIN for this long drops the answer
	unusedAfter  = 24 * time.Hour   // names unused for this long are dropped
	maxNames     = 1 << 14          // per cache; further names are looked up at each use
	maxLookups   = 32               // concurrent refreshes, and as many urgent lookups
	maxAnswers   = 256              // addresses or records per name
)

// NameServers answers lookups; *net.Resolver is one.
type NameServers interface {
	LookupNetIP(ctx context.Context, network, host string) ([]netip.Addr, error)
	LookupSRV(ctx context.Context, service, proto, name string) (string, []*net.SRV, error)
}

// Strict returns an uncached resolver that never turns an error into an empty answer.
func Strict() *net.Resolver { return &net.Resolver{PreferGo: true, StrictErrors: true} }

// Config configures a Resolver. The zero value is ready to use.
type Config struct {
	// Servers are asked. Default Strict().
	Servers NameServers
	// Logger gets a line when lookups begin to fail, and one when all work again.
	// Default: none.
	Logger *slog.Logger
	// Registerer gets the metrics. Default: none.
	Registerer prometheus.Registerer
}

// Resolver is a caching substitute for net.Resolver. Close it after use.
type Resolver struct {
	addresses *cache[netip.Addr]
	services  *cache[*net.SRV]
	background
}

// background is shared by both caches.
type background struct {
	ctx     context.Context
	cancel  context.CancelFunc
	work    *sync.WaitGroup
	refresh chan struct{} // semaphore for refreshes
	urgent  chan struct{} // semaphore for lookups that a caller waits for
	health  *health
}

// New makes a resolver. The caller closes it.
func New(c Config) *Resolver {
	if c.Servers == nil {
		c.Servers = Strict()
	}
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	ctx, cancel := context.WithCancel(context.Background())
	b := background{
		ctx: ctx, cancel: cancel, work: new(sync.WaitGroup),
		refresh: make(chan struct{}, maxLookups), urgent: make(chan struct{}, maxLookups),
		health: newHealth(c.Logger, c.Registerer),
	}
	return &Resolver{
		background: b,
		addresses: newCache(b, func(ctx context.Context, host string) ([]netip.Addr, error) {
			return c.Servers.LookupNetIP(ctx, "ip", host)
		}),
		services: newCache(b, func(ctx context.Context, name string) ([]*net.SRV, error) {
			_, records, err := c.Servers.LookupSRV(ctx, "", "", name)
			if len(records) > 0 {
				err = nil // some were malformed, and are left out
			}
			return records, err
		}),
	}
}

// Close cancels all lookups and waits for them. Later calls fail.
func (r *Resolver) Close() {
	r.addresses.close()
	r.services.close()
	r.cancel()
	r.work.Wait()
}

// LookupNetIP returns the last good addresses of host, or waits for the first answer until ctx
// ends. network is "ip", "ip4" or "ip6".
func (r *Resolver) LookupNetIP(ctx context.Context, network, host string) ([]netip.Addr, error) {
	if ip, err := netip.ParseAddr(host); err == nil {
		return []netip.Addr{ip}, nil
	}
	all, err := r.addresses.get(ctx, strings.ToLower(host))
	if err != nil {
		return nil, err
	}
	list := slices.DeleteFunc(slices.Clone(all), func(ip netip.Addr) bool {
		four := ip.Unmap().Is4()
		return network == "ip4" && !four || network == "ip6" && four
	})
	if len(list) == 0 {
		return nil, &net.DNSError{Err: "no address of the family " + network, Name: host, IsNotFound: true}
	}
	return list, nil
}

// LookupSRV is like LookupNetIP for SRV records. name must be complete, and service and proto
// empty.
func (r *Resolver) LookupSRV(ctx context.Context, service, proto, name string) (string, []*net.SRV, error) {
	if service != "" || proto != "" {
		return "", nil, &net.DNSError{Err: "want the whole name, such as _gossip._tcp.kvca", Name: name}
	}
	records, err := r.services.get(ctx, strings.ToLower(name))
	return name, slices.Clone(records), err
}

// Forget drops the addresses of host until name servers confirm them again.
func (r *Resolver) Forget(host string) { r.addresses.forget(strings.ToLower(host)) }

const (
	// nextAttempt is how long an address may take before the next one is tried beside it
	// (RFC 8305, section 5).
	nextAttempt = 250 * time.Millisecond
	// movedWait is how long a failed dial waits for new addresses.
	movedWait = 250 * time.Millisecond
	// maxAttempts bounds the addresses that one connect tries.
	maxAttempts = 8
)

// DialFunc connects to an address, as net.Dialer.DialContext does.
type DialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

// Dialer wraps dial so that it resolves names through the cache. If all cached addresses fail, it
// looks the name up again and tries any new ones.
func (r *Resolver) Dialer(dial DialFunc) DialFunc {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		host, port, err := net.SplitHostPort(address)
		if _, notIP := netip.ParseAddr(host); err != nil || notIP == nil {
			return dial(ctx, network, address)
		}
		ips, err := r.addresses.get(ctx, strings.ToLower(host))
		if err != nil {
			return nil, &net.OpError{Op: "dial", Net: network, Err: err}
		}
		conn, err := dialAny(ctx, dial, network, port, ips)
		if err == nil || ctx.Err() != nil {
			return conn, err
		}
		limit, cancel := context.WithTimeout(ctx, movedWait)
		defer cancel()
		moved, lookupErr := r.addresses.getFresh(limit, strings.ToLower(host))
		if moved = without(moved, ips); lookupErr != nil || len(moved) == 0 {
			return nil, err
		}
		return dialAny(ctx, dial, network, port, moved)
	}
}

// without returns the addresses in list that are not in other.
func without(list, other []netip.Addr) []netip.Addr {
	return slices.DeleteFunc(slices.Clone(list), func(ip netip.Addr) bool { return slices.Contains(other, ip) })
}

// attempt is the result of one dial.
type attempt struct {
	conn net.Conn
	err  error
}

// dialAny connects to the first address that answers, or returns the errors of all.
func dialAny(ctx context.Context, dial DialFunc, network, port string, ips []netip.Addr) (net.Conn, error) {
	ips = ips[:min(len(ips), maxAttempts)]
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan attempt, len(ips))
	begin := func(ip netip.Addr) {
		conn, err := dial(ctx, network, net.JoinHostPort(ip.Unmap().String(), port))
		results <- attempt{conn, err}
	}
	if len(ips) == 1 {
		begin(ips[0])
		a := <-results
		return a.conn, a.err
	}
	next := time.NewTimer(0)
	defer next.Stop()
	var first error
	begun, ended := 0, 0
	for ended < len(ips) {
		select {
		case <-next.C:
			if begun < len(ips) {
				go begin(ips[begun])
				begun++
				next.Reset(nextAttempt)
			}
		case a := <-results:
			ended++
			if a.err == nil {
				cancel()
				go closeRest(results, begun-ended)
				return a.conn, nil
			}
			first = errors.Join(first, a.err)
			next.Reset(0)
		}
	}
	return nil, first
}

// closeRest closes connections that came too late. Their connects have been cancelled.
func closeRest(results <-chan attempt, n int) {
	for range n {
		if a := <-results; a.conn != nil {
			a.conn.Close()
		}
	}
}

// health logs and counts lookups.
type health struct {
	log     *slog.Logger
	lookups *prometheus.CounterVec
	gauge   prometheus.Gauge

	mu    sync.Mutex
	names int // with a stale answer in use
}

func newHealth(log *slog.Logger, reg prometheus.Registerer) *health {
	f := collect.With(reg)
	return &health{
		log: log,
		lookups: f.CounterBy("kvca_dns_lookups_total",
			"Lookups of the names of backends and peers by result: ok, not_found, failed.", "result", "ok", "not_found", "failed"),
		gauge: f.Gauge("kvca_dns_stale_names", "Names whose last lookup failed, and whose last good addresses stay in use."),
	}
}

// countLookup counts a lookup.
func (h *health) countLookup(err error) {
	result := "ok"
	switch {
	case NotFound(err):
		result = "not_found"
	case err != nil:
		result = "failed"
	}
	h.lookups.WithLabelValues(result).Inc()
}

// setStale records that a name's answer became stale or fresh. Name servers fail for all names at
// once, so only the first failure and the last recovery are logged.
func (h *health) setStale(name string, stale bool, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if stale {
		h.names++
	} else {
		h.names--
	}
	h.gauge.Set(float64(h.names))
	switch {
	case stale && h.names == 1:
		h.log.Warn("name lookups fail: last good addresses stay in use", "name", name, "error", err)
	case !stale && h.names == 0:
		h.log.Info("name lookups have recovered")
	}
}
