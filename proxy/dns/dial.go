package dns

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"
)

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
