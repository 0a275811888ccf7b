package node

import (
	"crypto/x509"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"kvca/cluster/secret"
	"kvca/internal/collect"
	"kvca/internal/logbuffer"
	"kvca/proxy/status/backendstats"
)

// ownParts are the certificates and the log that a node reports on.
type ownParts struct {
	// chains returns each certificate in use with its chain, by the flag of its file. It is
	// complete before the admin API opens.
	chains map[string]func() []*x509.Certificate
	log    atomic.Pointer[logbuffer.Writer] // nil if the log has no buffer
}

// ReportLossesOf shows the lines that the node's log loses in its status and metrics.
func (n *Node) ReportLossesOf(log *logbuffer.Writer) { n.own.log.Store(log) }

// watchCertificate makes each status check the certificate of a flag, named without dashes.
func (p *ownParts) watchCertificate(flag string, chain func() []*x509.Certificate) {
	if p.chains == nil {
		p.chains = make(map[string]func() []*x509.Certificate)
	}
	p.chains[flag] = chain
}

func (p *ownParts) watchLinkCertificate(certs *secret.Certs) {
	p.watchCertificate("cluster-cert", func() []*x509.Certificate {
		// It was parsed when it was loaded.
		chain, _ := x509.ParseCertificates(slices.Concat(certs.Server().Certificates[0].Certificate...))
		return chain
	})
}

func (p *ownParts) registerMetrics(metrics *collect.Registry) {
	table := collect.One(p.log.Load)
	table.CounterVec("kvca_log_dropped_total", "Lost lines of the node's log, by reason: full (its reader is too slow), write (a write failed).", "reason",
		func(log *logbuffer.Writer, emit collect.Emit) {
			var full, failed int64
			if log != nil {
				full, failed = log.Dropped()
			}
			emit("full", float64(full))
			emit("write", float64(failed))
		})
	metrics.MustRegister(table)
}

// ownFaults returns what is wrong with the node's certificates, logs, traces and keys.
func (n *Node) ownFaults() backendstats.NodeFaults {
	faults := backendstats.NodeFaults{AccessLog: n.observers.accessLog.RecentLoss(), Keys: n.keys.faults()}
	if log := n.own.log.Load(); log != nil {
		faults.Log = log.RecentLoss()
	}
	if n.observers.tracer != nil {
		faults.Traces = n.observers.tracer.RecentLoss()
	}
	for _, flag := range slices.Sorted(maps.Keys(n.own.chains)) {
		if fault, found := judgeChain(n.own.chains[flag](), time.Now()); found {
			fault.Flag = "--" + flag
			faults.Certificates = append(faults.Certificates, fault)
		}
	}
	return faults
}

// maxExpiryNotice is how long before its end a certificate expires soon. A short-lived one gets
// 20 % of its life, so that a timely renewal raises no finding: programs renew when a third or more
// is left.
const maxExpiryNotice = 14 * 24 * time.Hour

// judgeChain returns the fault of the certificate that is not valid yet, or else of the first to
// expire among those that do so soon.
func judgeChain(chain []*x509.Certificate, now time.Time) (fault backendstats.CertificateFault, found bool) {
	for _, c := range chain {
		if now.Before(c.NotBefore) {
			return backendstats.CertificateFault{Time: c.NotBefore, IsEarly: true}, true
		}
		notice := min(maxExpiryNotice, c.NotAfter.Sub(c.NotBefore)/5)
		if c.NotAfter.Sub(now) < notice && (!found || c.NotAfter.Before(fault.Time)) {
			fault, found = backendstats.CertificateFault{Time: c.NotAfter, IsExpired: now.After(c.NotAfter)}, true
		}
	}
	return fault, found
}
