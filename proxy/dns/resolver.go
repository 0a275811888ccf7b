// Package dns looks up the names of backends and peers apart from the connections
// to them, and keeps their last good addresses while name servers fail.
//
// A name is looked up when it is first needed and every ten seconds from then on. Who
// asks for it gets the last good answer at once. That answer is dropped when
//
//   - the name servers have said for half a minute that there is no such name, or
//   - Forget is called, since the address failed a health check: addresses of pods are
//     used again, so an engine that is down must not be looked for at an old one.
//
// Errors are strict: where one server, one address family or one entry of the search list
// fails, the whole lookup has failed. Otherwise a hiccup would look like a name without
// addresses, or without those of IPv4. A lookup lasts long enough to reach the servers
// that stand behind a silent one.
package dns

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// Timeout bounds one lookup. Go and the C library give each name server 5 s, and ask all
// of them twice.
const Timeout = 30 * time.Second

const (
	refreshEvery = 10 * time.Second // between two lookups of a name that is in use
	freshFor     = 2 * time.Second  // that an answer can't be blamed for what failed before it
	goneAfter    = 30 * time.Second // that a name must be missing before its answer is dropped
	unusedAfter  = 24 * time.Hour   // since its last use, until a name is looked up no more
	maxNames     = 1 << 14          // that are remembered, of each kind; others are looked up at each use
	maxLookups   = 32               // at once in the background, and as many that a caller waits for
	maxAnswers   = 256              // addresses or records that are taken of one name
)

// NameServers answers lookups; *net.Resolver is one.
type NameServers interface {
	LookupNetIP(ctx context.Context, network, host string) ([]netip.Addr, error)
	LookupSRV(ctx context.Context, service, proto, name string) (string, []*net.SRV, error)
}

// Strict asks the name servers each time, and takes no error for an empty answer.
func Strict() *net.Resolver { return &net.Resolver{PreferGo: true, StrictErrors: true} }

// Config says what a Resolver asks. Its zero value is ready to use.
type Config struct {
	// Servers are asked. Default Strict().
	Servers NameServers
	// Logger gets a line when lookups begin to fail, and one when all work again.
	// Default: none.
	Logger *slog.Logger
	// Registerer gets the metrics. Default: none.
	Registerer prometheus.Registerer
}

// Resolver is the names in use with their last good answers. It has the methods of
// net.Resolver that its users need. Close ends it.
type Resolver struct {
	addresses *cache[netip.Addr]
	services  *cache[*net.SRV]
	background
}

// background is what lookups of all kinds share.
type background struct {
	ctx     context.Context
	cancel  context.CancelFunc
	work    *sync.WaitGroup
	refresh chan struct{} // a place for each lookup that nobody waits for
	urgent  chan struct{} // and for each of the others
	health  *health
}

// New makes a resolver. The caller closes it.
func New(c Config) *Resolver {
	if c.Servers == nil {
		c.Servers = Strict()
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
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

// Close ends all lookups and waits for them. What is asked afterwards fails.
func (r *Resolver) Close() {
	r.addresses.close()
	r.services.close()
	r.cancel()
	r.work.Wait()
}

// LookupNetIP returns the addresses of host that were last good, or waits for the first
// answer as long as ctx. network is "ip", "ip4" or "ip6".
func (r *Resolver) LookupNetIP(ctx context.Context, network, host string) ([]netip.Addr, error) {
	if ip, err := netip.ParseAddr(host); err == nil {
		return []netip.Addr{ip}, nil
	}
	all, err := r.addresses.get(ctx, fold(host))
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

// LookupSRV returns the records of name that were last good, or waits for the first answer
// as long as ctx. service and proto are part of name, and have to be empty.
func (r *Resolver) LookupSRV(ctx context.Context, service, proto, name string) (string, []*net.SRV, error) {
	if service != "" || proto != "" {
		return "", nil, &net.DNSError{Err: "want the whole name, such as _gossip._tcp.kvca", Name: name}
	}
	records, err := r.services.get(ctx, fold(name))
	return name, slices.Clone(records), err
}

// Forget drops the addresses of host: they count again once name servers confirm them.
func (r *Resolver) Forget(host string) { r.addresses.forget(fold(host)) }

// fold makes one name of its spellings.
func fold(name string) string { return strings.ToLower(name) }
